//! Periodic jobs that run each occurrence on one of several replicas.
//!
//! # Implementation
//!
//! Each job has a queue, which follows the same rule as a mutex, and a register that stores its
//! [state]. The queue's holder is the *leader*. Because it keeps its entry between runs, a run
//! costs two writes no matter how many replicas there are.
//!
//! ```text
//! acquire → plan ─ nothing due → wait for the time, or for a change of the state → plan
//!    ↑        └─ claim → work → record ─ success ────────────────────────────────→ plan
//!    └─────────────── release ←────┴─ failure, stop or loss
//! ```
//!
//! 1. **Every write is a compare-and-set** against the state that the writer read. This stops a
//!    delayed write from the same leader from overwriting anything, and stops the leader and an
//!    operator from losing each other's changes. All decisions are made by pure functions in
//!    [`plan`].
//! 2. **No overlap.** Only the leader starts runs, one at a time and while it holds the lock.
//!    Operators only write the state. Each run gets its own hold, which ends when the job returns.
//!    If one of the job's guarded writes is still in flight at that point, the term ends too.
//! 3. **A run is claimed before it starts.** The claim counts the attempt and advances `next`, and
//!    can only be written while the lock is held. An occurrence therefore begins once and only runs
//!    again as a retry.
//! 4. **Recording the outcome requires the claim, but not the lock.** The claim identifies the
//!    leader's entry, so a run that finishes during an outage can be recorded later, unless a
//!    successor has already repeated it. The leader keeps retrying this write until shutdown and
//!    plans nothing in the meantime.
//! 5. Consequently, if a leader finds its own claim, it never started that run and refunds the
//!    attempt. A claim by any other entry belongs to a lost runner and counts as a failure.
//! 6. **Every unsuccessful run ends the term.** The next run uses a new entry with a higher token,
//!    and any waiting replica goes first. The retry delay is stored in the state.
//! 7. **Wake-ups.** The leader is woken by the wall clock, a change to the register, or its hold's
//!    cancellation token. A standby waits on the entry ahead of its own and [reads the
//!    state](last_read) once a minute.
//! 8. **An unreadable state is never overwritten.** The leader steps down so that a newer build can
//!    take over, and campaigns again once the state is readable or has been deleted.
//! 9. **Dropping the future** drops the job and then releases the lock in the background. The
//!    service may still apply a write that was already sent. A claim that is left behind counts as
//!    a lost runner.
//! 10. **A future that isn't polled** [gives up the job](watchdog), unless it has a claim that
//!     hasn't timed out yet.

mod admin;
#[cfg(feature = "cron")]
mod cron;
mod encoding;
mod info;
mod last_read;
mod plan;
mod run;
mod state;
mod term;
mod timeline;
mod timers;
mod timetable;
mod wall_time;
mod watchdog;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

#[cfg(any(test, fuzzing))]
pub(crate) use self::encoding::check_schedule;
pub(super) use self::encoding::is_state;
use self::encoding::{is_unreadable_state, read_state};
pub use self::info::{FinishedRun, ReplicaTimetable, ScheduleInfo, ScheduleState, StartedRun};
use self::last_read::LastRead;
use self::plan::Policy;
pub use self::run::{Run, Skipped};
use self::term::Term;
pub use self::timetable::Timetable;
use self::wall_time::WallTime;
use self::watchdog::PollWatchdog;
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

/// How long to wait before rereading a state that cannot be decoded.
const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A periodic job that runs on one of your replicas each time it is due.
///
/// Think of it as a distributed cron job. Every replica calls [`Schedule::run`], and one of them,
/// the *leader*, runs the job while the others stand by to take over.
///
/// ```
/// # use std::time::{Duration, SystemTime};
/// # use leasehold_core::{CancellationToken, Coordinator, Error, FencingToken, Timetable};
/// # async fn write_report(_: SystemTime, _: FencingToken) -> std::io::Result<()> { Ok(()) }
/// # async fn example(coordinator: Coordinator, shutdown: CancellationToken) -> Result<(), Error> {
/// let hourly = Timetable::every(Duration::from_hours(1))?;
/// let report = coordinator.schedule("report", hourly).timeout(Duration::from_secs(600));
/// report.run(shutdown.cancelled(), async |run| {
///     write_report(run.due(), run.fencing_token()).await?;
///     Ok(())
/// }).await?;
/// # Ok(()) }
/// ```
///
/// Each due time in the [`Timetable`] is an *occurrence*, and each attempt at an occurrence is a
/// *run*. You can list, pause and trigger schedules through
/// [`Admin`](crate::admin::Admin::schedules).
///
/// # Guarantees
///
/// - **Runs never overlap**, with the same caveats as for a [`Mutex`](crate::Mutex): a paused
///   process, for example, can resume after losing its lock. Each run has a fencing token. If a run
///   fails, times out or is stopped, the next one gets a higher token. After a successful run, the
///   next one may get the same token.
/// - **Each occurrence succeeds, uses up its [attempts](Schedule::attempts), or is
///   [skipped](Schedule::on_skip).** An outage or a change of leader merely delays a run.
/// - **An occurrence that has been recorded as finished never starts again**, provided that the
///   replicas' wall clocks agree to within [five minutes](Schedule::CLOCK_TOLERANCE) and the
///   service doesn't lose writes. If either assumption fails, the schedule follows the leader's
///   clock. Occurrences may then be repeated, but the schedule never stalls permanently.
/// - **An attempt is counted before it starts.** If the runner dies before recording its success,
///   the next attempt repeats the work. If you allow only one attempt, an occurrence starts at most
///   once.
/// - **Deploying a new job or changing its timetable doesn't backfill past runs.** A run that is
///   already due stays due.
///
/// # Limits
///
/// The replica that has been in the job's queue longest is the leader, and only its timetable and
/// options apply. If you change these settings, the change doesn't take effect until an updated
/// replica becomes the leader. Over time, the oldest replica tends to end up leading every job.
///
/// Each job needs one queue entry per replica, so avoid creating a schedule for every customer.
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
    /// Returns a handle to the periodic job `name`.
    ///
    /// This doesn't contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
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

    /// The default delay before the first retry: 30 s.
    pub const DEFAULT_BACKOFF: Duration = Duration::from_secs(30);

    /// How far wall clocks can disagree without an occurrence being repeated: 5 minutes.
    pub const CLOCK_TOLERANCE: Duration = wall_time::CLOCK_TOLERANCE;

    /// Returns the name that this schedule was created with.
    pub fn name(&self) -> &str {
        self.queue.name()
    }

    /// Returns the timetable.
    pub fn timetable(&self) -> &Timetable {
        &self.policy.timetable
    }

    /// Sets how many times an occurrence is attempted, including the first run. The default is 3.
    ///
    /// A run uses up an attempt if it returns an error, panics or times out, or if its replica dies
    /// or loses the lock. The retry goes to another replica if one is available. A run that stops
    /// early because of a shutdown or a release request is restarted without using up an attempt.
    ///
    /// **If you set this to 1, an occurrence starts at most once**, even if its run is stopped
    /// early. Choose this when you would rather miss a run than repeat it.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.policy.attempts = attempts;
        self
    }

    /// Sets the delay before the first retry.
    ///
    /// The default is 30 s. The delay doubles with each retry until it reaches an hour.
    pub fn backoff(mut self, pause: Duration) -> Self {
        self.policy.backoff = pause;
        self
    }

    /// Sets a time limit for each attempt.
    ///
    /// There is no limit by default, which means that **a hung run blocks all later occurrences**.
    /// When that happens, the job is listed as [overdue](ScheduleState::Overdue).
    ///
    /// A run that times out is asked to stop. This uses up the attempt unless the run still returns
    /// `Ok`. The run has until the end of the [grace period](Schedule::grace) to return, or 20 s if
    /// the grace period is unlimited. If it doesn't return in time, it is dropped and the next run
    /// starts at least one TTL later.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long a run may take to return after it is asked to stop.
    ///
    /// There is no limit by default, so that a release request doesn't kill a long job. The grace
    /// period of [`Coordinator::shutdown`] applies regardless of this setting. A run that exceeds
    /// either grace period loses the lock and uses up its attempt.
    ///
    /// To let a run finish during a deployment, ignore the stop request:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use leasehold_core::{CancellationToken, Error, Hold, Schedule};
    /// # async fn example(report: Schedule, shutdown: CancellationToken) -> Result<(), Error> {
    /// let report = report.grace(Duration::from_mins(15));
    /// report.run(shutdown.cancelled(), async |run| {
    ///     for part in 0..10 {
    ///         run.check_ignoring_stop()?; // only fails if the lock is lost
    ///         println!("writing part {part}");
    ///     }
    ///     Ok(())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets how many missed occurrences to run after an outage, a pause or a job that overran. The
    /// default is 1.
    ///
    /// The leader runs the last `count` occurrences in chronological order and skips any earlier
    /// ones. An occurrence that is waiting to be retried counts towards this limit. With the
    /// default of 1, this means that a failed occurrence is no longer retried once the next one is
    /// due. If you don't want late occurrences to run at all, set [`Schedule::max_delay`].
    ///
    /// Pass [`u32::MAX`] to run every occurrence. With any other value, the leader scans up to
    /// `count` due times before each catch-up run, so don't set `count` above several thousand.
    ///
    /// Prefer a small limit. Without a limit, an occurrence that is waiting for a retry holds up
    /// all later ones. If the clock is behind when you first deploy the job and is later corrected,
    /// the occurrences that it jumps over count as missed. A job whose runs keep being interrupted
    /// is also listed as healthy until its backlog reaches the limit.
    pub fn catch_up(mut self, count: u32) -> Self {
        self.policy.catch_up = count;
        self
    }

    /// Sets how late an attempt may start, measured from the due time. There is no limit by
    /// default.
    ///
    /// An occurrence that can't start in time is skipped. Allow at least several seconds, because
    /// every run starts slightly late, and it takes one TTL to replace a crashed leader. The limit
    /// also applies to retries, so leave room for the retry delays.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.policy.max_delay = delay;
        self
    }

    /// Sets a hook to call with each range of occurrences that this replica skips.
    ///
    /// The hook must not block. [`Schedule::run`] stores the skipped range first and then calls the
    /// hook. If the replica dies or is disconnected between those two steps, the hook isn't called
    /// and the range appears only in [`ScheduleInfo::last_skip`]. Skipped occurrences are also
    /// reported as an [event](crate::observability#spans-and-events).
    pub fn on_skip(mut self, hook: impl Fn(Skipped) + Send + Sync + 'static) -> Self {
        self.on_skip = Some(Arc::new(hook));
        self
    }

    /// Runs this process as one of the schedule's replicas until `shutdown` resolves or the
    /// coordinator shuts down.
    ///
    /// Each run calls a fresh clone of `work`, so **changes to variables captured by value do not
    /// carry over to the next run**. Keep state such as a cursor in your database or a
    /// [`Register`](crate::Register), where the other replicas can see it too.
    ///
    /// | If `work` | The occurrence |
    /// |---|---|
    /// | returns `Ok`, even after a stop request | succeeds |
    /// | returns an error or panics | uses up an [attempt](Schedule::attempts) |
    /// | loses the lock and is dropped at its current await point | uses up an attempt |
    /// | returns an error after a stop request | starts again, unless it has only one attempt |
    ///
    /// **`Ok` means done.** The run's [cancellation token](crate::Held::cancellation_token) fires
    /// on shutdown, on a [release request](crate::Held::asked_to_release) and on
    /// [timeout](Schedule::timeout). If your closure stops early in response, it must return an
    /// error, such as the one from [`check_stop`](crate::Held::check_stop). On shutdown, this
    /// method waits for the current run, records its outcome and returns `Ok`.
    ///
    /// **Keep polling the future.** If it is ready to make progress but isn't polled for a minute,
    /// the lock is [lost](crate::LossReason::NotPolled) and a standby takes over. This rule applies
    /// just after this replica becomes the leader, and whenever a run is due. Once this replica has
    /// recorded the start of a run, however, it keeps the lock even if you stop polling, unless the
    /// run's [timeout](Schedule::timeout) expires.
    ///
    /// A failure in `work` never causes this method to return. Like
    /// [`Election::lead`](crate::Election::lead), this method keeps retrying when the service
    /// fails. If the stored state is damaged or in a newer format, the method waits for an operator
    /// to [delete](crate::admin::Admin::delete_schedule) the state. The coordinator's
    /// [status](crate::observability::Status::stalled_loops) is unhealthy in the meantime.
    ///
    /// # Errors
    /// Only configuration errors are returned:
    ///
    /// - [`ErrorKind::InvalidName`] if the name is invalid.
    /// - [`ErrorKind::InvalidArgument`] if `attempts`, `catch_up`, `timeout` or `max_delay` is 0.
    /// - [`ErrorKind::ReadOnly`] if the coordinator is read-only.
    /// - An error from the service, if the service refuses to open the coordinator's first session.
    /// - [`ErrorKind::DriverGone`] if you gave the coordinator your own runtime and that runtime
    ///   has shut down.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and this replica's queue entry is removed in the
    /// background. A run that is dropped this way uses up its attempt.
    pub async fn run<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let (stop, running) = self.run_with_token(work);
        stop_on(shutdown, &stop, pin!(running)).await
    }

    /// Returns the future that runs the [`Schedule::run`] loop, along with a token that shuts the
    /// loop down. This is for callers that don't poll the future while the job is running.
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

    /// Campaigns, leads for one term and then releases the lock.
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
        let watchdog = PollWatchdog::start(&self.register, self.timeout, stop_policy.not_polled.clone());
        let Some(guard) = self.campaign(&stop_policy, &watchdog, last_read).await? else { return Ok(()) };

        let ended = {
            let mut term = Term::new(self, &guard, &stop_policy, &watchdog, last_read);
            watchdog.observe(pin!(term.lead(work))).await
        };

        // A failed release only delays the next leader.
        let _ = guard.release().await;
        ended
    }

    /// Waits until this replica leads. Returns `None` after a shutdown.
    async fn campaign(
        &self,
        stop_policy: &StopPolicy,
        watchdog: &PollWatchdog,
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
            guard = watchdog.observe(acquisition) => guard.map(Some),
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
                UNREADABLE_RETRY_DELAY
            } else {
                stall.retry_delay(error)?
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
