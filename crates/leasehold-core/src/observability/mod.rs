//! Spans, events, metrics and alerts.
//!
//! The `tracing` feature emits spans and events, and the `metrics` feature records metrics, each
//! through the crate of the same name. Install a subscriber or a recorder to receive them. The
//! `leasehold` crate enables `tracing` by default, while [`Alerts`] and [`Status`] are always
//! available.
//!
//! Metrics are aggregated across the whole process. To keep cardinality low, they are not labelled
//! with the lock name, which you can find in the events instead. The three schedule metrics are an
//! exception and are labelled with the job's name.
//!
//! Fields and labels never contain entry values or credentials. Error fields contain the same
//! errors that your application receives, which may include host names but never passwords. The
//! `work failed` event contains your application's own error.
//!
#![doc = include_str!("links.txt")]
#![doc = include_str!("names.md")]
//!
//! # Overhead
//!
//! Neither feature sends extra requests, and the CPU time that they add is small compared with the
//! round trip that acquiring a lock takes on a real service. Spans and events cost very little
//! unless a subscriber enables them, but formatting every `debug` event takes more CPU time than
//! the engine spends on an uncontended lock. Metrics add several allocations to each lock, even if
//! no recorder is installed.
//!
//! Passing a report through a [delivery queue](#delivery) costs an allocation and a mutex
//! operation. The thread that drains each queue wakes at most twice per millisecond, unless a large
//! burst of reports or a shutdown wakes it early.
//!
//! # Implementation
//!
//! The engine reports each of the following once: the outcome of an acquisition, the start and end
//! of a hold, a session state change, and the withdrawal of a queue entry. It never holds an
//! internal lock while doing so, because reporting can call application code directly on the same
//! thread. See `report_queue.rs`, `span.rs` and `series.rs` for why the queues are correct.

mod alerts;
mod delivery;
#[cfg_attr(not(feature = "tracing"), path = "no_events.rs")]
mod events;
#[cfg_attr(not(feature = "metrics"), path = "no_metrics.rs")]
mod metrics;
mod partition;
mod report_queue;
mod schedule;
mod schedule_event;
#[cfg(feature = "metrics")]
mod series;
mod session;
pub(crate) mod shedding;
#[cfg(feature = "tracing")]
mod span;
pub(crate) mod status;

use std::sync::Arc;
use std::time::Duration;

use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::{Loss, LossReason};
use crate::error::{Error, ErrorKind};

pub(crate) use self::metrics::GaugeGuard;
#[cfg(feature = "metrics")]
pub use self::metrics::describe_metrics;
pub use crate::contract::server_report::{ClockSkew, Finding, ServerReport, Severity};
pub(crate) use alerts::AlertSink;
pub use alerts::{Alert, Alerts};
pub(crate) use delivery::{Delivery, Origin, mark_library_thread};
use events::Scope;
pub(crate) use events::{CallerSpan, Span, change_reconciled, in_current_span, loop_stalled};
#[cfg(feature = "signal")]
pub(crate) use events::{signal_handler_failed, signal_received};
pub(crate) use partition::PartitionEvent;
pub use report_queue::dropped_reports;
pub(crate) use schedule_event::ScheduleEvent;
pub(crate) use session::{
    SessionObserver, risky_setup, session_closed, session_lost, session_refused, ttl_shortened,
};
pub use status::{SessionState, Status, StatusReceiver, WorkFailure};

/// Counts a pending withdrawal until the returned value is dropped.
pub(crate) fn track_withdrawal(origin: Origin) -> GaugeGuard {
    metrics::track_withdrawal(origin)
}

/// Describes a coordinator's long waiters on one lock, along with that lock's first holder.
#[cfg_attr(not(feature = "tracing"), expect(dead_code))]
pub(crate) struct LongWait {
    /// How long the oldest waiter has been waiting.
    pub(crate) waited: Duration,
    pub(crate) waiters: usize,
    /// `None` if the queue could not be read.
    pub(crate) holder_attempt: Option<AttemptId>,
    /// Also `None` if the entry belongs to another client.
    pub(crate) holder: Option<Arc<HolderInfo>>,
    pub(crate) is_own_process: bool,
}

/// Returns the name of a loss reason, for fields and labels.
#[cfg_attr(not(any(feature = "tracing", feature = "metrics")), allow(dead_code))]
fn reason_name(reason: LossReason) -> &'static str {
    match reason {
        LossReason::DeadlinePassed => "deadline_passed",
        LossReason::SessionEnded => "session_ended",
        LossReason::EntryRemoved => "entry_removed",
        LossReason::ForceReleased => "force_released",
        LossReason::FalseGrant => "false_grant",
        LossReason::MaxHoldPassed => "max_hold_passed",
        LossReason::GracePassed => "grace_passed",
        LossReason::NotPolled => "not_polled",
        LossReason::ShutDown => "shut_down",
        LossReason::Released => "released",
        LossReason::DriverGone => "driver_gone",
    }
}

/// Returns the name of an error kind, for fields.
#[cfg_attr(not(feature = "tracing"), allow(dead_code))]
fn error_name(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Busy => "busy",
        ErrorKind::Conflict => "conflict",
        ErrorKind::TimedOut => "timed_out",
        ErrorKind::InvalidName => "invalid_name",
        ErrorKind::InvalidConfig => "invalid_config",
        ErrorKind::InvalidArgument => "invalid_argument",
        ErrorKind::Mismatch => "mismatch",
        ErrorKind::PeerLost => "peer_lost",
        ErrorKind::InUse => "in_use",
        ErrorKind::NotFound => "not_found",
        ErrorKind::Stopped => "stopped",
        ErrorKind::LoadFailed => "load_failed",
        ErrorKind::Indeterminate => "indeterminate",
        ErrorKind::UnknownScheme => "unknown_scheme",
        ErrorKind::SchemeTaken => "scheme_taken",
        ErrorKind::FeatureNotEnabled => "feature_not_enabled",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Untrusted => "untrusted",
        ErrorKind::Unauthenticated => "unauthenticated",
        ErrorKind::PermissionDenied => "permission_denied",
        ErrorKind::ReadOnly => "read_only",
        ErrorKind::TooLarge => "too_large",
        ErrorKind::Lost => "lost",
        ErrorKind::Closed => "closed",
        ErrorKind::Unsupported => "unsupported",
        ErrorKind::Corrupt => "corrupt",
        ErrorKind::DriverGone => "driver_gone",
    }
}

/// The outcome of an acquisition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireOutcome {
    /// Granted after waiting this long.
    Acquired(Duration),
    /// A non-blocking attempt found the lock busy.
    Contended,
    /// The lock stayed busy until the timeout.
    TimedOut,
    /// The caller dropped the future, or the coordinator was shut down.
    Cancelled,
    /// The caller timed out while load shedding kept its request back.
    Shed,
    Failed,
}

impl AcquireOutcome {
    /// A shutdown isn't a failure, because the application asked for it.
    pub(crate) fn of_error(error: &Error) -> Self {
        if error.kind() == ErrorKind::Closed { Self::Cancelled } else { Self::Failed }
    }
}

/// The labels for reporting a lock's acquisitions and holds.
pub(crate) struct Reporter {
    name: Arc<str>,
    origin: Origin,
    #[cfg(any(feature = "tracing", feature = "metrics"))]
    kind: &'static str,
    /// The parent span of the events.
    #[cfg_attr(not(feature = "tracing"), expect(dead_code))]
    scope: Scope,
    /// `true` for a turn, a gate lock or a step of an acquisition. Metrics do not count these.
    is_internal: bool,
    /// `true` for a cohort turn, which doesn't emit events either.
    is_turn: bool,
}

impl Reporter {
    pub(crate) fn new(name: Arc<str>, path: &KeyPath, origin: Origin) -> Self {
        Self {
            name,
            origin,
            scope: Scope::default(),
            #[cfg(any(feature = "tracing", feature = "metrics"))]
            kind: path.kind_segment(),
            is_internal: path.foreign_layout().is_some_and(|layout| layout.is_gate_lock),
            is_turn: false,
        }
    }

    /// If `is_step` is `true`, marks this as one step of a larger acquisition.
    pub(crate) fn for_step(self, is_step: bool) -> Self {
        Self { is_internal: self.is_internal || is_step, ..self }
    }

    /// Reports the events inside `span`.
    pub(crate) fn in_span(self, span: &Span) -> Self {
        Self { scope: span.scope(), ..self }
    }

    /// Returns a silent reporter for a cohort turn.
    pub(crate) fn for_turn(&self) -> Self {
        Self {
            name: self.name.clone(),
            origin: self.origin,
            scope: Scope::default(),
            #[cfg(any(feature = "tracing", feature = "metrics"))]
            kind: self.kind,
            is_internal: true,
            is_turn: true,
        }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn backend(&self) -> &'static str {
        self.origin.backend
    }

    /// Reports the outcome of an acquisition, just before the caller receives it.
    pub(crate) fn acquisition_ended(
        &self,
        attempt: Option<AttemptId>,
        waited: Duration,
        outcome: AcquireOutcome,
        answer: Result<Option<FencingToken>, &Error>,
    ) {
        self.count_acquisition(outcome);
        events::acquisition_ended(self, attempt, waited, outcome, answer);
    }

    /// Counts an acquisition without an event. In a multi-step acquisition, the steps emit events.
    pub(crate) fn count_acquisition(&self, outcome: AcquireOutcome) {
        if !self.is_internal {
            metrics::acquisition_ended(self, outcome);
        }
    }

    /// Counts a waiter until the returned value is dropped.
    pub(crate) fn track_waiter(&self) -> GaugeGuard {
        metrics::track_waiter(self)
    }

    /// Counts a long waiter until the returned value is dropped.
    pub(crate) fn track_long_waiter(&self) -> GaugeGuard {
        metrics::track_long_waiter(self)
    }

    pub(crate) fn waiting_long(&self, wait: LongWait) {
        events::waiting_long(self, wait);
    }

    pub(crate) fn dead_entry_removed(&self, attempt: AttemptId, owner: Arc<HolderInfo>) {
        events::dead_entry_removed(self, attempt, owner);
    }

    pub(crate) fn hold_began(&self) {
        if !self.is_internal {
            metrics::hold_began(self);
        }
    }

    /// Reports that expired records or dead entries could not be removed.
    pub(crate) fn cleanup_failed(&self, error: &Error) {
        events::cleanup_failed(self, error);
    }

    pub(crate) fn work_failed(&self, token: FencingToken, failure: &WorkFailure) {
        metrics::work_failed(self, failure);
        events::work_failed(self, token, failure);
    }

    /// Reports that a loop's closure returned `Ok` without being asked to stop.
    pub(crate) fn work_returned_early(&self, token: FencingToken) {
        events::work_returned_early(self, token);
    }

    /// Reports that a loop's closure returned `error` after being asked to stop.
    pub(crate) fn work_stopped(&self, token: FencingToken, error: String) {
        events::work_stopped(self, token, error);
    }

    /// Reports that a job returned `Ok` after being asked to stop.
    pub(crate) fn done_after_stop(&self, token: FencingToken) {
        events::done_after_stop(self, token);
    }

    /// Reports a hold that has passed the threshold of [`Alerts::held_longer_than`].
    pub(crate) fn held_long(
        &self,
        alerts: &AlertSink,
        attempt: AttemptId,
        token: FencingToken,
        held: Duration,
    ) {
        events::held_long(self, attempt, token, held);

        metrics::alert(self.origin, "held_long");
        alerts.raise(Alert::HeldLong {
            name: self.name.clone(),
            backend: self.backend(),
            fencing_token: token,
            held,
        });
    }

    pub(crate) fn hold_ended(&self, attempt: AttemptId, token: FencingToken, held: Duration, loss: Loss) {
        if !self.is_internal {
            metrics::hold_ended(self, held, loss.reason());
        }
        if !self.is_turn {
            events::hold_ended(self, attempt, token, held, loss);
        }
    }
}
