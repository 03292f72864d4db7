//! Jobs that a single node runs on behalf of all nodes.
//!
//! # Implementation
//!
//! Each job and occurrence has a *run lock*: a queue with the mutex's rule. Its holder is the
//! *runner*. A register per name stores the completions of all occurrences
//! ([`crate::recipes::once::completions`]).
//!
//! ```text
//! read the register ─ done ─────────────────────────────────────────────────────────→ result
//!   └─ not done → granted? ─ yes → read again ─ not done → work → record → release ─→ result
//!                   └─ no → wait for the grant, or for a completion in the register → result
//! ```
//!
//! 1. **Recorded at most once.** The write requires both the run lock (`if_held`) and the version
//!    read, checked in a single transaction. So a paused runner that has lost the lock cannot
//!    record. Concurrent completions of different occurrences are written in sequence, and both are
//!    kept.
//! 2. **Retries.** The runner retries the write while it holds the lock, so an outage does not
//!    discard finished work. A retry is harmless, because it keeps any existing record. Only the
//!    attempt identifies a record's runner: the next runner may produce the same result at the same
//!    time.
//! 3. **Run at least once.** A crashed runner's entry expires with its session. The next waiter
//!    finds no record and runs. The crashed runner's effects remain.
//! 4. **Never run after being recorded.** A runner records before releasing. The next holder's
//!    session has seen the release, and sees the service's history in order. So its read after the
//!    grant shows the record. After a session loss the read might be older, but then the lock is
//!    lost too, and the work does not start.
//! 5. **Wake-ups.** The record wakes all waiters, with a single event per process, and each
//!    withdraws its entry. A crashed or failed runner wakes the next waiter, as in the mutex.
//! 6. **Cancellation.** Everything runs in the caller's future. Dropping the future drops the work
//!    and withdraws the entry in the background. The service may still apply a record already sent.

pub(crate) mod completions;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::client::coordinator::{AcquireOptions, Coordinator, HeldGuard, Resource};
use crate::client::register_record::RegisterRecord;
use crate::client::register_write::Update;
use crate::contract::backend::VersionedValue;
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::key_path::{KeyPath, Kind, join_names};
use crate::engine::held::Held;
use crate::engine::queue_entry::transient_backoff;
use crate::error::{Error, ErrorKind};
use crate::observability::stats::Stats;
use crate::recipes::once::completions::{CompletedRun, Completions};
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A job that a single node runs on behalf of all nodes: once in total, or once per occurrence.
///
/// ```
/// # use leasehold_core::Coordinator;
/// # async fn example(coordinator: Coordinator) -> Result<(), Box<dyn std::error::Error>> {
/// let billing = coordinator.once("billing").occurrence("2026-11-23");
/// let bills = billing.run(async |_held| {
///     // … write the bills …
///     Ok::<_, std::io::Error>("42 bills")
/// }).await??;
/// assert_eq!(bills.result(), "42 bills"); // every node gets the runner's result
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// *The work runs at least once, and its completion is recorded at most once.* If a runner crashes
/// or loses its session, the next runner starts from the beginning. The first runner may have done
/// some or all of the work. No service can guarantee more for external effects. Make the work
/// idempotent, or send the [fencing token](Held::fencing_token) to the resource.
///
/// No node starts the work after the completion is recorded. A former runner cannot record a
/// completion, however long it was paused. If the service loses confirmed writes, as Redis may in a
/// failover, completions can be lost too. See [`Register`](crate::Register).
///
/// # Occurrences
///
/// [`Once::occurrence`] selects an instance of a recurring job, such as a day or a batch number.
/// Occurrences neither block each other nor share results. A peer with a late clock does not repeat
/// a short job, because it finds the occurrence recorded. (A plain lock would be free again by
/// then.)
///
/// A register per name keeps completed occurrences for a [retention](Once::retention) period. Each
/// new completion prunes expired occurrences, but always keeps the latest 10. A pruned occurrence
/// runs again if requested. So the retention must be **longer than the largest clock difference
/// between nodes plus the largest scheduling delay**.
#[derive(Clone)]
pub struct Once {
    /// The register.
    resource: Resource,
    /// The queue of the run lock.
    runs: Resource,
    /// Empty for a non-recurring job.
    occurrence: Arc<str>,
    /// `true` if an occurrence was selected.
    recurs: bool,
    retention: Duration,
}

/// The record of a completed run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    result: Bytes,
    at: SystemTime,
    ran_here: bool,
}

impl Completion {
    /// Returns the result of the work.
    pub fn result(&self) -> &Bytes {
        &self.result
    }

    /// Returns the completion time by the runner's wall clock, to the millisecond.
    pub fn completed_at(&self) -> SystemTime {
        self.at
    }

    /// Returns `true` if the call that returned this completion made the recorded run.
    pub fn ran_here(&self) -> bool {
        self.ran_here
    }

    fn from_run(done: &CompletedRun) -> Self {
        Self { result: done.result.clone(), at: done.completed_at, ran_here: false }
    }

    /// Converts `done`, and sets `ran_here` if `attempt` was the runner.
    fn for_attempt(attempt: AttemptId, done: &CompletedRun) -> Self {
        Self { ran_here: done.attempt == attempt, ..Self::from_run(done) }
    }
}

impl Coordinator {
    /// Returns a handle to the run-once job `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn once(&self, name: impl AsRef<str>) -> Once {
        let name = name.as_ref();
        Once {
            resource: Resource::new(self.clone(), Kind::Once, name),
            runs: Resource::new(self.clone(), Kind::OnceRun, &join_names(name, "")),
            occurrence: "".into(),
            recurs: false,
            retention: Once::DEFAULT_RETENTION,
        }
    }
}

impl Once {
    /// The maximum size of a result, in bytes.
    pub const MAX_RESULT_BYTES: usize = 4096;

    /// The default retention of completed occurrences: 7 days.
    pub const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

    /// Returns a handle to an occurrence of the job, such as a date.
    ///
    /// The job's name and the occurrence may have 254 bytes together. Each `/` and `%` in the job's
    /// name counts as three bytes. The same limit applies to a job without occurrences.
    #[must_use]
    pub fn occurrence(&self, occurrence: impl AsRef<str>) -> Self {
        let (coordinator, occurrence) = (self.resource.coordinator().clone(), occurrence.as_ref());
        Self {
            runs: Resource::new(coordinator, Kind::OnceRun, &join_names(self.name(), occurrence)),
            occurrence: occurrence.into(),
            recurs: true,
            ..self.clone()
        }
    }

    /// Sets how long completed occurrences are kept, by the next runner's wall clock.
    ///
    /// See the [minimum safe retention](Once#occurrences). The completion of a non-recurring job is
    /// kept forever.
    ///
    /// Each kept occurrence takes about 100 bytes plus its result, all in a single register. Use a
    /// shorter retention for a job that runs every minute.
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = time;
        self
    }

    /// Returns the name as given, without the occurrence.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// Returns the run lock's outcomes, wait times and hold times for this handle and its clones.
    ///
    /// A call that waits for a runner first counts as contended. If the runner completes, the call
    /// also counts as cancelled or briefly acquired. A call that finds the job completed is not
    /// counted. Each [occurrence](Once::occurrence) has separate statistics.
    pub fn stats(&self) -> Stats {
        self.runs.stats()
    }

    /// Runs `work` unless the job is completed, and returns the completion from any node.
    ///
    /// If another runner is active, the call waits, and takes over if the runner fails.
    ///
    /// `work` receives the [`Held`] of the job's lock. If the lock is lost, `work` is dropped at
    /// its current await point. If `work` fails, the call records nothing and returns the error,
    /// and the next waiter runs. On success, all callers get the result, of at most
    /// [`Once::MAX_RESULT_BYTES`].
    ///
    /// # Errors
    /// The inner error comes from `work`. After these outer errors, `work` did not run:
    ///
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::Unsupported`] if the service cannot make a write conditional on a hold.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down.
    /// - [`ErrorKind::Corrupt`] if the register has a foreign value.
    /// - [`ErrorKind::TooLarge`] if the register has no space for another occurrence.
    /// - [`ErrorKind::Unavailable`], or a refusal by the service.
    ///
    /// After these errors, `work` may have run, and the next caller runs it again:
    ///
    /// - [`ErrorKind::Lost`] if the lock was lost before the completion was recorded. Causes
    ///   include an unreachable service and the end of a shutdown's grace period.
    /// - [`ErrorKind::TooLarge`] if the result is too large.
    /// - [`ErrorKind::Corrupt`], or a refusal by the service, while recording.
    ///
    /// After [`ErrorKind::Indeterminate`], `work` has run, and the completion may have been
    /// recorded.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and leaves the queue, as in
    /// [`Mutex::lock`](crate::Mutex::lock). A completion in flight may still be recorded.
    pub async fn run<F, W, R, E>(&self, work: F) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: Into<Bytes>,
    {
        const OPERATION: &str = "run";
        self.check(OPERATION)?;
        if let Some(done) = self.read_completion(OPERATION).await? {
            return Ok(Ok(done));
        }
        let guard = match self.acquire_run_lock(OPERATION, AcquireTimeout::Immediate).await? {
            Some(guard) => guard,
            None => {
                tokio::select! {
                    biased;
                    done = self.wait_until_done(OPERATION, AcquireTimeout::Never) => match done? {
                        Some(done) => return Ok(Ok(done)),
                        None => return Err(self.wait_aborted_error(OPERATION)),
                    },
                    guard = self.acquire_run_lock(OPERATION, AcquireTimeout::Never) => match guard? {
                        Some(guard) => guard,
                        None => return Err(self.wait_aborted_error(OPERATION)),
                    },
                }
            }
        };
        self.run_and_release(OPERATION, guard, work).await
    }

    /// Runs like [`Once::run`], but returns `Ok(None)` immediately if another runner is active.
    ///
    /// # Errors
    /// Same as [`Once::run`].
    ///
    /// # Cancel safety
    /// Same as [`Once::run`].
    pub async fn try_run<F, W, R, E>(&self, work: F) -> Result<Option<Result<Completion, E>>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: Into<Bytes>,
    {
        const OPERATION: &str = "try_run";
        self.check(OPERATION)?;
        if let Some(done) = self.read_completion(OPERATION).await? {
            return Ok(Some(Ok(done)));
        }
        match self.acquire_run_lock(OPERATION, AcquireTimeout::Immediate).await? {
            Some(guard) => self.run_and_release(OPERATION, guard, work).await.map(Some),
            // The runner may have completed without having released yet.
            None => Ok(self.read_completion(OPERATION).await?.map(Ok)),
        }
    }

    /// Reads the completion. Returns `None` if the job is not completed.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn completion(&self) -> Result<Option<Completion>, Error> {
        const OPERATION: &str = "completion";
        self.check_name(OPERATION)?;
        self.read_completion(OPERATION).await
    }

    /// Waits until the job is completed, without running it.
    ///
    /// The wait survives disconnections, service restarts and session loss. If the occurrence is
    /// completed and pruned during a disconnection, the wait lasts until it is completed again. See
    /// the [minimum safe retention](Once#occurrences).
    ///
    /// # Errors
    /// Same as [`Register::changed`](crate::Register::changed).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self) -> Result<Completion, Error> {
        const OPERATION: &str = "wait";
        let done = self.wait_until_done(OPERATION, AcquireTimeout::Never).await?;
        done.ok_or_else(|| self.wait_aborted_error(OPERATION))
    }

    /// Waits like [`Once::wait`], for at most `timeout`. Returns `Ok(None)` if the job is not
    /// completed by then. A zero timeout checks once.
    ///
    /// # Errors
    /// Same as [`Once::wait`], and [`ErrorKind::Unavailable`] if the service did not reply within
    /// `timeout`.
    ///
    /// # Cancel safety
    /// Same as [`Once::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<Option<Completion>, Error> {
        self.wait_until_done("wait_for", timeout.into()).await
    }

    /// Runs, records and awaits the release, so the next caller finds the run lock free. An
    /// unconfirmed release is not an error.
    async fn run_and_release<F, W, R, E>(
        &self,
        operation: &'static str,
        guard: HeldGuard,
        work: F,
    ) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: Into<Bytes>,
    {
        let outcome = self.run_and_record(operation, guard.held(), work).await;
        let _ = guard.release().await;
        outcome
    }

    async fn run_and_record<F, W, R, E>(
        &self,
        operation: &'static str,
        held: &Held,
        work: F,
    ) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: Into<Bytes>,
    {
        let record = self.resource.read_record(operation).await?;
        let mut completions = self.completions(operation, &record)?;
        if let Some(done) = completions.find(&self.occurrence) {
            return Ok(Ok(Completion::from_run(done)));
        }
        completions.prune(self.resource.coordinator().engine().options.clock.wall_time(), self.retention);
        self.check_capacity(operation, &completions)?;
        let output = held.run_work(work).await.map_err(|error| self.resource.add_context(error))?;
        let result: Bytes = match output {
            Ok(result) => result.into(),
            Err(error) => return Ok(Err(error)),
        };
        if result.len() > Self::MAX_RESULT_BYTES {
            let detail =
                format!("the result has {} bytes, the limit is {}", result.len(), Self::MAX_RESULT_BYTES);
            return Err(self.resource.error(ErrorKind::TooLarge, operation, &detail));
        }
        let (occurrence, at) = (
            self.occurrence.to_string(),
            whole_millis(self.resource.coordinator().engine().options.clock.wall_time()),
        );
        let done = CompletedRun { occurrence, completed_at: at, attempt: held.state().entry().1, result };
        self.record_completion(operation, held, &done).await.map(Ok)
    }

    /// Records the completion, retrying while the run lock is held.
    async fn record_completion(
        &self,
        operation: &'static str,
        held: &Held,
        done: &CompletedRun,
    ) -> Result<Completion, Error> {
        let mut backoff = transient_backoff(&self.resource.coordinator().engine().random_source);
        let mut in_doubt = None;
        let error = loop {
            let recorded = self.resource.update(operation, Some(held), |record| {
                let mut completions = self.completions(operation, record)?;
                if let Some(recorded) = completions.find(&self.occurrence) {
                    return Ok(Update::Keep(Completion::for_attempt(done.attempt, recorded)));
                }
                completions.prune(done.completed_at, self.retention);
                completions.add(done.clone());
                Ok(Update::Write(completions.encode(), Completion::for_attempt(done.attempt, done)))
            });
            match recorded.await {
                Ok(completion) => return Ok(completion),
                Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Indeterminate) => {
                    if error.kind() == ErrorKind::Indeterminate {
                        in_doubt = Some(error);
                    }
                }
                // The shutdown's grace period has expired, which also ended the hold.
                Err(error) if error.kind() == ErrorKind::Closed => {
                    break self.resource.lost_error(operation, held);
                }
                Err(error) => break error,
            }
            if !held.is_held() {
                break self.resource.lost_error(operation, held);
            }
            self.resource.sleep(backoff.next_delay()).await;
        };
        // The error belongs to the last try. An earlier try may have been applied.
        let Some(in_doubt) = in_doubt else { return Err(error) };
        match self.find_run(operation).await {
            Ok(Some(recorded)) => Ok(Completion::for_attempt(done.attempt, &recorded)),
            // The write may still be applied.
            Ok(None) | Err(_) => Err(in_doubt),
        }
    }

    async fn acquire_run_lock(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<HeldGuard>, Error> {
        let options = AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout);
        self.runs.acquire_within(options).await.map_err(|error| self.resource.add_context(error))
    }

    async fn read_completion(&self, operation: &'static str) -> Result<Option<Completion>, Error> {
        Ok(self.find_run(operation).await?.as_ref().map(Completion::from_run))
    }

    async fn find_run(&self, operation: &'static str) -> Result<Option<CompletedRun>, Error> {
        let record = self.resource.read_record(operation).await?;
        Ok(self.completions(operation, &record)?.find(&self.occurrence).cloned())
    }

    async fn wait_until_done(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<Completion>, Error> {
        self.check_name(operation)?;
        let (path, occurrence) = (self.resource.path(operation)?, self.occurrence.clone());
        let check = move |register: Option<&VersionedValue>| {
            let record = RegisterRecord::decode(register);
            match record.and_then(|record| Completions::decode(record.value.as_ref())) {
                Some(completions) => {
                    completions.find(&occurrence).map(|done| Some(Completion::from_run(done)))
                }
                None => Some(None),
            }
        };
        match self.resource.wait_for_register_within(operation, &path, None, timeout, check).await? {
            Some(Some(done)) => Ok(Some(done)),
            Some(None) => Err(self.resource.corrupt_register(operation)),
            None => Ok(None),
        }
    }

    fn completions(&self, operation: &'static str, record: &RegisterRecord) -> Result<Completions, Error> {
        Completions::decode(record.value.as_ref()).ok_or_else(|| self.resource.corrupt_register(operation))
    }

    fn check(&self, operation: &'static str) -> Result<(), Error> {
        self.check_name(operation)?;
        self.resource.check_conditional_writes(operation)
    }

    /// Validates the name, the occurrence and their combination. Waiters check this too, so they
    /// never wait for a job that cannot run.
    fn check_name(&self, operation: &'static str) -> Result<(), Error> {
        self.resource.path(operation)?;
        let namespace = self.resource.coordinator().namespace();
        let check = |name: &str, what: &str| {
            KeyPath::new(namespace, Kind::OnceRun, name).map(drop).map_err(|error| {
                let detail = format!("{what}: {error}");
                self.resource.error(ErrorKind::InvalidName, operation, &detail).with_source(error)
            })
        };
        if self.recurs {
            check(&self.occurrence, "its occurrence")?;
        }
        check(self.runs.name(), "together with its occurrence, and with slashes as %2F")
    }

    /// Fails if a completion might not fit. Unrecordable work would be repeated forever.
    fn check_capacity(&self, operation: &'static str, completions: &Completions) -> Result<(), Error> {
        // The maximum size of a completion, with every byte escaped.
        const RESERVED_BYTES: usize =
            3 * (Once::MAX_RESULT_BYTES + crate::contract::key_path::MAX_NAME_BYTES) + 1024;
        let (taken, limit) =
            (completions.encode().len(), self.resource.coordinator().capabilities().max_value_bytes);
        if taken.saturating_add(RESERVED_BYTES) <= limit {
            return Ok(());
        }
        let detail = format!("completed occurrences use {taken} bytes of the service's limit of {limit}");
        Err(self.resource.error(ErrorKind::TooLarge, operation, &detail))
    }

    fn wait_aborted_error(&self, operation: &'static str) -> Error {
        self.resource.error(ErrorKind::Closed, operation, "the wait was given up")
    }
}

/// Truncates to the stored precision, so the runner and all readers see the same time.
fn whole_millis(time: SystemTime) -> SystemTime {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    SystemTime::UNIX_EPOCH + Duration::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl fmt::Debug for Once {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once")
            .field("name", &self.resource)
            .field("occurrence", &self.occurrence)
            .finish_non_exhaustive()
    }
}
