//! The status of a coordinator, for health endpoints.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use crate::contract::loss::Loss;
use crate::contract::server_report::Finding;
use crate::error::{Error, ErrorKind};
use crate::util::escape::{escape_text, quoted};

/// The state of a coordinator's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[doc(alias = "ConnectionState")]
pub enum SessionState {
    /// The coordinator is opening a session. Calls that acquire a lock wait until it is open.
    Connecting,
    /// The session is alive.
    Live,
    /// The service is not replying. Locks stay held until the session expires by this process's
    /// clock.
    Suspect,
    /// The coordinator is shutting down: it rejects new acquisitions and waits for held locks to be
    /// released.
    Draining,
    /// The coordinator will never open another session, because it was shut down or its [driver is
    /// gone](ErrorKind::DriverGone).
    Closed,
}

/// A snapshot of a coordinator's status, for use in health checks and diagnostics.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The session state.
    pub state: SessionState,
    /// The backend name.
    pub backend: &'static str,
    /// The service's address, without secrets.
    pub endpoint: String,
    /// The service's id for the current session, if any.
    pub session: Option<String>,
    /// The TTL that the coordinator requests for each session.
    pub requested_ttl: Duration,
    /// The granted TTL, which may differ from the requested TTL.
    pub ttl: Option<Duration>,
    /// The number of long-running loops that are retrying after an error, such as failed
    /// authentication, missing permissions or a service that is out of space. The count covers
    /// leader loops, partition items, schedules, persistent group members and watchers.
    pub stalled_loops: usize,
    /// The number of items in this coordinator's partitions that have gone 15 s without being
    /// claimed by any member. This does not affect [`is_healthy`](Self::is_healthy).
    pub unclaimed_items: usize,
    /// The number of this coordinator's partition members that have failed repeatedly, offered
    /// their items to other members and not yet recovered. This does not affect
    /// [`is_healthy`](Self::is_healthy).
    pub offering_members: usize,
    /// The latest problem: failing renewals, a lost or refused session, or a stalled loop.
    pub last_error: Option<String>,
    /// The most recent session loss, including its cause.
    pub last_loss: Option<Loss>,
    /// The most recent failure in your application's work. It remains set after the work recovers,
    /// and does not affect [`is_healthy`](Self::is_healthy).
    pub last_failure: Option<WorkFailure>,
    /// Any configuration risks that were detected during the latest session. These do not affect
    /// [`is_healthy`](Self::is_healthy).
    pub warnings: Vec<Finding>,
}

impl Status {
    /// Returns `true` if the state is [`SessionState::Live`] and
    /// [`stalled_loops`](Self::stalled_loops) is zero.
    ///
    /// Failures in your own code don't make the coordinator unhealthy. Such failures often hit
    /// every replica at once, for example during a database outage.
    ///
    /// This method is meant for readiness probes. Don't use it for a liveness probe, because an
    /// outage of the service would restart all of your replicas. See `leasehold::guide::shutdown`.
    pub fn is_healthy(&self) -> bool {
        self.state == SessionState::Live && self.stalled_loops == 0
    }

    fn is_shutting_down(&self) -> bool {
        matches!(self.state, SessionState::Draining | SessionState::Closed)
    }

    /// Returns `true` if the transition to `state` is allowed. The driver, the timer and callers of
    /// `shutdown` all set the state, and a late update must not undo a session loss or a shutdown.
    pub(crate) fn can_enter(&self, state: SessionState) -> bool {
        match state {
            SessionState::Live | SessionState::Suspect => self.session.is_some() && !self.is_shutting_down(),
            SessionState::Connecting | SessionState::Draining => !self.is_shutting_down(),
            SessionState::Closed => true,
        }
    }

    /// Returns the granted TTL if it is shorter than the one you requested.
    ///
    /// For example, ZooKeeper caps the TTL at `maxSessionTimeout`. A TTL that was merely rounded
    /// down to whole milliseconds does not count as shortened.
    pub fn shortened_ttl(&self) -> Option<Duration> {
        self.ttl.filter(|granted| granted.as_millis() < self.requested_ttl.as_millis())
    }
}

/// Publishes `state` if it differs from the current state and the transition is allowed.
pub(crate) fn set_state(status: &watch::Sender<Arc<Status>>, state: SessionState) {
    status.send_if_modified(|status| {
        let is_change = status.state != state && status.can_enter(state);
        if is_change {
            Arc::make_mut(status).state = state;
        }
        is_change
    });
}

/// A failure that occurred while your code was acting as leader, processing a partition item, or
/// running a scheduled job or a [`Once`](crate::Once) job.
///
/// A run fails if it panics, or if it returns an error without having been asked to stop. A
/// scheduled run also fails if it times out or loses its lock. The `Display` implementation writes
/// the lock's name and the error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkFailure {
    /// The name of the lock. This is the election's or schedule's name, `GROUP/ITEM` for a
    /// partition item, or `JOB/OCCURRENCE` for a `Once` job.
    pub name: String,
    /// The error and its causes, or the panic message. If a `Once` job returns an error, the
    /// message isn't included here, because the error can be of any type. Only the job's caller
    /// receives that error.
    pub error: String,
    /// Whether the work panicked.
    pub is_panic: bool,
    /// When the failure occurred, according to this host's wall clock.
    pub time: SystemTime,
}

impl WorkFailure {
    pub(crate) fn new(name: &str, error: String, time: SystemTime) -> Self {
        Self { name: name.to_owned(), error, is_panic: false, time }
    }

    /// Returns the cause, for fields and labels.
    #[cfg(any(feature = "tracing", feature = "metrics"))]
    pub(super) fn cause(&self) -> &'static str {
        if self.is_panic { "panic" } else { "error" }
    }
}

impl fmt::Display for WorkFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.is_panic { "panicked" } else { "failed" };
        write!(f, "the work of {} {verb}: {}", quoted(&self.name), escape_text(&self.error))
    }
}

/// A handle for reading a coordinator's [`Status`] and waiting for it to change.
///
/// This type works like Tokio's `watch::Receiver`, except that it returns snapshots instead of
/// locked references. You can keep a status for as long as you like without blocking the
/// coordinator.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// # use leasehold::Coordinator;
/// # async fn example(coordinator: Coordinator) -> Result<(), Box<dyn std::error::Error>> {
/// let mut status = coordinator.status();
/// println!("now: {:?}", status.borrow().state);
/// status.wait_for(|status| status.is_healthy()).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[doc(alias = "ConnectionStateListener")]
pub struct StatusReceiver(pub(crate) watch::Receiver<Arc<Status>>);

impl StatusReceiver {
    /// Returns the current status.
    pub fn borrow(&self) -> Arc<Status> {
        self.0.borrow().clone()
    }

    /// Returns the current status and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Arc<Status> {
        self.0.borrow_and_update().clone()
    }

    /// Waits for a status that this receiver hasn't seen yet, then marks it as seen.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Closed`] if the coordinator is gone, since the status can no longer
    /// change.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn changed(&mut self) -> Result<(), Error> {
        let closed = |_| Error::new(ErrorKind::Closed, "status", "the coordinator is gone");
        self.0.changed().await.map_err(closed)
    }

    /// Waits for a status that satisfies `condition` and returns it.
    ///
    /// A status that only lasts briefly may be missed.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Closed`] if the coordinator is gone and its final status does not
    /// satisfy `condition`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect, except that any status it has already checked remains
    /// marked as seen.
    pub async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&Status) -> bool,
    ) -> Result<Arc<Status>, Error> {
        loop {
            let status = self.borrow_and_update();
            if condition(&status) {
                return Ok(status);
            }

            self.changed().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounded_or_raised_ttl_is_not_reported_as_shortened() {
        let shortened = |requested_micros, granted_millis| {
            let status = Status {
                state: SessionState::Live,
                backend: "",
                endpoint: String::new(),
                session: None,
                requested_ttl: Duration::from_micros(requested_micros),
                ttl: Some(Duration::from_millis(granted_millis)),
                stalled_loops: 0,
                unclaimed_items: 0,
                offering_members: 0,
                last_error: None,
                last_loss: None,
                last_failure: None,
                warnings: Vec::new(),
            };
            status.shortened_ttl().map(|granted| granted.as_millis())
        };

        assert_eq!(shortened(1_500_999, 1_500), None);
        assert_eq!(shortened(1_500_000, 2_000), None);
        assert_eq!(shortened(40_500_000, 40_000), Some(40_000));
    }
}
