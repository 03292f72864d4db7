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
use crate::util::escape::quoted;

/// A condition that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Alert {
    /// A lock has been held for longer than the [threshold](Alerts::held_longer_than). This alert
    /// is raised at most once each time the lock is acquired.
    #[non_exhaustive]
    HeldLong {
        /// The lock name.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The holder's fencing token.
        fencing_token: FencingToken,
        /// How long the lock has been held.
        held: Duration,
    },
    /// The service is not responding, and all locks will be lost unless it responds within
    /// `remaining`.
    #[non_exhaustive]
    SessionSuspect {
        /// The backend name.
        backend: &'static str,
        /// The time left before this process considers the session and its locks lost.
        remaining: Duration,
    },
    /// The session has ended, and all its locks are lost.
    #[non_exhaustive]
    SessionLost {
        /// The backend name.
        backend: &'static str,
        /// Why the session was lost.
        loss: Loss,
    },
    /// A [`Partition`](crate::group::Partition) member has been assigned more items than its
    /// session has room for, and is leaving the excess to other members. This alert is raised when
    /// the first item doesn't fit.
    #[non_exhaustive]
    PartitionFull {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
    /// Some of the items in this [`Partition`](crate::group::Partition) member's list have gone
    /// 15 s without being claimed by any member. This alert is not raised again until all items
    /// have been claimed.
    #[non_exhaustive]
    ItemsUnclaimed {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The number of unclaimed items.
        count: usize,
    },
    /// This [`Partition`](crate::group::Partition) member is offering its items to the other
    /// members because most of the items have failed three times in a row.
    #[non_exhaustive]
    ItemsOffered {
        /// The name of the group.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
    /// An occurrence of a [`Schedule`](crate::Schedule) started but did not succeed, and will not
    /// be retried.
    #[non_exhaustive]
    OccurrenceFailed {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The due time of the occurrence.
        due: SystemTime,
    },
    /// A run of a [`Schedule`](crate::Schedule) still hasn't started a minute after it was due, for
    /// example because the previous run is hanging.
    #[non_exhaustive]
    ScheduleLate {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
        /// The time at which the run should have started.
        due: SystemTime,
    },
    /// The leader of a [`Schedule`](crate::Schedule) is using a timetable that differs from this
    /// replica's. This is normal while you are rolling out a timetable change.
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
    /// The stored state of a [`Schedule`](crate::Schedule) has been lost. The job starts afresh,
    /// with no record of any run that was due. It only stays paused if the next leader
    /// [restores the pause](Alert::SchedulePauseRestored).
    #[non_exhaustive]
    ScheduleStateLost {
        /// The name of the job.
        name: Arc<str>,
        /// The backend name.
        backend: &'static str,
    },
    /// This replica has recreated the lost state of a [`Schedule`](crate::Schedule) as paused,
    /// because that is how it last saw the schedule. A standby only reads the state once a minute,
    /// so it may have missed a resume. In that case, [resume](crate::admin::Admin::resume) the
    /// schedule again.
    #[non_exhaustive]
    SchedulePauseRestored {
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
                write!(
                    f,
                    "{} on {backend} has been held for {held:?} with token {fencing_token}",
                    quoted(name)
                )
            }
            Alert::SessionSuspect { backend, remaining } => {
                write!(f, "{backend} is not responding; all locks will be lost in {remaining:?}")
            }
            Alert::SessionLost { backend, loss } => write!(f, "the session on {backend} was lost: {loss}"),
            Alert::PartitionFull { name, backend } => {
                write!(
                    f,
                    "the session on {backend} has no room for more items from {}; add members",
                    quoted(name)
                )
            }
            Alert::ItemsUnclaimed { name, backend, count } => {
                write!(
                    f,
                    "{count} listed items are not claimed by any member of {} on {backend}",
                    quoted(name)
                )
            }
            Alert::ItemsOffered { name, backend } => {
                write!(
                    f,
                    "this member of {} on {backend} is offering its items because most are failing",
                    quoted(name)
                )
            }
            Alert::OccurrenceFailed { name, backend, due } => {
                let due = format_rfc3339_seconds(*due);
                write!(f, "{} on {backend} gave up on the occurrence due at {due}", quoted(name))
            }
            Alert::ScheduleLate { name, backend, due } => {
                write!(
                    f,
                    "the run of {} on {backend} for {} is late",
                    quoted(name),
                    format_rfc3339_seconds(*due)
                )
            }
            Alert::TimetableNotInForce { name, backend, own, in_force } => write!(
                f,
                "the timetable {own:?} of {} on {backend} is not in force, because the leader has \
                 {in_force:?}; deploy the change everywhere, or give each timetable its own name",
                quoted(name)
            ),
            Alert::ScheduleStateLost { name, backend } => write!(
                f,
                "the stored state of {} on {backend} is gone, including any due run; check \
                 whether it was deleted or the service restarted without its data",
                quoted(name)
            ),
            Alert::SchedulePauseRestored { name, backend } => write!(
                f,
                "restored the pause of {} on {backend}, because this replica last saw the job \
                 paused; if it should be running, use leasehold schedule resume",
                quoted(name)
            ),
        }
    }
}

/// A hook that is called when something needs an operator's attention.
///
/// Install it with [`CoordinatorBuilder::alerts`](crate::CoordinatorBuilder::alerts) to forward
/// each [`Alert`] to your logs or your paging system.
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
/// The alert in this example tells you that a lock has been held for a long time, but doesn't
/// release it. To enforce a limit, set a [maximum hold time](crate::Mutex::max_hold) instead.
#[derive(Clone)]
pub struct Alerts {
    hook: Arc<dyn Fn(Alert) + Send + Sync>,
    held_longer_than: Option<Duration>,
}

impl Alerts {
    /// Creates a configuration that passes each alert to `hook`.
    ///
    /// Use [`held_longer_than`](Alerts::held_longer_than) if you also want alerts for locks that
    /// are held too long.
    ///
    /// The hooks of all coordinators share a single thread and are called in the order in which the
    /// alerts were raised. If a hook blocks, later alerts are delayed, but locking is not affected.
    /// A panic in a hook is ignored.
    ///
    /// If you configure a current-thread [runtime](crate::CoordinatorBuilder::runtime), the hook
    /// runs on that runtime's blocking pool instead, and calls may overlap. The one exception is
    /// the alert for a lost session, which may be delivered either on the blocking pool or on the
    /// shared thread.
    pub fn new(hook: impl Fn(Alert) + Send + Sync + 'static) -> Self {
        Self { hook: Arc::new(hook), held_longer_than: None }
    }

    /// Raises an alert whenever a lock is held for longer than `time`.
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

/// Sends alerts to the application's hook, if it has one.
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
            // Avoid the driver's blocking pool, which is needed to resolve host names when
            // reconnecting.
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
