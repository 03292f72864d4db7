//! The loop that keeps running work under a lock until it is asked to stop. Leaders use it, as does
//! each item of a partition.
//!
//! ```text
//! acquire → work → release → pause ─┐
//!    ↑──────────────────────────────┘
//! ```
//!
//! # Implementation
//!
//! 1. **However the work ends, another round follows.** The loop only exits when its token is
//!    cancelled, or on an error that the acquisition doesn't [keep retrying](crate::engine::stall).
//! 2. **A stop request** immediately interrupts an acquisition or a pause. If the work is running,
//!    it cancels the hold's token, and the hold's task [enforces the grace
//!    period](crate::engine::hold_task). When that period expires, the loop sees it as a lost lock.
//! 3. **The work ends before the lock is released.** The loop's future owns both the guard and the
//!    work, and drops the work first if it is cancelled.
//! 4. **The loop pauses after releasing the lock**, so that it doesn't block other contenders. The
//!    pause also limits the rate of acquisitions if the work returns immediately. A long run
//!    already has that effect, and is followed by only a short pause.
//! 5. **The application's shutdown future is polled before the work**, so it gets its share of
//!    Tokio's cooperative scheduling budget even if the work uses up the rest. We only exempt the
//!    shutdown future from that budget if another future in the same task has exhausted it, because
//!    an exempt future with a backlog never yields.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::guard::Guard;
use crate::client::key_handle::KeyHandle;
use crate::client::work::{WorkOutcome, describe_chain, report_error, report_panic, run_work};
use crate::engine::held::Held;
use crate::error::{BoxError, Error, ErrorKind};
use crate::util::environment::{Backoff, RandomSource};

/// The default grace period, which is how long your closure is given to return after it is asked to
/// stop.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(20);

const FIRST_RESTART_DELAY: Duration = Duration::from_millis(200);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);

/// Runs up to this long are followed by the full pause.
const SHORT_RUN: Duration = Duration::from_secs(1);

/// The pause is halved each time a run lasts this much longer.
const DELAY_HALF_LIFE: Duration = Duration::from_secs(2);

/// A run of at least this length resets the backoff.
const LONG_RUN: Duration = MAX_RESTART_DELAY;

/// Runs `work` under each guard from `acquire`, until `stop` is cancelled. Calls `on_end` after
/// each run.
///
/// The acquisitions must have `stop` in their [policy](crate::engine::hold_task::StopPolicy).
///
/// # Errors
/// Returns the acquisition's error, unless it was caused by a shutdown.
pub(crate) async fn run_until_stopped<A, G, F, W>(
    lock: &KeyHandle,
    stop: &CancellationToken,
    acquire: impl Fn() -> A,
    work: F,
    on_end: impl Fn(RunEnd),
) -> Result<(), Error>
where
    A: Future<Output = Result<G, Error>>,
    G: Guard<Target = Held>,
    F: FnOnce(Held) -> W + Clone,
    W: Future<Output = Result<(), BoxError>>,
{
    let mut backoff = RestartBackoff::new(lock.coordinator().engine().random_source.clone());
    loop {
        let guard = tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            acquired = acquire() => match acquired {
                Ok(guard) => guard,
                Err(error) if error.kind() == ErrorKind::Closed => return Ok(()),
                Err(error) => return Err(error),
            },
        };

        let begun = Instant::now();
        let end = run_and_report(lock, &guard, work.clone()).await;
        let pause = backoff.after(end, begun.elapsed());
        on_end(end);

        // A failed release only delays the next holder.
        let _ = guard.release().await;

        if let Some(pause) = pause {
            stop.run_until_cancelled(lock.sleep(pause)).await;
        }
    }
}

async fn run_and_report<F, W>(lock: &KeyHandle, held: &Held, work: F) -> RunEnd
where
    F: FnOnce(Held) -> W,
    W: Future<Output = Result<(), BoxError>>,
{
    // The error's methods are application code, so they count as part of the work.
    let work = async move |held| work(held).await.map_err(|error| describe_chain(&*error));

    let engine = lock.coordinator().engine();
    let outcome = run_work(held, work).await;
    let end = RunEnd::of(&outcome);

    match outcome {
        WorkOutcome::Returned(Ok(())) => held.state().reporter().work_returned_early(held.fencing_token()),
        WorkOutcome::Returned(Err(description)) => report_error(engine, held, description),
        WorkOutcome::Panicked(panic) => report_panic(engine, held, &*panic),
        WorkOutcome::Stopped(Err(description)) => {
            held.state().reporter().work_stopped(held.fencing_token(), description)
        }
        WorkOutcome::Stopped(Ok(())) => {}
        // The hold has already reported that the lock was lost.
        WorkOutcome::Lost(_) => {}
    }
    end
}

/// Runs `running` to completion, cancelling `stop` when `shutdown` resolves.
pub(crate) async fn stop_on<T>(
    shutdown: impl Future,
    stop: &CancellationToken,
    mut running: Pin<&mut impl Future<Output = T>>,
) -> T {
    let mut signal = pin!(shutdown.map(|_| stop.cancel()).fuse());
    poll_fn(|context| {
        let _ = if has_budget_remaining() {
            signal.as_mut().poll(context)
        } else {
            unconstrained(signal.as_mut()).poll_unpin(context)
        };
        running.as_mut().poll(context)
    })
    .await
}

/// How a run ended, without the work's result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunEnd {
    /// The work returned `Ok` without being asked to stop.
    Success,
    /// The work panicked, or returned an error without being asked to stop.
    Failure,
    Stop,
    Loss,
}

impl RunEnd {
    fn of<E>(outcome: &WorkOutcome<(), E>) -> Self {
        match outcome {
            WorkOutcome::Returned(Ok(())) => Self::Success,
            WorkOutcome::Returned(Err(_)) | WorkOutcome::Panicked(_) => Self::Failure,
            WorkOutcome::Stopped(_) => Self::Stop,
            WorkOutcome::Lost(_) => Self::Loss,
        }
    }
}

/// Decides how long a loop waits before restarting its work.
struct RestartBackoff {
    random_source: RandomSource,
    backoff: Backoff,
    /// How the previous run ended, if there has been one since the backoff was reset.
    previous: Option<RunEnd>,
}

impl RestartBackoff {
    fn new(random_source: RandomSource) -> Self {
        let backoff =
            Backoff::with_random_source(FIRST_RESTART_DELAY, MAX_RESTART_DELAY, random_source.clone());
        Self { random_source, backoff, previous: None }
    }

    /// Returns how long to pause, if at all, after a run that lasted `duration`.
    fn after(&mut self, end: RunEnd, duration: Duration) -> Option<Duration> {
        if duration >= LONG_RUN {
            *self = Self::new(self.random_source.clone());
        }

        let previous = self.previous.replace(end);
        let is_first_loss = end == RunEnd::Loss && previous != Some(RunEnd::Loss);
        if is_first_loss {
            return None;
        }

        let full = self.backoff.next_delay();
        let halvings = duration.saturating_sub(SHORT_RUN).div_duration_f64(DELAY_HALF_LIFE);
        Some(full.mul_f64(0.5_f64.powf(halvings)).max(FIRST_RESTART_DELAY / 2))
    }
}
