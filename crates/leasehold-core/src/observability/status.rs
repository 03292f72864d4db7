//! The status of a coordinator, for health endpoints.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use crate::contract::loss::Loss;
use crate::contract::server_report::Finding;
use crate::error::{Error, ErrorKind};

/// The state of a coordinator's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SessionState {
    /// The coordinator has no session and is opening one. Acquisitions wait.
    Connecting,
    /// The session is alive.
    Live,
    /// The service is not replying. Locks stay held until the local deadline.
    Suspect,
    /// The coordinator is shutting down: it rejects new acquisitions and waits for releases.
    Draining,
    /// The coordinator is shut down.
    Closed,
}

/// The status of a coordinator.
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
    /// The number of leader loops, items of partitions, schedules, persistent members and watchers
    /// that are waiting out an error, such as a refused login, missing rights or a full service.
    pub stalled_loops: usize,
    /// The number of items that this coordinator's partitions list, and that no member has claimed
    /// for 15 s. It does not affect the health.
    pub unclaimed_items: usize,
    /// The number of this coordinator's members of partitions that have offered their items, and
    /// have not recovered. It does not affect the health.
    pub offering_members: usize,
    /// The latest problem: failing renewals, a lost or refused session, or a stalled loop.
    pub last_error: Option<String>,
    /// The latest loss of a session, with its cause.
    pub last_loss: Option<Loss>,
    /// The latest failure of the application's work. It stays after the work has recovered, and
    /// does not affect the health.
    pub last_failure: Option<WorkFailure>,
    /// The risks that the latest session has found in the setup. They do not affect the health.
    pub warnings: Vec<Finding>,
}

impl Status {
    /// Returns `true` if the state is [`SessionState::Live`], and no loop is stalled.
    ///
    /// Failing work does not count. Its cause is often shared, such as a database, and a probe
    /// would then restart every replica.
    pub fn is_healthy(&self) -> bool {
        self.state == SessionState::Live && self.stalled_loops == 0
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        matches!(self.state, SessionState::Draining | SessionState::Closed)
    }

    /// Returns `true` if `state` can follow. The driver, the timer and a caller of `shutdown` all
    /// set the state, so a late writer must not undo a loss or a shutdown.
    pub(crate) fn can_enter(&self, state: SessionState) -> bool {
        match state {
            SessionState::Live | SessionState::Suspect => self.session.is_some() && !self.is_shutting_down(),
            SessionState::Connecting | SessionState::Draining => !self.is_shutting_down(),
            SessionState::Closed => true,
        }
    }

    /// Returns the granted TTL if the service has shortened the requested TTL, as ZooKeeper does
    /// above `maxSessionTimeout`. Rounding down to whole milliseconds does not count.
    pub fn shortened_ttl(&self) -> Option<Duration> {
        self.ttl.filter(|granted| granted.as_millis() < self.requested_ttl.as_millis())
    }
}

/// Publishes `state`, if it is new and can follow the current state.
pub(crate) fn set_state(status: &watch::Sender<Arc<Status>>, state: SessionState) {
    status.send_if_modified(|status| {
        let is_change = status.state != state && status.can_enter(state);
        if is_change {
            Arc::make_mut(status).state = state;
        }
        is_change
    });
}

/// A failed run of the work of a leader, an item, a schedule or a [`Once`](crate::Once).
///
/// A run fails if it panics, or returns an error without a stop request. A scheduled run also fails
/// by its timeout, or by a loss. `Display` writes the name and the error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkFailure {
    /// The name of the lock: the election, the schedule, `GROUP/ITEM` or `JOB/OCCURRENCE`.
    pub name: String,
    /// The error with its causes, or the message of the panic. The error of a `Once` can have any
    /// type, so only the job's caller knows its text.
    pub error: String,
    /// `true` if the work has panicked.
    pub is_panic: bool,
    /// The time of the failure, by this host's wall clock.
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
        write!(f, "the work of {:?} {verb}: {}", self.name, self.error)
    }
}

/// A receiver of a coordinator's [`Status`] and its changes.
///
/// Unlike tokio's `watch::Receiver`, this type returns snapshots instead of locked references. So
/// keeping a status never blocks the coordinator.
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
pub struct StatusReceiver(pub(crate) watch::Receiver<Arc<Status>>);

impl StatusReceiver {
    /// Returns the current status.
    pub fn borrow(&self) -> Arc<Status> {
        self.0.borrow().clone()
    }

    /// Returns the current status, which then counts as seen.
    pub fn borrow_and_update(&mut self) -> Arc<Status> {
        self.0.borrow_and_update().clone()
    }

    /// Waits for an unseen status, which then counts as seen.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] if the coordinator is gone, so the status cannot change any more.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn changed(&mut self) -> Result<(), Error> {
        let closed = |_| Error::new(ErrorKind::Closed, "status", "the coordinator is gone");
        self.0.changed().await.map_err(closed)
    }

    /// Waits until the status meets `condition`, and returns this status. A short-lived status
    /// may be skipped.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] if the coordinator is gone, and its last status does not meet
    /// `condition`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect, except that the checked statuses count as seen.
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
    fn a_rounded_or_raised_ttl_is_not_shortened() {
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
