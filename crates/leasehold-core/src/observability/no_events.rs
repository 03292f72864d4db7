//! No-op stubs for builds without the `tracing` feature.

use std::sync::Arc;
use std::time::Duration;

use super::{AcquireOutcome, LongWait, Origin, PartitionEvent, Reporter, ScheduleEvent, WorkFailure};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::Loss;
use crate::contract::server_report::Finding;
use crate::contract::session::Session;
use crate::error::Error;

#[derive(Clone, Default)]
pub(crate) struct Scope(());

pub(crate) struct Span;

impl Span {
    pub(crate) fn acquisition(_: &Reporter, _: &'static str) -> Self {
        Self
    }

    pub(crate) fn hold(_: &Reporter, _: AttemptId, _: FencingToken) -> Self {
        Self
    }

    pub(super) fn scope(&self) -> Scope {
        Scope(())
    }
}

pub(crate) struct CallerSpan;

impl CallerSpan {
    pub(crate) fn current(_: Origin) -> Self {
        Self
    }

    pub(crate) fn apply<F: Future>(&self, future: F) -> impl Future<Output = F::Output> {
        future
    }
}

// Without this implementation, clippy rejects an explicit drop.
impl Drop for CallerSpan {
    fn drop(&mut self) {}
}

pub(super) fn acquisition_ended(
    _: &Reporter,
    _: Option<AttemptId>,
    _: Duration,
    _: AcquireOutcome,
    _: Result<Option<FencingToken>, &Error>,
) {
}

pub(super) fn hold_ended(_: &Reporter, _: AttemptId, _: FencingToken, _: Duration, _: Loss) {}

pub(super) fn waiting_long(_: &Reporter, _: LongWait) {}

pub(super) fn dead_entry_removed(_: &Reporter, _: AttemptId, _: Arc<HolderInfo>) {}

pub(super) fn held_long(_: &Reporter, _: AttemptId, _: FencingToken, _: Duration) {}

pub(super) fn cleanup_failed(_: &Reporter, _: &Error) {}

pub(super) fn work_failed(_: &Reporter, _: FencingToken, _: &WorkFailure) {}

pub(super) fn work_returned_early(_: &Reporter, _: FencingToken) {}

pub(super) fn work_stopped(_: &Reporter, _: FencingToken, _: String) {}

pub(super) fn done_after_stop(_: &Reporter, _: FencingToken) {}

pub(super) fn schedule_event(_: &Reporter, _: ScheduleEvent) {}

pub(super) fn partition_event(_: &Reporter, _: PartitionEvent) {}

pub(crate) fn in_current_span<F: Future>(work: F) -> impl Future<Output = F::Output> {
    work
}

pub(crate) fn loop_stalled(_: Origin, _: &Error) {}

pub(crate) fn change_reconciled(_: Origin, _: &KeyPath) {}

pub(super) fn session_opened(_: Origin, _: &dyn Session) {}

pub(super) fn ttl_shortened(_: Origin, _: &dyn Session, _: Duration) {}

pub(super) fn session_suspect(_: Origin, _: &dyn Session, _: Duration) {}

pub(super) fn session_recovered(_: Origin, _: &dyn Session, _: Duration) {}

pub(super) fn session_lost(_: Origin, _: String, _: Loss) {}

pub(super) fn session_refused(_: Origin, _: &BackendError) {}

pub(super) fn risky_setup(_: Origin, _: Finding) {}

pub(super) fn session_closed(_: Origin, _: &dyn Session) {}

pub(super) fn renewal_late(_: Origin, _: &dyn Session, _: Duration) {}

pub(super) fn shedding_started(_: Origin, _: usize, _: Duration) {}

pub(super) fn calls_shed(_: Origin, _: u64) {}

pub(super) fn shedding_stopped(_: Origin) {}

#[cfg(feature = "signal")]
pub(crate) fn signal_received() {}

#[cfg(feature = "signal")]
pub(crate) fn signal_handler_failed(_: std::io::Error) {}
