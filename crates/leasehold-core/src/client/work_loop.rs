//! The loop that runs work under a lock until a stop: for a leader, and for each item of a
//! partition.
//!
//! ```text
//! acquire → work → release → pause ─┐
//!    ↑──────────────────────────────┘
//! ```
//!
//! # Implementation
//!
//! 1. **Every ending of the work leads to the next round.** Only the loop's token ends the loop, or
//!    an error that the acquisition does not [wait out](crate::engine::stall).
//! 2. **A stop** ends an acquisition or a pause at once. During the work, it cancels the hold's
//!    token, and the hold's task [enforces the grace period](crate::engine::hold_task). The loop
//!    sees the end of this period as a loss.
//! 3. **The work ends before the release.** The loop's future owns both the guard and the work, and
//!    a drop drops the work first.
//! 4. **A pause follows the release**, so it blocks no contender. It also limits the rate of
//!    acquisitions if the work returns at once. A long run does so itself, so its pause is short.
//! 5. **The application's shutdown future is polled before the work**, so it gets its share of
//!    Tokio's budget even if the work uses up the rest. It is exempt from the budget only if a
//!    neighbour in its task has left none, because an exempt future with a backlog never yields.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::guard::Guard;
use crate::client::key_handle::KeyHandle;
use crate::client::work::{Ending, describe_chain, report_error, report_panic, run_work};
use crate::engine::held::Held;
use crate::error::{BoxError, Error, ErrorKind};
use crate::util::environment::{Backoff, RandomSource};

/// The default time that the work of a loop gets to return after a stop request.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(20);

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The duration of a run up to which its pause has the full length.
const SHORT_RUN: Duration = Duration::from_secs(1);

/// The further duration of a run that halves its pause.
const HALVING_TIME: Duration = Duration::from_secs(2);

/// The duration of a run after which the pauses start afresh.
const LONG_RUN: Duration = MAX_PAUSE;

/// Runs `work` under each guard from `acquire`, until `stop` is cancelled. Calls `on_end` after
/// each run.
///
/// The acquisitions must have `stop` in their [policy](crate::engine::hold_task::StopPolicy).
///
/// # Errors
/// The error of an acquisition, unless a shutdown has caused it.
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
    let mut pauses = Pauses::new(lock.coordinator().engine().random_source.clone());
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
        let pause = pauses.after(end, begun.elapsed());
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
    // The error's methods are code of the application, so they count as part of the work.
    let work = async move |held| work(held).await.map_err(|error| describe_chain(&*error));

    let engine = lock.coordinator().engine();
    let ending = run_work(held, work).await;
    let end = RunEnd::of(&ending);

    match ending {
        Ending::Returned(Ok(())) => held.state().reporter().work_returned_early(held.fencing_token()),
        Ending::Returned(Err(description)) => report_error(engine, held, description),
        Ending::Panicked(panic) => report_panic(engine, held, &*panic),
        Ending::Stopped(Err(description)) => {
            held.state().reporter().work_stopped(held.fencing_token(), description)
        }
        Ending::Stopped(Ok(())) => {}
        // The hold has reported its loss.
        Ending::Lost(_) => {}
    }
    end
}

/// Runs `running` to its end, and cancels `stop` when `shutdown` resolves.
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

/// The end of a run, without the work's result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunEnd {
    /// The work has returned `Ok` without a stop request.
    Success,
    /// The work has panicked, or has returned an error without a stop request.
    Failure,
    Stop,
    Loss,
}

impl RunEnd {
    fn of<E>(ending: &Ending<(), E>) -> Self {
        match ending {
            Ending::Returned(Ok(())) => Self::Success,
            Ending::Returned(Err(_)) | Ending::Panicked(_) => Self::Failure,
            Ending::Stopped(_) => Self::Stop,
            Ending::Lost(_) => Self::Loss,
        }
    }
}

/// The pauses between the runs of a loop.
struct Pauses {
    random_source: RandomSource,
    backoff: Backoff,
    /// The end of the previous run since the pauses started afresh.
    previous: Option<RunEnd>,
}

impl Pauses {
    fn new(random_source: RandomSource) -> Self {
        let backoff = Backoff::with_random_source(FIRST_PAUSE, MAX_PAUSE, random_source.clone());
        Self { random_source, backoff, previous: None }
    }

    /// Returns the pause after a run of this `duration`, if any.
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
        let halvings = duration.saturating_sub(SHORT_RUN).div_duration_f64(HALVING_TIME);
        Some(full.mul_f64(0.5_f64.powf(halvings)).max(FIRST_PAUSE / 2))
    }
}
