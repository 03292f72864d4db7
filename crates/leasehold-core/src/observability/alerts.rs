//! Alerts for the application.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;
use tokio::runtime::Handle;

use super::Delivery;
use super::report_queue::ALERTS;
use crate::contract::fencing_token::FencingToken;
use crate::contract::loss::Loss;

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
        fencing_token: FencingToken,
        /// The time since the grant.
        held: Duration,
    },
    /// The service is not replying. All locks are lost unless it replies within `remaining`.
    #[non_exhaustive]
    SessionSuspect {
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
        /// The loss, with its cause.
        loss: Loss,
    },
    /// The session has no room for all items of a [`Partition`](crate::group::Partition) member,
    /// which leaves the rest to other members. Raised when the first item is refused.
    #[non_exhaustive]
    PartitionFull {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
    /// No member of a [`Partition`](crate::group::Partition) has claimed some items of this
    /// member's list for 15 s. Not raised again until all items are claimed.
    #[non_exhaustive]
    ItemsUnclaimed {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The number of these items.
        count: usize,
    },
    /// This member of a [`Partition`](crate::group::Partition) offers its items to the other
    /// members, because most items have failed three times in a row.
    #[non_exhaustive]
    ItemsOffered {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
    /// An occurrence of a [`Schedule`](crate::Schedule) has begun, has not succeeded, and gets no
    /// further attempt.
    #[non_exhaustive]
    OccurrenceFailed {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The due time of the occurrence.
        due: SystemTime,
    },
    /// A run of a [`Schedule`](crate::Schedule) has not started a minute after its time, for
    /// example because the previous run hangs.
    #[non_exhaustive]
    ScheduleLate {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The time at which the run should have started.
        due: SystemTime,
    },
    /// The leader of a [`Schedule`](crate::Schedule) has a different timetable than this replica.
    /// This is normal during a deploy that changes the timetable.
    #[non_exhaustive]
    TimetableNotInForce {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// This replica's timetable, as text.
        own: String,
        /// The leader's timetable, as text.
        in_force: String,
    },
    /// The stored state of a [`Schedule`](crate::Schedule) is gone, with any pause and any due run.
    /// The job starts afresh.
    #[non_exhaustive]
    ScheduleStateLost {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
}

impl fmt::Display for Alert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Alert::HeldLong { name, backend, fencing_token, held } => {
                write!(f, "{name:?} on {backend} has been held for {held:?} with token {fencing_token}")
            }
            Alert::SessionSuspect { backend, remaining } => {
                write!(f, "{backend} is not responding; all locks will be lost in {remaining:?}")
            }
            Alert::SessionLost { backend, loss } => write!(f, "the session on {backend} was lost: {loss}"),
            Alert::PartitionFull { name, backend } => {
                write!(f, "the session on {backend} has no room for more items from {name:?}; add members")
            }
            Alert::ItemsUnclaimed { name, backend, count } => {
                write!(f, "{count} listed items are not claimed by any member of {name:?} on {backend}")
            }
            Alert::ItemsOffered { name, backend } => {
                write!(
                    f,
                    "this member of {name:?} on {backend} is offering its items because most are failing"
                )
            }
            Alert::OccurrenceFailed { name, backend, due } => {
                let due = format_rfc3339_seconds(*due);
                write!(f, "{name:?} on {backend} gave up on the occurrence due at {due}")
            }
            Alert::ScheduleLate { name, backend, due } => {
                write!(f, "the run of {name:?} on {backend} for {} is late", format_rfc3339_seconds(*due))
            }
            Alert::TimetableNotInForce { name, backend, own, in_force } => write!(
                f,
                "the timetable {own:?} of {name:?} on {backend} is not in force, because the leader has \
                 {in_force:?}; deploy the change everywhere, or give each timetable its own name"
            ),
            Alert::ScheduleStateLost { name, backend } => write!(
                f,
                "the stored state of {name:?} on {backend} is gone, including any pause or due run; \
                 check whether it was deleted or the service restarted without its data"
            ),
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
    /// Sends the alerts to `hook`. [`held_longer_than`](Alerts::held_longer_than) adds alerts
    /// for long holds.
    ///
    /// The hooks of all coordinators run on a single thread, in the order of the alerts. A blocked
    /// hook delays later alerts, but no lock. A panic has no effect. With a current-thread
    /// [runtime](crate::CoordinatorBuilder::runtime), the hook runs on the blocking pool of this
    /// runtime instead, and calls may overlap. Only the alert of a lost session can use either.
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
    pub(crate) delivery: Delivery,
    pub(crate) runtime: Handle,
}

impl AlertSink {
    pub(crate) fn raise(&self, alert: Alert) {
        let Some(alerts) = &self.alerts else { return };

        let hook = alerts.hook.clone();
        match self.delivery.on_this_thread() {
            // Not the driver's blocking pool: reconnecting needs this pool to resolve host names.
            Delivery::Queued => ALERTS.push(move || hook(alert)),
            Delivery::InPlace => drop(self.runtime.spawn_blocking(move || hook(alert))),
        }
    }
}

impl Drop for AlertSink {
    fn drop(&mut self) {
        // The destructors of the hook's captured values are application code too.
        if let Some(alerts) = self.alerts.take() {
            self.delivery.deliver_always(&ALERTS, move || drop(alerts));
        }
    }
}
