//! Spans and events. The names and fields are stable and listed in `names.md`.

use std::future::Future;
use std::time::Duration;

use tracing::field::display;
use tracing::{Instrument, debug, debug_span, info, warn};

use super::{Reporter, error_name, reason_name};
use crate::contract::backend::Session;
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::session_deadline::LossReason;
use crate::error::Error;
use crate::observability::stats::AcquireOutcome;

const TARGET: &str = "leasehold";

/// The span of an acquisition or a hold.
pub(crate) struct Span(tracing::Span);

impl Span {
    pub(crate) fn acquisition(reporter: &Reporter, operation: &'static str) -> Self {
        let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
        Self(debug_span!(target: TARGET, "acquisition", lock, kind, backend, operation))
    }

    pub(crate) fn hold(reporter: &Reporter, attempt: AttemptId, token: FencingToken) -> Self {
        let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
        Self(debug_span!(target: TARGET, "hold", lock, kind, backend, %attempt, %token))
    }

    /// Instruments `future` with this span.
    pub(crate) fn around<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        future.instrument(self.0)
    }
}

pub(super) fn acquisition_ended(
    reporter: &Reporter,
    attempt: Option<AttemptId>,
    waited: Duration,
    outcome: AcquireOutcome,
    answer: Result<Option<FencingToken>, &Error>,
) {
    let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
    let (attempt, waited) = (attempt.map(display), waited.as_secs_f64());
    match (outcome, answer) {
        (AcquireOutcome::Acquired(_), Ok(Some(token))) => {
            debug!(target: TARGET, lock, kind, backend, attempt, %token, waited, "granted");
        }
        (AcquireOutcome::Failed, Err(error)) => {
            let error_kind = error_name(error.kind());
            warn!(target: TARGET, lock, kind, backend, attempt, waited, %error, error_kind, "failed");
        }
        (AcquireOutcome::TimedOut, _) => {
            debug!(target: TARGET, lock, kind, backend, attempt, waited, "timed out")
        }
        (AcquireOutcome::Cancelled, _) => {
            debug!(target: TARGET, lock, kind, backend, attempt, waited, "cancelled")
        }
        _ => debug!(target: TARGET, lock, kind, backend, attempt, waited, "busy"),
    }
}

pub(super) fn hold_ended(
    reporter: &Reporter,
    attempt: AttemptId,
    token: FencingToken,
    held: Duration,
    reason: LossReason,
) {
    let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
    let held = held.as_secs_f64();
    match reason {
        LossReason::Released => {
            debug!(target: TARGET, lock, kind, backend, %attempt, %token, held, "released");
        }
        reason => {
            let reason = reason_name(reason);
            warn!(target: TARGET, lock, kind, backend, %attempt, %token, held, reason, "lost");
        }
    }
}

pub(super) fn waiting_for_own_process(reporter: &Reporter, waited: Duration) {
    let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
    let waited = waited.as_secs_f64();
    warn!(target: TARGET, lock, kind, backend, waited, "waiting for own process");
}

pub(super) fn held_long(reporter: &Reporter, attempt: AttemptId, token: FencingToken, held: Duration) {
    let (lock, kind, backend) = (&**reporter.name(), reporter.kind(), reporter.backend());
    let held = held.as_secs_f64();
    warn!(target: TARGET, lock, kind, backend, %attempt, %token, held, "held long");
}

pub(super) fn session_opened(backend: &'static str, session: &dyn Session) {
    let (session, ttl) = (session.id(), session.ttl().as_secs_f64());
    info!(target: TARGET, backend, session, ttl, "session opened");
}

pub(super) fn session_suspect(backend: &'static str, session: &dyn Session, remaining: Duration) {
    let (session, remaining) = (session.id(), remaining.as_secs_f64());
    warn!(target: TARGET, backend, session, remaining, "session suspect");
}

pub(super) fn session_recovered(backend: &'static str, session: &dyn Session, remaining: Duration) {
    let (session, remaining) = (session.id(), remaining.as_secs_f64());
    info!(target: TARGET, backend, session, remaining, "session recovered");
}

pub(super) fn session_lost(backend: &'static str, session: &dyn Session, reason: LossReason) {
    let (session, reason) = (session.id(), reason_name(reason));
    warn!(target: TARGET, backend, session, reason, "session lost");
}

pub(super) fn session_refused(backend: &'static str, error: &BackendError) {
    warn!(target: TARGET, backend, %error, "session refused");
}

pub(super) fn session_closed(backend: &'static str, session: &dyn Session) {
    let session = session.id();
    info!(target: TARGET, backend, session, "session closed");
}

pub(super) fn renewal_late(backend: &'static str, session: &dyn Session, remaining: Duration) {
    let (session, remaining) = (session.id(), remaining.as_secs_f64());
    warn!(target: TARGET, backend, session, remaining, "renewal late");
}
