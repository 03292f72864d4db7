//! Periodic jobs, of which each occurrence runs on one of many replicas.
//!
//! # Implementation
//!
//! A job has a queue with the mutex's rule, and a register with its [state]. The holder of the
//! queue is the *leader*, and keeps its entry from run to run. So a run costs two writes, whatever
//! the number of replicas.
//!
//! ```text
//! acquire → plan ─ nothing due → wait for the time, or for a change of the state → plan
//!    ↑        └─ claim → work → record ─ success ────────────────────────────────→ plan
//!    └─────────────── release ←────┴─ failure, stop or loss
//! ```
//!
//! 1. **Every write is a compare-and-set** on the state that the writer has read. So a delayed
//!    write of the same leader overwrites nothing, and neither the leader nor an operator loses the
//!    change of the other. [`plan`] has all decisions, as pure functions.
//! 2. **No overlap.** Only the leader starts work, under its hold, and one run at a time. An
//!    operator only writes the state. Each run gets a hold of its own, which ends with the work. A
//!    term also ends if a guarded write of the work is still in flight.
//! 3. **A claim precedes the work.** It counts the attempt and advances `next`, and its write
//!    requires the hold. So an occurrence begins once, and only its own attempts repeat it.
//! 4. **A record needs no hold, only the claim**, which names the leader's entry. So work that has
//!    finished in an outage is recorded later, unless a successor has already repeated it. The
//!    leader retries the record until a shutdown, and plans nothing before.
//! 5. So a leader that finds its own claim has never started that work, and takes the attempt back.
//!    The claim of any other entry belongs to a lost runner, and counts as a failure.
//! 6. **A term ends after each run without success.** The next run has a new entry with a higher
//!    token, and a waiting replica comes first. The pause before a retry is in the state.
//! 7. **Wake-ups.** The leader waits for the wall clock, for a change of the register, and for its
//!    hold's token. A standby waits for the entry before its own, and [reads the state](last_read)
//!    once a minute.
//! 8. **A state that cannot be read is never written.** The leader releases, so a newer build can
//!    lead. It campaigns again once the state is readable or deleted.
//! 9. **A dropped future** drops the work, and then releases in the background. The service may
//!    still apply a write already sent. A claim that stays counts as a lost runner.
//! 10. **A future that is not polled** [gives the job up](poll_watch), unless it has a claim within
//!     its timeout.

mod admin;
#[cfg(feature = "cron")]
mod cron;
mod encoding;
mod info;
mod last_read;
mod plan;
mod poll_watch;
mod run;
mod state;
mod term;
mod timeline;
mod timers;
mod timetable;
mod wall_time;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

#[cfg(any(test, fuzzing))]
pub(crate) use self::encoding::check_schedule;
use self::encoding::{is_unreadable_state, read_state};
pub use self::info::{FinishedRun, ReplicaTimetable, ScheduleInfo, ScheduleState, StartedRun};
use self::last_read::LastRead;
use self::plan::Policy;
use self::poll_watch::PollWatch;
pub use self::run::{Run, Skipped};
use self::term::Term;
pub use self::timetable::Timetable;
use self::wall_time::WallTime;
use crate::client::coordinator::Coordinator;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::client::work_loop::stop_on;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::engine::Engine;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::hold_task::StopPolicy;
use crate::engine::stall::Stall;
use crate::error::{BoxError, Error, ErrorKind};
use crate::observability::{Reporter, ScheduleEvent};
use crate::rules::FifoRule;

const OPERATION: &str = "schedule";

/// The pause between the reads of a state that cannot be decoded.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// A periodic job. Each of its occurrences runs on one of the replicas that call [`Schedule::run`].
///
/// ```
/// # use std::time::{Duration, SystemTime};
/// # use leasehold_core::{CancellationToken, Coordinator, Error, FencingToken, Timetable};
/// # async fn write_report(_: SystemTime, _: FencingToken) -> std::io::Result<()> { Ok(()) }
/// # async fn example(coordinator: Coordinator, shutdown: CancellationToken) -> Result<(), Error> {
/// let hourly = Timetable::every(Duration::from_secs(3600))?;
/// let report = coordinator.schedule("report", hourly).timeout(Duration::from_secs(600));
/// report.run(shutdown.cancelled(), async |run| {
///     write_report(run.due(), run.fencing_token()).await?;
///     Ok(())
/// }).await?;
/// # Ok(()) }
/// ```
///
/// An *occurrence* is a due time of the [`Timetable`], and a *run* is one attempt of an occurrence.
/// An operator lists and steers schedules through [`Admin`](crate::admin::Admin::schedules).
///
/// # Guarantees
///
/// - **Runs never overlap**, within the limits of a [`Mutex`](crate::Mutex). Each run has a fencing
///   token. After a failure, a timeout or a stop, the next run's token is higher. After a success,
///   the token may stay the same.
/// - **Each occurrence succeeds, uses up its [attempts](Schedule::attempts), or is
///   [skipped](Schedule::on_skip).** An outage or a takeover only delays a run.
/// - **A recorded occurrence never starts again**, if the replicas' wall clocks agree within
///   [five minutes](Schedule::CLOCK_TOLERANCE), and the service keeps its writes. Beyond this, the
///   schedule follows the leader's clock: it may repeat occurrences, but never stops for good.
/// - **An attempt is counted before the work.** If the runner dies before the success is recorded,
///   the next attempt repeats the work. With one attempt, an occurrence starts at most once.
/// - **A first deploy, or a changed timetable, adds no run for the past.** A run that is already
///   due stays due.
///
/// # Limits
///
/// Only the timetable and the options of the *leader* count: the replica that has waited longest.
/// So a change applies when a changed replica leads, and all jobs tend to gather on the oldest
/// replica. Each job costs a queue entry per replica, which does not suit a schedule per customer.
#[derive(Clone)]
#[must_use = "a schedule does nothing until it runs"]
pub struct Schedule {
    queue: KeyHandle,
    register: KeyHandle,
    policy: Policy,
    timeout: Duration,
    grace: Duration,
    on_skip: Option<Arc<dyn Fn(Skipped) + Send + Sync>>,
}

impl Coordinator {
    /// Returns a handle to the periodic job `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn schedule(&self, name: impl AsRef<str>, timetable: Timetable) -> Schedule {
        let policy = Policy {
            timetable,
            attempts: Schedule::DEFAULT_ATTEMPTS,
            backoff: Schedule::DEFAULT_BACKOFF,
            catch_up: 1,
            max_delay: Duration::MAX,
        };
        Schedule {
            queue: KeyHandle::new(self.clone(), KeyKind::Schedule, name.as_ref()),
            register: KeyHandle::new(self.clone(), KeyKind::ScheduleState, name.as_ref()),
            policy,
            timeout: Duration::MAX,
            grace: Duration::MAX,
            on_skip: None,
        }
    }
}

impl Schedule {
    /// The default number of attempts per occurrence: 3.
    pub const DEFAULT_ATTEMPTS: u32 = 3;

    /// The default pause before the second attempt: 30 s.
    pub const DEFAULT_BACKOFF: Duration = Duration::from_secs(30);

    /// The largest difference between wall clocks that repeats no occurrence: 5 minutes.
    pub const CLOCK_TOLERANCE: Duration = wall_time::CLOCK_TOLERANCE;

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.queue.name()
    }

    /// Returns the timetable.
    pub fn timetable(&self) -> &Timetable {
        &self.policy.timetable
    }

    /// Sets how often an occurrence is tried, including the first time. The default is 3.
    ///
    /// An error, a panic, a timeout and a lost runner each spend an attempt. Another replica makes
    /// the next attempt, if there is one. A stopped run spends no attempt, and starts again.
    ///
    /// **With 1, an occurrence starts at most once**, even after a stop. Choose this for work that
    /// is better lost than repeated.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.policy.attempts = attempts;
        self
    }

    /// Sets the pause before the second attempt. The default is 30 s. Each further pause is twice
    /// as long, until an hour is reached.
    pub fn backoff(mut self, pause: Duration) -> Self {
        self.policy.backoff = pause;
        self
    }

    /// Sets the longest time of an attempt. The default is unlimited, so **hung work blocks all
    /// later occurrences**. The listing then shows the job as [overdue](ScheduleState::Overdue).
    ///
    /// The timeout is a stop request that spends the attempt, unless the work still returns `Ok`.
    /// After the [grace period](Schedule::grace), or 20 s if this is unlimited, the work is
    /// dropped. The next run then starts at least a TTL later.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the time that the work gets to return after a stop request.
    ///
    /// The default is unlimited, so a release request does not kill a long job. The grace period of
    /// [`Coordinator::shutdown`] applies in any case. Work that outlasts a grace period is lost,
    /// which spends its attempt.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets how many due occurrences run after an outage, a pause or a long run. The default is 1.
    ///
    /// The latest `count` occurrences run, oldest first, and all older occurrences are skipped. An
    /// occurrence that waits for a retry counts too: by default, the next due time ends its tries.
    /// To run no late occurrence, set [`Schedule::max_delay`].
    ///
    /// With [`u32::MAX`], all occurrences run. During a backlog, any other `count` costs a search
    /// of up to `count` due times per run, so keep it in the thousands.
    pub fn catch_up(mut self, count: u32) -> Self {
        self.policy.catch_up = count;
        self
    }

    /// Sets the latest start of an attempt, counted from the due time. The default is unlimited.
    ///
    /// A later occurrence is skipped. Every start is a little late, and a takeover takes a TTL. So
    /// allow at least several seconds, and also the pauses between the attempts.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.policy.max_delay = delay;
        self
    }

    /// Sets a function that gets each range of occurrences that this replica skips.
    ///
    /// The function is called by [`Schedule::run`] after the skip is stored, and must not block. If
    /// the replica dies or is cut off between these steps, only the
    /// [listing](ScheduleInfo::last_skip) has the range. A skip is also an
    /// [event](crate::observability#spans-and-events).
    pub fn on_skip(mut self, hook: impl Fn(Skipped) + Send + Sync + 'static) -> Self {
        self.on_skip = Some(Arc::new(hook));
        self
    }

    /// Takes part in the schedule, until `shutdown` resolves or the coordinator shuts down.
    ///
    /// Each run calls a fresh clone of `work`, so **changes to variables captured by value do not
    /// carry over to the next run**. Keep state such as a cursor in your database or a
    /// [`Register`](crate::Register), where the other replicas can see it too.
    ///
    /// | The work | The occurrence |
    /// |---|---|
    /// | returns `Ok`, also after a stop request | has succeeded |
    /// | returns an error, or panics | has spent an [attempt](Schedule::attempts) |
    /// | loses its hold, and is dropped at its current await point | has spent an attempt |
    /// | returns an error after a stop request | starts again, unless it has only one attempt |
    ///
    /// **`Ok` means done.** A shutdown, a [release request](crate::Held::asked_to_release) and the
    /// [timeout](Schedule::timeout) cancel the work's [token](crate::Held::cancellation_token).
    /// Work that then stops early must return an error, which
    /// [`check_stop`](crate::Held::check_stop) gives. After a shutdown, the call waits for the
    /// work, records its end, and returns `Ok`.
    ///
    /// **Keep polling the future.** If the application does not poll it for a minute, after the
    /// grant or while a run is due, the hold is [lost](crate::LossReason::NotPolled) and a standby
    /// takes over. Only the [timeout](Schedule::timeout) ends a run that has been claimed.
    ///
    /// No failure of the work ends the call. It waits out faults of the service like
    /// [`Election::lead`](crate::Election::lead). It also waits while the stored state is damaged
    /// or has a newer format, until an operator [deletes](crate::admin::Admin::delete_schedule) the
    /// state. Meanwhile the [status](crate::observability::Status::stalled_loops) is not healthy.
    ///
    /// # Errors
    /// Only faults of the configuration:
    ///
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::InvalidArgument`] if `attempts`, `catch_up`, `timeout` or `max_delay` is 0.
    /// - A refusal of the coordinator's first session, or [`ErrorKind::ReadOnly`].
    /// - [`ErrorKind::DriverGone`] if a custom runtime has shut down.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and leaves the queue in the background. A dropped run
    /// spends its attempt.
    pub async fn run<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let (stop, running) = self.run_with_token(work);
        stop_on(shutdown, &stop, pin!(running)).await
    }

    /// Returns the loop of [`Schedule::run`], and the token that shuts the loop down. For callers
    /// that do not poll the loop during the work.
    #[doc(hidden)]
    pub fn run_with_token<F, W>(
        &self,
        work: F,
    ) -> (CancellationToken, impl Future<Output = Result<(), Error>>)
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let stop = self.engine().draining.child_token();
        (stop.clone(), Box::pin(self.run_terms(stop, work)))
    }

    async fn run_terms<F, W>(&self, stop: CancellationToken, work: F) -> Result<(), Error>
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        self.check()?;
        let reporter =
            Reporter::new(self.name().into(), &self.queue.path(OPERATION)?, self.engine().origin());
        self.report_joining(&reporter);

        let mut last_read = LastRead::new(reporter);
        while !stop.is_cancelled() {
            let ended = match self.run_term(&stop, &mut last_read, work.clone()).await {
                Err(error) if is_unreadable_state(&error) => {
                    stop.run_until_cancelled(self.wait_until_readable(error)).await.unwrap_or(Ok(()))
                }
                ended => ended,
            };
            match ended {
                Err(error) if error.kind() == ErrorKind::Closed => break,
                ended => ended?,
            }
        }
        Ok(())
    }

    /// Campaigns, leads, and releases.
    async fn run_term<F, W>(
        &self,
        stop: &CancellationToken,
        last_read: &mut LastRead,
        work: F,
    ) -> Result<(), Error>
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let stop_policy = StopPolicy::new(stop.clone(), self.grace);
        let poll_watch = PollWatch::start(&self.register, self.timeout, stop_policy.not_polled.clone());
        let Some(guard) = self.campaign(&stop_policy, &poll_watch, last_read).await? else { return Ok(()) };

        let ended = {
            let mut term = Term::new(self, &guard, &stop_policy, &poll_watch, last_read);
            poll_watch.observe(pin!(term.lead(work))).await
        };

        // A failed release only delays the next leader.
        let _ = guard.release().await;
        ended
    }

    /// Waits until this replica leads. Returns `None` after a shutdown.
    async fn campaign(
        &self,
        stop_policy: &StopPolicy,
        poll_watch: &PollWatch,
        last_read: &mut LastRead,
    ) -> Result<Option<HeldGuard>, Error> {
        let is_standby = Arc::new(AtomicBool::new(false));
        let timetable = Bytes::from(self.timetable().to_string());
        let options = AcquireOptions {
            stop_policy: Some(stop_policy.clone()),
            waiting_flag: Some(is_standby.clone()),
            ..AcquireOptions::persistent(OPERATION, &FifoRule, Mode::Exclusive, timetable)
        };

        let acquisition = pin!(self.queue.acquire(options));
        tokio::select! {
            biased;
            () = stop_policy.request.cancelled() => Ok(None),
            guard = poll_watch.observe(acquisition) => guard.map(Some),
            never = last_read.keep_reading(self, &is_standby) => match never {},
        }
    }

    fn report_joining(&self, reporter: &Reporter) {
        let alerts = &self.engine().alerts;
        let timetable = self.timetable().to_string();
        if self.timetable().counts_seconds() {
            reporter.schedule_event(alerts, ScheduleEvent::CountsSeconds { timetable: timetable.clone() });
        }

        let due = self.timetable().after(WallTime::now(&self.queue)).into();
        reporter.schedule_event(alerts, ScheduleEvent::Joined { timetable, due });
    }

    async fn wait_until_readable(&self, mut error: Error) -> Result<(), Error> {
        let mut stall = Stall::new(self.engine());
        loop {
            let pause = if is_unreadable_state(&error) {
                stall.record(&error);
                UNREADABLE_PAUSE
            } else {
                stall.pause_after(error)?
            };
            self.register.sleep(pause).await;

            let read = read_state(&self.register, OPERATION).await;
            match read {
                Ok(_) => return Ok(()),
                Err(next_error) => error = next_error,
            }
        }
    }

    fn check(&self) -> Result<(), Error> {
        self.queue.path(OPERATION)?;

        let problem = if self.policy.attempts == 0 {
            "attempts must be at least 1"
        } else if self.policy.catch_up == 0 {
            "catch_up must be at least 1; to skip late occurrences, set max_delay"
        } else if self.policy.max_delay.is_zero() {
            "max_delay must not be zero, because every run starts slightly late"
        } else if self.timeout.is_zero() {
            "timeout must not be zero"
        } else {
            return Ok(());
        };
        Err(self.queue.error(ErrorKind::InvalidArgument, OPERATION, problem))
    }

    fn engine(&self) -> &Arc<Engine> {
        self.queue.coordinator().engine()
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule")
            .field("name", &self.queue)
            .field("timetable", self.timetable())
            .finish_non_exhaustive()
    }
}
