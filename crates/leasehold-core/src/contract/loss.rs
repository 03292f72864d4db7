//! The end of a hold or a session, and its explanation.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::contract::backend_error::{BackendError, BackendErrorKind};

/// The category of a [`Loss`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossReason {
    /// The local deadline passed without an acknowledged renewal. See [`Loss::cause`].
    DeadlinePassed,
    /// The service no longer has the session: the session expired, an administrator ended it, or
    /// the service lost its data.
    SessionEnded,
    /// The entry is gone although its session still appears alive. An administrator deleted the
    /// entry, changed its mode, or has just ended the session.
    EntryRemoved,
    /// An administrator or another process released the lock by force. See [`Loss::released_by`].
    ForceReleased,
    /// The grant rested on a false notification: the service has other contenders ahead.
    FalseGrant,
    /// The maximum hold time has passed.
    MaxHoldPassed,
    /// The work of a leader or of an item did not return within its [grace
    /// period](crate::Election::grace) after a stop request. The lock becomes free a TTL later.
    GracePassed,
    /// The application did not poll a [schedule](crate::Schedule::run) for a minute, after the
    /// grant or while a run was due. No work was running, and a standby takes over at once.
    NotPolled,
    /// The coordinator was shut down, or its last handle was dropped, during the hold.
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

/// The observed obstacle to the renewals of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// This process did not run.
    Paused,
    /// This process ran, but the renewals did not: the library's driver thread or a custom
    /// [runtime](crate::CoordinatorBuilder::runtime) was blocked.
    DriverBlocked,
    /// The service was silent, unreachable, or unable to serve requests.
    NoAnswer,
    /// The server's host refused the connection: no program listens at the port.
    ConnectionRefused,
    /// The service did not accept the credentials.
    LoginRefused,
    /// A lasting error kept the session from being renewed, such as a missing permission or a
    /// rejected certificate.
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

/// The end of a hold or a session, with the facts that this process has observed.
///
/// `Display` writes a single line, which ends with the [remedy](Loss::remedy). A loss can be
/// compared with its [`LossReason`].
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
    facts: Option<Arc<Facts>>,
}

#[derive(Default, PartialEq, Eq)]
struct Facts {
    cause: Option<(LossCause, Duration)>,
    released_by: Option<String>,
    description: String,
    /// The backend's advice, which replaces the general remedy.
    remedy: Option<String>,
}

impl Loss {
    /// Creates the loss of a session with failed renewals.
    pub(crate) fn observed(
        reason: LossReason,
        cause: LossCause,
        duration: Duration,
        description: String,
        remedy: Option<&str>,
    ) -> Self {
        let cause = Some((cause, duration));
        let remedy = remedy.map(str::to_owned);
        let facts = Facts { cause, description, remedy, released_by: None };
        Self { reason, facts: Some(Arc::new(facts)) }
    }

    pub(crate) fn forced(requester: &str) -> Self {
        let reason = LossReason::ForceReleased;
        let description = format!("{reason} by {requester:?}");
        let released_by = Some(requester.to_owned());
        let facts = Facts { released_by, description, ..Facts::default() };
        Self { reason, facts: Some(Arc::new(facts)) }
    }

    /// Returns the category of the loss.
    pub fn reason(&self) -> LossReason {
        self.reason
    }

    /// Returns the obstacle to the renewals, if the loss is due to failed renewals.
    pub fn cause(&self) -> Option<LossCause> {
        let (cause, _) = self.facts.as_ref()?.cause?;
        Some(cause)
    }

    /// Returns the duration of the [cause](Loss::cause): the time since the last answer to a
    /// renewal, or the time for which the process or the driver did not run. The latter can have
    /// been up to a second longer.
    pub fn duration(&self) -> Option<Duration> {
        let (_, duration) = self.facts.as_ref()?.cause?;
        Some(duration)
    }

    /// Returns the name that the requester of a forced release gave. The name is not verified.
    pub fn released_by(&self) -> Option<&str> {
        self.facts.as_ref()?.released_by.as_deref()
    }

    /// Returns the advice for an operator, or `None` after a release.
    pub fn remedy(&self) -> Option<&str> {
        if let Some(facts) = &self.facts
            && let Some(of_backend) = &facts.remedy
        {
            return Some(of_backend);
        }

        match self.cause() {
            Some(cause) => Some(cause.remedy()),
            None => self.reason.remedy(),
        }
    }

    pub(crate) fn to_backend_error(&self) -> BackendError {
        let description = match &self.facts {
            Some(facts) => facts.description.clone(),
            None => self.reason.to_string(),
        };

        let kind = BackendErrorKind::SessionLost;
        BackendError::new(kind, description).with_remedy(kind, self.remedy().unwrap_or_default())
    }
}

impl From<LossReason> for Loss {
    fn from(reason: LossReason) -> Self {
        Self { reason, facts: None }
    }
}

impl PartialEq<LossReason> for Loss {
    fn eq(&self, reason: &LossReason) -> bool {
        self.reason == *reason
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A backend's error keeps the line short, and free of control characters.
        self.to_backend_error().fmt(f)
    }
}

impl fmt::Debug for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Loss({:?}: {self})", self.reason)
    }
}
