//! Types that explain why a lock or session was lost.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::escape::quoted;

/// The category of a [`Loss`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossReason {
    /// The local deadline passed before a renewal was acknowledged. See [`Loss::cause`] to find out
    /// why.
    DeadlinePassed,
    /// The service no longer has the session. This happens when the session expires, an
    /// administrator revokes it, or the service loses its data.
    SessionEnded,
    /// The holder's entry is gone from the lock's queue, although its session still appears to be
    /// alive. This happens when an administrator deletes the entry or changes its mode. It can also
    /// happen just after an administrator revokes the session.
    EntryRemoved,
    /// An administrator or another process forcibly released the lock. See [`Loss::released_by`].
    ForceReleased,
    /// A notification wrongly indicated that the lock had been granted. When leasehold checked with
    /// the service, other contenders were still ahead in the queue.
    FalseGrant,
    /// The maximum hold time was exceeded.
    MaxHoldPassed,
    /// A task that was running as a leader or working on a partition item was asked to stop, but
    /// did not return within its [grace period](crate::Election::grace). The lock becomes free one
    /// TTL later.
    GracePassed,
    /// The application left a [schedule's future](crate::Schedule::run) unpolled for one minute.
    /// This happened either after this replica became the leader or while a run was due. No job was
    /// running at the time. A standby replica takes over immediately.
    NotPolled,
    /// The coordinator was shut down, or its last handle was dropped, while the lock was held.
    ShutDown,
    /// The guard was released or dropped.
    Released,
    /// The driver's runtime has shut down.
    DriverGone,
}

impl LossReason {
    fn remedy(self) -> Option<&'static str> {
        let remedy = match self {
            LossReason::SessionEnded => "look for a revoked session, a failover or a restart that lost data",
            LossReason::EntryRemoved => "look for a manual deletion, a lost session or a restore",
            LossReason::ForceReleased => "have the holder handle release requests so it can stop cleanly",
            LossReason::FalseGrant => "find the client that sends NOTIFY or PUBLISH",
            LossReason::MaxHoldPassed => "check whether the task is hanging, or raise the maximum",
            LossReason::GracePassed | LossReason::ShutDown => {
                "make the task stop when its cancellation token fires, or extend the grace period"
            }
            LossReason::NotPolled => "look for blocking code or a deadlock on the application's runtime",
            LossReason::DriverGone => "make sure that your custom runtime outlives the coordinator",
            LossReason::DeadlinePassed | LossReason::Released => return None,
        };
        Some(remedy)
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LossReason::DeadlinePassed => "the local deadline passed without a renewal",
            LossReason::SessionEnded => "the service no longer has the session",
            LossReason::EntryRemoved => "the entry was removed from the service",
            LossReason::ForceReleased => "it was forcibly released",
            LossReason::FalseGrant => "the service did not confirm the grant: a notification was false",
            LossReason::MaxHoldPassed => "the maximum hold time has passed",
            LossReason::GracePassed => "the work did not stop within its grace period",
            LossReason::NotPolled => "the application did not poll the schedule for a minute",
            LossReason::ShutDown => "the coordinator was shut down",
            LossReason::Released => "it was released",
            LossReason::DriverGone => "the session's driver is gone",
        })
    }
}

/// What prevented a session from being renewed, as far as this process could tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// The whole process was paused.
    Paused,
    /// The process was running but could not send renewals, because the driver thread or your
    /// custom [runtime](crate::CoordinatorBuilder::runtime) was blocked.
    DriverBlocked,
    /// The service was unresponsive, unreachable or unable to serve requests.
    NoAnswer,
    /// The host refused the connection because nothing is listening on the port.
    ConnectionRefused,
    /// The service rejected the credentials.
    LoginRefused,
    /// Renewal failed with a permanent error, such as a missing permission or a rejected
    /// certificate.
    RenewalRefused,
}

impl LossCause {
    fn remedy(self) -> &'static str {
        match self {
            LossCause::Paused => "look for a suspended process, swapping or CPU throttling, or raise the TTL",
            LossCause::DriverBlocked => "look for a blocked logger or custom runtime, or report a bug",
            LossCause::NoAnswer => "check the network and the servers, or raise the TTL",
            LossCause::ConnectionRefused => "check that the server is running",
            LossCause::LoginRefused => "check the user name and password",
            LossCause::RenewalRefused => "run leasehold doctor with the same URL",
        }
    }
}

/// Describes why a lock is no longer held or why a session ended, as far as this process can tell.
///
/// You can compare a `Loss` directly with a [`LossReason`]. Its `Display` output is a single line
/// that ends with the [suggested fix](Loss::remedy).
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::{LossCause, LossReason};
///
/// # async fn example(held: leasehold::Held) {
/// let loss = held.lost().await;
/// if loss.cause() == Some(LossCause::Paused) {
///     eprintln!("paused for {:?}", loss.duration());
/// } else if loss != LossReason::Released {
///     eprintln!("{loss}");
/// }
/// # }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Loss {
    reason: LossReason,
    details: Option<Arc<LossDetails>>,
}

#[derive(Default, PartialEq, Eq)]
struct LossDetails {
    cause: Option<(LossCause, Duration)>,
    released_by: Option<String>,
    description: String,
    /// The backend's suggested fix, which overrides the generic one.
    remedy: Option<String>,
}

impl Loss {
    /// Creates the `Loss` for a session that could not be renewed.
    pub(crate) fn observed(
        reason: LossReason,
        cause: LossCause,
        duration: Duration,
        description: String,
        remedy: Option<&str>,
    ) -> Self {
        let cause = Some((cause, duration));
        let remedy = remedy.map(str::to_owned);
        let details = LossDetails { cause, description, remedy, released_by: None };
        Self { reason, details: Some(Arc::new(details)) }
    }

    pub(crate) fn forced(requester: &str) -> Self {
        let reason = LossReason::ForceReleased;
        let description = format!("{reason} by {}", quoted(requester));
        let released_by = Some(requester.to_owned());
        let details = LossDetails { released_by, description, ..LossDetails::default() };
        Self { reason, details: Some(Arc::new(details)) }
    }

    /// Returns the category of the loss.
    pub fn reason(&self) -> LossReason {
        self.reason
    }

    /// Returns the reason why the session could not be renewed, or `None` if the loss wasn't caused
    /// by a renewal failure.
    pub fn cause(&self) -> Option<LossCause> {
        let (cause, _) = self.details.as_ref()?.cause?;
        Some(cause)
    }

    /// Returns how long the [underlying problem](Loss::cause) lasted.
    ///
    /// Depending on the cause, this is either the time since the service last answered a renewal,
    /// or how long the process or driver was paused. A pause may have lasted up to a second longer
    /// than reported.
    pub fn duration(&self) -> Option<Duration> {
        let (_, duration) = self.details.as_ref()?.cause?;
        Some(duration)
    }

    /// Returns the name of whoever forced the release. The name is self-reported and is not
    /// verified.
    pub fn released_by(&self) -> Option<&str> {
        self.details.as_ref()?.released_by.as_deref()
    }

    /// Returns a suggested fix for the operator, or `None` if the lock was released normally.
    pub fn remedy(&self) -> Option<&str> {
        if let Some(details) = &self.details
            && let Some(of_backend) = &details.remedy
        {
            return Some(of_backend);
        }

        match self.cause() {
            Some(cause) => Some(cause.remedy()),
            None => self.reason.remedy(),
        }
    }

    pub(crate) fn to_backend_error(&self) -> BackendError {
        let description = match &self.details {
            Some(details) => details.description.clone(),
            None => self.reason.to_string(),
        };

        let kind = BackendErrorKind::SessionLost;
        BackendError::new(kind, description).with_remedy(kind, self.remedy().unwrap_or_default())
    }
}

impl From<LossReason> for Loss {
    fn from(reason: LossReason) -> Self {
        Self { reason, details: None }
    }
}

impl PartialEq<LossReason> for Loss {
    fn eq(&self, reason: &LossReason) -> bool {
        self.reason == *reason
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Formatting as a backend error keeps the line short and free of control characters.
        self.to_backend_error().fmt(f)
    }
}

impl fmt::Debug for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Loss({:?}: {self})", self.reason)
    }
}
