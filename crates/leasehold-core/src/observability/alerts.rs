//! Alerts for the application.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::contract::fencing_token::FencingToken;
use crate::contract::session_deadline::LossReason;

/// A condition that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Alert {
    /// A lock is still held after the [threshold](Alerts::held_longer_than). Raised once per hold.
    #[non_exhaustive]
    HeldLong {
        /// The lock name.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The hold's fencing token.
        token: FencingToken,
        /// The time since the grant.
        held: Duration,
    },
    /// The service is not replying. All locks are lost unless it replies within `remaining`.
    #[non_exhaustive]
    Suspect {
        /// The backend name.
        backend: &'static str,
        /// The time until the local deadline.
        remaining: Duration,
    },
    /// The session has ended, and all its locks are lost.
    #[non_exhaustive]
    SessionLost {
        /// The backend name.
        backend: &'static str,
        /// The reason for the loss.
        reason: LossReason,
    },
}

impl fmt::Display for Alert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Alert::HeldLong { name, backend, token, held } => {
                write!(f, "{name:?} on {backend} is held for {held:?} under token {token}")
            }
            Alert::Suspect { backend, remaining } => {
                write!(f, "{backend} does not answer; all locks will be lost in {remaining:?}")
            }
            Alert::SessionLost { backend, reason } => write!(f, "the session on {backend} is lost: {reason}"),
        }
    }
}

/// The alert hook and its options, for
/// [`CoordinatorBuilder::alerts`](crate::CoordinatorBuilder::alerts).
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use std::time::Duration;
/// use leasehold::observability::Alerts;
///
/// let alerts = Alerts::new(|alert| eprintln!("leasehold: {alert}"))
///     .held_longer_than(Duration::from_secs(600));
/// ```
///
/// To *end* a long hold, set a [maximum hold time](crate::Mutex::max_hold) instead.
#[derive(Clone)]
pub struct Alerts {
    hook: Arc<dyn Fn(Alert) + Send + Sync>,
    held_longer_than: Option<Duration>,
}

impl Alerts {
    /// Sends session alerts to `hook`. [`held_longer_than`](Alerts::held_longer_than) adds alerts
    /// for long holds.
    ///
    /// The hook runs on the runtime's blocking pool. It may block, calls may overlap, and a panic
    /// does not affect the coordinator.
    pub fn new(hook: impl Fn(Alert) + Send + Sync + 'static) -> Self {
        Self { hook: Arc::new(hook), held_longer_than: None }
    }

    /// Raises an alert for each hold that lasts longer than `time`.
    #[must_use]
    pub fn held_longer_than(mut self, time: Duration) -> Self {
        self.held_longer_than = Some(time);
        self
    }

    pub(crate) fn threshold(&self) -> Option<Duration> {
        self.held_longer_than
    }
}

impl fmt::Debug for Alerts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Alerts").field("held_longer_than", &self.held_longer_than).finish_non_exhaustive()
    }
}

/// The sender of alerts to the application's optional hook.
pub(crate) struct AlertSink {
    pub(crate) alerts: Option<Alerts>,
    pub(crate) runtime: Handle,
}

impl AlertSink {
    pub(super) fn raise(&self, alert: Alert) {
        if let Some(alerts) = &self.alerts {
            let hook = alerts.hook.clone();
            self.runtime.spawn_blocking(move || hook(alert));
        }
    }
}
