//! The parts of an acquisition that never change.

use std::future::pending;
use std::sync::Arc;

use tokio::time::Instant;

use super::request::{AcquireOptions, AcquireRequest};
use crate::contract::backend_error::BackendError;
use crate::contract::fencing_token::FencingToken;
use crate::engine::held::HoldState;
use crate::engine::hold_task::{Grant, Granted, HoldTask};
use crate::engine::queue_entry::QueueEntry;
use crate::engine::{Engine, LiveSession};
use crate::error::{Error, ErrorKind};
use crate::observability::{Reporter, Span};
use crate::util::acquire_timeout::AcquireTimeout;

/// A request, with the engine that serves it. All attempts share this value.
pub(super) struct Acquisition {
    pub(super) engine: Arc<Engine>,
    pub(super) request: Box<AcquireRequest>,
    /// The time of the call, if the caller specified a timeout.
    pub(super) called_at: Option<Instant>,
    span: Span,
}

impl Acquisition {
    /// Creates the acquisition. Call this in the caller's task, so that its span gets a parent.
    pub(super) fn new(engine: &Arc<Engine>, request: Box<AcquireRequest>) -> Self {
        let reporter = Reporter::new(request.name.clone(), &request.path, engine.origin());
        let span = Span::acquisition(&reporter, request.options.operation);

        let called_at = match request.options.timeout {
            AcquireTimeout::After(_) => Some(engine.driver.now()),
            AcquireTimeout::Immediate | AcquireTimeout::Never => None,
        };
        Self { engine: engine.clone(), request, called_at, span }
    }

    pub(super) fn options(&self) -> &AcquireOptions {
        &self.request.options
    }

    /// Waits until a call that outlives its caller is dropped. Never completes for other calls.
    pub(super) async fn wait_dropped(&self) {
        let Some(dropped_after) = &self.options().dropped_after else { return pending().await };

        // Boxed, because the future would enlarge every acquisition task.
        Box::pin(dropped_after.wait()).await;
    }

    /// Returns the entry for a new attempt, without sending a request.
    pub(super) fn new_entry(&self, session: Arc<LiveSession>) -> QueueEntry {
        QueueEntry::new(session, &self.request.path, self.options().mode, self.options().rule)
    }

    /// Starts holding a granted entry. Returns the guard's half of the hold and the task's half.
    pub(super) fn begin_hold(&self, entry: QueueEntry, granted: Granted) -> (Grant, HoldTask) {
        let token = FencingToken::new(self.engine.epoch, entry.order, 0);
        let span = Span::hold(&self.reporter(), entry.attempt, token);
        let reporter = self.reporter().in_span(&span);

        let stop_policy = self.options().stop_policy.as_ref();
        let stop_request = stop_policy.map(|policy| &policy.request);
        let state =
            HoldState::new(&self.engine, reporter, &entry, token, self.options().limits, stop_request);
        HoldTask::begin(self.engine.clone(), entry, state, span, granted, stop_policy)
    }

    pub(super) fn reporter(&self) -> Reporter {
        Reporter::new(self.request.name.clone(), &self.request.path, self.engine.origin()).in_span(&self.span)
    }

    pub(super) fn error(&self, kind: ErrorKind, detail: &str) -> Error {
        self.add_context(Error::new(kind, self.options().operation, detail))
    }

    pub(super) fn backend_error(&self, error: Arc<BackendError>) -> Error {
        self.add_context(Error::from_backend(self.options().operation, error))
    }

    pub(super) fn closed_error(&self) -> Error {
        self.error(ErrorKind::Closed, "the coordinator is shut down")
    }

    fn add_context(&self, error: Error) -> Error {
        error.with_name(self.request.name.clone()).with_backend(self.engine.backend_name)
    }
}
