//! Jobs that a single node runs on behalf of all nodes.
//!
//! # Implementation
//!
//! Each job and occurrence has a *run lock*: a queue with the mutex's rule. Its holder is the
//! *runner*. A completed occurrence has a register of its own, the [`record`].
//!
//! ```text
//! read the record ─ found ──────────────────────────────────────────────────────────→ result
//!   └─ absent → granted? ─ yes → read again ─ absent → work → record → release → expiry → result
//!                  └─ no → wait for the grant, or for the record ───────────────────→ result
//! ```
//!
//! 1. **Recorded at most once.** See [`runner`]. An expired record counts as absent. Only
//!    [`expiry`] and [`history`] delete records. Only [`latest`] changes a record: its expiry.
//! 2. **Run at least once.** A crashed runner's entry expires with its session. The next waiter
//!    finds no record and runs. The crashed runner's effects remain.
//! 3. **Never run after being recorded.** A runner records before releasing. The next holder's
//!    session has seen the release, and sees the service's history in order. So its read after the
//!    grant shows the record. After a session loss the read might be older, but then the lock is
//!    lost too, and the work does not start.
//! 4. **Wake-ups.** The record wakes the waiters of its occurrence, with a single event per
//!    process, and each withdraws its entry. A crashed or failed runner wakes the next waiter, as
//!    in the mutex.
//! 5. **Cancellation.** Everything runs in the caller's future. Dropping the future drops the work
//!    and withdraws the entry in the background. The service may still apply a record already sent.

mod expiry;
mod job_result;
mod latest;
mod recent_times;
pub(crate) mod record;
mod runner;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use history::{Occurrence, OccurrenceState};
pub use job_result::JobResult;
pub use record::Completion;

use crate::client::coordinator::Coordinator;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::contenders::Mode;
use crate::contract::key_path::{KeyKind, KeyPath, join_names};
use crate::contract::session::VersionedValue;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind, OptionalExt};
use crate::recipes::once::record::Record;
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
/// completion, even after a long pause. If the service loses confirmed writes, as Redis may in a
/// failover, completions can be lost too. See [`Register`](crate::Register).
///
/// # Occurrences
///
/// For a periodic job, prefer a [`Schedule`](crate::Schedule), unless another scheduler starts it.
///
/// [`Once::occurrence`] selects an instance of a recurring job, such as a day or a batch number.
/// Occurrences neither block each other nor share results. A peer with a late clock does not repeat
/// a short job, because it finds the occurrence recorded. (A plain lock would be free again by
/// then.)
///
/// # Stopping a job early
///
/// **`Ok` means done.** Work that stops early must return an error, and
/// [`Held::check_stop`] gives this error. Nothing is then recorded, and the next caller runs the
/// work from the start.
///
/// ```
/// # use leasehold_core::Coordinator;
/// # async fn import(_batch: u32) -> std::io::Result<()> { Ok(()) }
/// # async fn example(coordinator: Coordinator) -> Result<(), Box<dyn std::error::Error>> {
/// coordinator.once("import").run(async |held| {
///     for batch in 0..10 {
///         held.check_stop()?;
///         import(batch).await?;
///     }
///     Ok::<_, std::io::Error>("10 batches")
/// }).await??;
/// # Ok(()) }
/// ```
///
/// The coordinator's [shutdown](Coordinator::shutdown) asks a job to stop, and sets the grace
/// period. A [release request](Held::asked_to_release) stops only work that waits for it. A job
/// inside a leader loop or a partition checks the outer hold too.
///
/// After the start of a shutdown, an error is no [failure](crate::observability::WorkFailure), and
/// a job that returns `Ok` is recorded with a warning.
///
/// # Records
///
/// Each completed occurrence has a record of its own: about 100 bytes and the result.
/// [`Once::history`] lists the records, and [`Once::delete`] deletes a record.
///
/// By default, **a job's last completed record never expires**, and each earlier record expires 7
/// days after the next completion. If a runner dies or shuts down directly after its completion,
/// its record stays until it is deleted.
///
/// Set a [retention](Once::retention) for backfills and for occurrences that run side by side,
/// because the last completed occurrence is then not the current occurrence.
///
/// A record with a retention expires after this time, even as the last. A caller with a later
/// wall clock ignores the record, and runs the occurrence again. So the retention must be **longer
/// than the largest clock difference between nodes plus the largest scheduling delay**.
///
/// # How expired records are removed
///
/// The number of requests per run does not grow with the records. On ZooKeeper, each completion
/// also reads the names of about 1/256 of the records.
///
/// There is no background task. Each completion examines 8 records of any job in the namespace, and
/// removes the expired records among them. So about an eighth of the records is expired, and the
/// records stay while no job completes.
///
/// A single node with a wrong clock does not remove the records of the rest. The record of another
/// [host](crate::config::HolderInfo::host) is removed only if a second host has completed a job
/// around or after the expiry. A clock that is more than an hour ahead of the previous completion
/// counts only after 10 completions. The register `<namespace>/!times` keeps the times for both
/// checks. Containers with different host names count as different hosts, even with the same clock.
#[derive(Clone)]
pub struct Once {
    /// The job, for errors and requests.
    key: KeyHandle,
    /// The queue of the run lock. The record has the same name.
    runs: KeyHandle,
    /// `None` for a non-recurring job.
    occurrence: Option<Arc<str>>,
    retention: Option<Duration>,
}

impl Coordinator {
    /// Returns a handle to the run-once job `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn once(&self, name: impl AsRef<str>) -> Once {
        let name = name.as_ref();
        Once {
            key: KeyHandle::new(self.clone(), KeyKind::Once, name),
            runs: KeyHandle::new(self.clone(), KeyKind::OnceRun, &join_names(name, "")),
            occurrence: None,
            retention: None,
        }
    }
}

impl Once {
    /// The maximum size of a result, in bytes.
    pub const MAX_RESULT_BYTES: usize = 4096;

    /// The default retention of a record, counted from the job's next completion: 7 days.
    pub const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

    /// Returns a handle to an occurrence of the job, such as a date.
    ///
    /// The job's name and the occurrence may have 254 bytes together. Each `/` and `%` in the job's
    /// name counts as three bytes. The same limit applies to a job without occurrences.
    #[must_use]
    pub fn occurrence(&self, occurrence: impl AsRef<str>) -> Self {
        let coordinator = self.key.coordinator().clone();
        let occurrence = occurrence.as_ref();
        Self {
            runs: KeyHandle::new(coordinator, KeyKind::OnceRun, &join_names(self.name(), occurrence)),
            occurrence: Some(occurrence.into()),
            ..self.clone()
        }
    }

    /// Sets how long the records of this handle's runs count, from their completion.
    /// Existing records keep their own expiry.
    ///
    /// See the [minimum safe retention](Once#records). The record of a non-recurring job is kept
    /// forever, as with [`Duration::MAX`].
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = Some(time);
        self
    }

    /// Returns the name as given, without the occurrence.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Runs `work` unless the job is completed, and returns the completion from any node.
    ///
    /// If another runner is active, the call waits, and takes over if the runner fails.
    ///
    /// `work` receives the [`Held`] of the job's lock. If the lock is lost, `work` is dropped at
    /// its current await point. If `work` fails, the call records nothing and returns the error,
    /// and the next waiter runs. A panic likewise reaches the caller. On success, all callers get
    /// the result, of at most [`Once::MAX_RESULT_BYTES`]. The runner's call then removes [expired
    /// records](Once#records), for at most a request timeout.
    ///
    /// The [result](JobResult) is `()`, text or bytes. A closure that ends with `Ok(…)` must name
    /// its error type, like any async block: `Ok::<_, std::io::Error>(())`.
    ///
    /// # Errors
    /// The inner error comes from `work`. After these outer errors, `work` did not run:
    ///
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::Closed`] if the coordinator is shut down.
    /// - [`ErrorKind::Corrupt`] if the record of this occurrence is damaged.
    /// - [`ErrorKind::Unavailable`], or a refusal by the service.
    ///
    /// After these errors, `work` may have run, and the next caller repeats the work:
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
        R: JobResult,
    {
        const OPERATION: &str = "run";
        if let Some(done) = self.read_completion(OPERATION).await? {
            return Ok(Ok(done));
        }

        let guard = match self.acquire_run_lock(OPERATION, AcquireTimeout::Immediate).await.optional()? {
            Some(guard) => guard,
            None => tokio::select! {
                biased;
                done = self.wait_until_done(OPERATION, AcquireTimeout::Never) => return done.map(Ok),
                guard = self.acquire_run_lock(OPERATION, AcquireTimeout::Never) => guard?,
            },
        };
        self.run_and_release(OPERATION, guard, Box::new(work)).await
    }

    /// Runs like [`Once::run`], but does not wait for another runner.
    ///
    /// To skip a job that is already running, use `.optional()?.transpose()?`. Without the
    /// `transpose`, **`.optional()?;` silently discards the job's error**, because the compiler
    /// does not warn about an unused `Option`.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// use leasehold::OptionalExt;
    ///
    /// # async fn work(_held: leasehold::Held) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(job: leasehold::Once) -> Result<(), Box<dyn std::error::Error>> {
    /// match job.try_run(work).await.optional()?.transpose()? {
    ///     Some(_completion) => println!("the job is complete"),
    ///     None => println!("the job is running elsewhere"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// If you don't use `optional`, the compiler does warn when you forget the inner `Result`:
    ///
    /// ```compile_fail
    /// # #![deny(unused_must_use)]
    /// # async fn example(job: leasehold_core::Once) -> Result<(), leasehold_core::Error> {
    /// job.try_run(async |_held| Err::<(), _>("disk full")).await?; // lacks a second `?`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Once::run`], and [`ErrorKind::Busy`] if another runner is active.
    ///
    /// # Cancel safety
    /// Same as [`Once::run`].
    pub async fn try_run<F, W, R, E>(&self, work: F) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: JobResult,
    {
        const OPERATION: &str = "try_run";
        if let Some(done) = self.read_completion(OPERATION).await? {
            return Ok(Ok(done));
        }

        let guard = self.acquire_run_lock(OPERATION, AcquireTimeout::Immediate).await.optional()?;
        if let Some(guard) = guard {
            return self.run_and_release(OPERATION, guard, Box::new(work)).await;
        }

        // The runner may have completed without having released yet.
        let Some(done) = self.read_completion(OPERATION).await? else {
            let detail = format!("{} is already running", self.subject());
            return Err(self.key.error(ErrorKind::Busy, OPERATION, &detail));
        };
        Ok(Ok(done))
    }

    /// Reads the completion. Returns `None` if the job is not completed, or the record has expired.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn completion(&self) -> Result<Option<Completion>, Error> {
        self.read_completion("completion").await
    }

    /// Waits until the job is completed, without running the work.
    ///
    /// The wait survives disconnections, service restarts and session loss. If the occurrence is
    /// completed and removed during a disconnection, the wait lasts until the next completion. See
    /// the [minimum safe retention](Once#records).
    ///
    /// # Errors
    /// Same as [`Register::changed`](crate::Register::changed).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self) -> Result<Completion, Error> {
        self.wait_until_done("wait", AcquireTimeout::Never).await
    }

    /// Waits like [`Once::wait`], for at most `timeout`. A zero timeout checks once.
    ///
    /// # Errors
    /// - [`ErrorKind::TimedOut`] if the job is not completed in time.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - The errors of [`Once::wait`].
    ///
    /// # Cancel safety
    /// Same as [`Once::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<Completion, Error> {
        self.wait_until_done("wait_for", timeout.into()).await
    }

    async fn acquire_run_lock(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<HeldGuard, Error> {
        let options = AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout);
        self.runs.acquire(options).await.map_err(|error| self.key.add_context(error))
    }

    async fn read_completion(&self, operation: &'static str) -> Result<Option<Completion>, Error> {
        let (_version, record) = self.read_record(operation).await?;
        match record {
            Some(record) if !self.is_expired(&record) => Ok(Some(record.into())),
            _ => Ok(None),
        }
    }

    /// Returns the register's version, and the record even if expired.
    async fn read_record(&self, operation: &'static str) -> Result<(u64, Option<Record>), Error> {
        let path = self.record_path(operation)?;
        let Some(stored) = self.key.read_register(operation, &path).await? else { return Ok((0, None)) };

        let record = self.decode(operation, &stored.value)?;
        Ok((stored.version, Some(record)))
    }

    fn is_expired(&self, record: &Record) -> bool {
        record.is_expired(self.key.coordinator().engine().options.clock.wall_time())
    }

    async fn wait_until_done(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Completion, Error> {
        let path = self.record_path(operation)?;
        let clock = self.key.coordinator().engine().options.clock.clone();

        let mut first_read = None;
        let check = move |stored: Option<&VersionedValue>| {
            // A record written during the wait counts, however short its retention.
            let first = first_read.get_or_insert_with(|| stored.cloned());
            let is_old = first.as_ref() == stored;

            let value = &stored?.value;
            let is_expired = Record::decode(value).is_some_and(|record| record.is_expired(clock.wall_time()));
            if is_old && is_expired { None } else { Some(value.clone()) }
        };

        let value = self.key.wait_for_register_within(operation, &path, timeout, check).await?;
        let Some(value) = value else {
            let detail = format!("{} is not complete yet", self.subject());
            return Err(self.key.error(ErrorKind::TimedOut, operation, &detail));
        };
        self.decode(operation, &value).map(Completion::from)
    }

    fn decode(&self, operation: &'static str, value: &Bytes) -> Result<Record, Error> {
        Record::decode(value).ok_or_else(|| {
            let detail = format!(
                "the record of {} is damaged; delete it (`leasehold forget`) to run the job again",
                self.subject()
            );
            self.key.error(ErrorKind::Corrupt, operation, &detail)
        })
    }

    /// Names the occurrence in an error message.
    fn subject(&self) -> String {
        match &self.occurrence {
            Some(occurrence) => format!("occurrence {occurrence:?}"),
            None => "the job".to_owned(),
        }
    }

    /// Validates the name, the occurrence and their combination, and returns the record's path.
    fn record_path(&self, operation: &'static str) -> Result<KeyPath, Error> {
        self.key.path(operation)?;

        let namespace = self.key.coordinator().namespace();
        let path_of = |name: &str, what: &str| {
            KeyPath::new(namespace, KeyKind::Once, name).map_err(|error| {
                let detail = format!("{what}: {error}");
                self.key.error(ErrorKind::InvalidName, operation, &detail)
            })
        };

        if let Some(occurrence) = &self.occurrence {
            path_of(occurrence, "its occurrence")?;
        }
        path_of(self.runs.name(), "together with its occurrence, and with slashes as %2F")
    }
}

// Declared here, so that rustdoc lists its methods after `run`.
mod history;

impl fmt::Debug for Once {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once")
            .field("name", &self.key)
            .field("occurrence", &self.occurrence)
            .finish_non_exhaustive()
    }
}
