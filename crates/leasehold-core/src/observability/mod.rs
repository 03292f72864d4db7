//! What can be seen of a coordinator from outside: spans and events, metrics, alerts.
//!
//! Two features, both off by default: `tracing` emits spans and events by the crate `tracing`, `metrics` records by the
//! facade of the crate `metrics`. An application that installs a subscriber or a recorder sees what stands below. Without the
//! features there is no code for it; [`Alerts`], [`Stats`](crate::Stats) and [`Status`](crate::Status) are always there.
//!
//! What one handle has counted is [`Stats`](crate::Stats). Metrics count the same at the same place, over all handles of the
//! process: the labels of a metric have few values, so the name of the lock is none of them.
//!
//! No field and no label holds the value of an entry or a credential. The errors in fields are those that the application gets; they name hosts, and never a
//! password.
//!
#![doc = include_str!("names.md")]
//!
//! # What it costs
//!
//! Counted for one lock and its release, which nobody else wants, over the memory backend, where nothing else takes time: instructions by Valgrind
//! and allocations on x86-64, in a release build by rustc 1.95. Without the features it is 24,100 instructions and 21 allocations. To these comes
//!
//! | of the feature | instructions | allocations |
//! |---|---|---|
//! | `tracing`, and nobody listens | 1,400 | 0 |
//! | `tracing`, and a subscriber that takes `info` and worse | 1,500 | 0 |
//! | `tracing`, and a subscriber that writes each event of `debug` as text | 78,000 | 13 |
//! | `metrics`, and no recorder | 4,600 | 7 |
//! | `metrics`, and the recorder of `metrics-exporter-prometheus` 0.19 | 12,300 | 21 |
//!
//! A thousand instructions are some tenths of a microsecond; a lock over a service takes at least a round trip. No feature adds a request.
//!
//! # Implementation
//!
//! The engine calls this module at few places, each one once for a fact: the end of an acquisition, beginning and end of a hold, the
//! states of the session that its manager sees, the withdrawal of an entry. No lock is held meanwhile, since a subscriber
//! is the application's code.

mod alerts;
#[cfg(feature = "tracing")]
mod events;
#[cfg(feature = "metrics")]
mod metrics;
mod session;
pub(crate) mod stats;
pub(crate) mod status;

use std::sync::Arc;
use std::time::Duration;

use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::error::{Error, ErrorKind};
use crate::observability::stats::{AcquireOutcome, StatsRecorder};

#[cfg(feature = "metrics")]
pub use self::metrics::describe_metrics;
pub(crate) use alerts::AlertSink;
pub use alerts::{Alert, Alerts};
pub(crate) use events::Span;
pub(crate) use session::{SessionObserver, session_closed, session_refused};

/// Counts an entry as one that is to be removed, until the answer is dropped.
pub(crate) fn track_withdrawal(backend: &'static str) -> PendingWithdrawal {
    metrics::withdrawals_pending(backend, 1.0);
    PendingWithdrawal { backend }
}

/// An entry whose removal is not confirmed yet.
pub(crate) struct PendingWithdrawal {
    backend: &'static str,
}

impl Drop for PendingWithdrawal {
    fn drop(&mut self) {
        metrics::withdrawals_pending(self.backend, -1.0);
    }
}

/// The name of a reason, in fields and labels.
#[cfg_attr(not(any(feature = "tracing", feature = "metrics")), allow(dead_code))]
fn reason_name(reason: LossReason) -> &'static str {
    match reason {
        LossReason::DeadlinePassed => "deadline_passed",
        LossReason::SessionEnded => "session_ended",
        LossReason::EntryRemoved => "entry_removed",
        LossReason::ForceReleased => "force_released",
        LossReason::MaxHoldPassed => "max_hold_passed",
        LossReason::ShutDown => "shut_down",
        LossReason::Released => "released",
        LossReason::DriverGone => "driver_gone",
    }
}

/// The name of what went wrong, in fields.
#[cfg_attr(not(feature = "tracing"), allow(dead_code))]
fn error_name(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::InvalidName => "invalid_name",
        ErrorKind::InvalidConfig => "invalid_config",
        ErrorKind::InvalidArgument => "invalid_argument",
        ErrorKind::Mismatch => "mismatch",
        ErrorKind::PeerLost => "peer_lost",
        ErrorKind::Indeterminate => "indeterminate",
        ErrorKind::UnknownScheme => "unknown_scheme",
        ErrorKind::SchemeTaken => "scheme_taken",
        ErrorKind::FeatureNotEnabled => "feature_not_enabled",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Untrusted => "untrusted",
        ErrorKind::Unauthenticated => "unauthenticated",
        ErrorKind::PermissionDenied => "permission_denied",
        ErrorKind::TooLarge => "too_large",
        ErrorKind::Lost => "lost",
        ErrorKind::Closed => "closed",
        ErrorKind::Unsupported => "unsupported",
        ErrorKind::Corrupt => "corrupt",
        ErrorKind::DriverGone => "driver_gone",
    }
}

/// What is acquired and held, as it is counted and told.
pub(crate) struct Reporter {
    name: Arc<str>,
    backend: &'static str,
    #[cfg(any(feature = "tracing", feature = "metrics"))]
    kind: &'static str,
    stats: Arc<StatsRecorder>,
    /// Whether it is no more than a step of what is counted as a whole.
    is_internal: bool,
}

impl Reporter {
    #[cfg_attr(not(any(feature = "tracing", feature = "metrics")), expect(unused_variables))]
    pub(crate) fn new(
        name: Arc<str>,
        path: &KeyPath,
        backend: &'static str,
        stats: Arc<StatsRecorder>,
    ) -> Self {
        Self {
            name,
            backend,
            #[cfg(any(feature = "tracing", feature = "metrics"))]
            kind: path.kind_segment(),
            stats,
            is_internal: false,
        }
    }

    /// Counts in `stats` instead. If that is another recorder, this is one step of a larger acquisition.
    pub(crate) fn counted_in(self, stats: &Arc<StatsRecorder>) -> Self {
        Self { is_internal: !Arc::ptr_eq(stats, &self.stats), stats: stats.clone(), ..self }
    }

    /// What is held in turns, of what is held by the entry: no more than counted.
    pub(crate) fn for_turn(&self, stats: &Arc<StatsRecorder>) -> Self {
        Self {
            name: self.name.clone(),
            backend: self.backend,
            #[cfg(any(feature = "tracing", feature = "metrics"))]
            kind: self.kind,
            stats: stats.clone(),
            is_internal: true,
        }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn backend(&self) -> &'static str {
        self.backend
    }

    #[cfg(any(feature = "tracing", feature = "metrics"))]
    pub(crate) fn kind(&self) -> &'static str {
        self.kind
    }

    /// An acquisition is about to be answered so.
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

    /// Counts an acquisition. Of one in steps, the steps have told how it went.
    pub(crate) fn count_acquisition(&self, outcome: AcquireOutcome) {
        self.stats.record_acquisition(outcome);
        if !self.is_internal {
            metrics::acquisition_ended(self, outcome);
        }
    }

    pub(crate) fn hold_began(&self) {
        metrics::hold_began(self);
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
        metrics::alert(self.backend, "held_long");
        alerts.raise(Alert::HeldLong { name: self.name.clone(), backend: self.backend, token, held });
    }

    pub(crate) fn hold_ended(
        &self,
        attempt: AttemptId,
        token: FencingToken,
        held: Duration,
        reason: LossReason,
    ) {
        self.stats.record_hold(held, reason);
        if self.is_internal {
            return;
        }
        metrics::hold_ended(self, held, reason);
        events::hold_ended(self, attempt, token, held, reason);
    }
}

/// No spans and no events: the crate was built without the feature `tracing`.
#[cfg(not(feature = "tracing"))]
mod events {
    use std::future::Future;
    use std::time::Duration;

    use super::Reporter;
    use crate::contract::backend::Session;
    use crate::contract::backend_error::BackendError;
    use crate::contract::contenders::AttemptId;
    use crate::contract::fencing_token::FencingToken;
    use crate::contract::session_deadline::LossReason;
    use crate::error::Error;
    use crate::observability::stats::AcquireOutcome;

    /// No span.
    pub(crate) struct Span;

    impl Span {
        pub(crate) fn acquisition(_: &Reporter, _: &'static str) -> Self {
            Self
        }

        pub(crate) fn hold(_: &Reporter, _: AttemptId, _: FencingToken) -> Self {
            Self
        }

        /// The future itself.
        pub(crate) fn around<F: Future>(self, future: F) -> F {
            future
        }
    }

    pub(super) fn acquisition_ended(
        _: &Reporter,
        _: Option<AttemptId>,
        _: Duration,
        _: AcquireOutcome,
        _: Result<Option<FencingToken>, &Error>,
    ) {
    }

    pub(super) fn hold_ended(_: &Reporter, _: AttemptId, _: FencingToken, _: Duration, _: LossReason) {}

    pub(super) fn held_long(_: &Reporter, _: AttemptId, _: FencingToken, _: Duration) {}

    pub(super) fn session_opened(_: &'static str, _: &dyn Session) {}

    pub(super) fn session_suspect(_: &'static str, _: &dyn Session, _: Duration) {}

    pub(super) fn session_recovered(_: &'static str, _: &dyn Session, _: Duration) {}

    pub(super) fn session_lost(_: &'static str, _: &dyn Session, _: LossReason) {}

    pub(super) fn session_refused(_: &'static str, _: &BackendError) {}

    pub(super) fn session_closed(_: &'static str, _: &dyn Session) {}

    pub(super) fn renewal_late(_: &'static str, _: &dyn Session, _: Duration) {}
}

/// No metrics: the crate was built without the feature `metrics`.
#[cfg(not(feature = "metrics"))]
mod metrics {
    use std::time::Duration;

    use super::Reporter;
    use crate::contract::session_deadline::LossReason;
    use crate::observability::stats::AcquireOutcome;

    pub(super) fn acquisition_ended(_: &Reporter, _: AcquireOutcome) {}

    pub(super) fn hold_began(_: &Reporter) {}

    pub(super) fn hold_ended(_: &Reporter, _: Duration, _: LossReason) {}

    pub(super) fn withdrawals_pending(_: &'static str, _: f64) {}

    pub(super) fn session_changed(_: &'static str, _: &'static str) {}

    pub(super) fn renewal_late(_: &'static str) {}

    pub(super) fn alert(_: &'static str, _: &'static str) {}
}
