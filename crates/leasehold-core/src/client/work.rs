//! Runs the application's work once under a lock and reports how it ended.
//!
//! # Implementation
//!
//! 1. **Nothing is inferred.** The outcome depends only on the work's result and on the state of
//!    the hold when it returns. We never inspect errors, because wrappers can hide their type.
//! 2. **The hold is checked before it is released**, because releasing it also cancels the token.
//! 3. The caller's future polls the work, which is dropped if the lock is lost, if it panics, or if
//!    that future is dropped.

use std::any::Any;
use std::error::Error as StdError;
use std::iter::successors;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

use crate::engine::Engine;
use crate::engine::held::Held;
use crate::engine::hold::work_ignoring_stop;
use crate::error::Error;
use crate::observability::WorkFailure;
use crate::util::panic::panic_message;

/// The maximum number of causes to report for an error, since the chain may contain a cycle.
const MAX_CAUSES: usize = 16;

/// How a run ended.
pub(crate) enum WorkOutcome<T, E> {
    /// The work returned without being asked to stop.
    Returned(Result<T, E>),
    /// The work returned after a stop request.
    Stopped(Result<T, E>),
    Panicked(Box<dyn Any + Send>),
    /// The hold ended first, so the work was dropped or never called.
    Lost(Error),
}

/// Runs `work` while the hold lasts.
pub(crate) fn run_work<F, W, T, E>(held: &Held, work: F) -> impl Future<Output = WorkOutcome<T, E>>
where
    F: FnOnce(Held) -> W,
    W: Future<Output = Result<T, E>>,
{
    // The work is never resumed after a panic. As with a spawned task, it may leave shared state
    // partly updated.
    AssertUnwindSafe(work_ignoring_stop(held, work)).catch_unwind().map(|outcome| match outcome {
        Ok(Ok(result)) if held.state().stop_token().is_cancelled() => WorkOutcome::Stopped(result),
        Ok(Ok(result)) => WorkOutcome::Returned(result),
        Ok(Err(lost)) => WorkOutcome::Lost(lost),
        Err(panic) => WorkOutcome::Panicked(panic),
    })
}

/// Reports that the work under `held` has returned the error `description`.
pub(crate) fn report_error(engine: &Engine, held: &Held, description: String) {
    let failure = WorkFailure::new(held.name(), description, engine.options.clock.wall_time());
    report_failure(engine, held, failure);
}

/// Reports that the work under `held` has panicked.
pub(crate) fn report_panic(engine: &Engine, held: &Held, panic: &(dyn Any + Send)) {
    let message = panic_message(panic).to_owned();
    let failure = WorkFailure::new(held.name(), message, engine.options.clock.wall_time());
    report_failure(engine, held, WorkFailure { is_panic: true, ..failure });
}

fn report_failure(engine: &Engine, held: &Held, failure: WorkFailure) {
    held.state().reporter().work_failed(held.fencing_token(), &failure);
    engine.update_status(|status| status.last_failure = Some(failure));
}

/// Returns the messages of `error` and of its causes, separated by colons.
pub(crate) fn describe_chain(error: &(dyn StdError + 'static)) -> String {
    let chain = successors(Some(error), |&error| error.source()).take(1 + MAX_CAUSES);
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
