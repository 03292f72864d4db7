//! Once: things that are done by one of many nodes, and are then done for all.
//!
//! # Implementation
//!
//! **Who runs** is decided by a queue of its own for each thing and each occurrence, by the rule of the mutex. **What was done** is in a
//! register, one for all occurrences of a name ([`crate::recipes::once::completions`]).
//!
//! ```text
//! look at the register ─ done ───────────────────────────────────────────────────────→ its result
//!   └─ not done → first in line? ─ yes → look again ─ not done → work → record → leave → its result
//!                   └─ no → wait for the place in line, or for the register to say done ─→ its result
//! ```
//!
//! *Recorded at most once.* The record is a write on condition of the place in line (`if_held`) and of the version that was read, decided by the service in
//! one transaction. A runner that was paused until its place was lost has its record refused; two occurrences that are recorded at the same time
//! are written one after the other, each on top of the other. What is done is not thrown away for a service that does not answer: the record is tried
//! for as long as the place lasts, and repeating it is harmless, since what was recorded meanwhile is found and left as it is. Whose it
//! is says the attempt that is recorded with it, and nothing else: the next runner may have come to the same result in the same moment.
//!
//! *Run at least once.* If the runner dies, its place goes with its session, and the next in line looks, finds nothing, and runs. What the dead
//! one had done by then has happened.
//!
//! *Not run after it was recorded.* A runner records before it leaves the line. Whoever comes first after it has seen it leave, on a session that
//! sees the service's history in order, so its look at the register, made after the grant, sees the record. Were the session lost in between,
//! the look might be older; but then the place is lost too, and the work is not begun.
//!
//! *Who wakes whom.* The record wakes all who wait for it, by one event of the service for each process; they leave the line, each on its own. A runner
//! that dies or whose work fails wakes the next in line, as in the mutex.
//!
//! **At each await.** Everything runs in the caller's future. Dropped, it drops the work, and leaves the line in the background. A record
//! that was sent is decided by the service.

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

/// Something that one of many nodes does, and that is then done for all: once and for all, or once for each occurrence.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), Box<dyn std::error::Error>> {
/// let billing = coordinator.once("billing").occurrence("2026-11-23");
/// let bills = billing.run(|_held| async {
///     // … write the bills …
///     Ok::<_, std::io::Error>("42 bills")
/// }).await??;
/// assert_eq!(bills.result(), "42 bills"); // on every node, whichever of them wrote the bills
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// *Completion is recorded at most once, and execution is at least once.* If a runner dies, or is taken for dead, the next one runs the work
/// from its beginning, although the first may have done part of it, or all of it but for the record. No service can promise more for effects
/// outside of it: make the work one that bears repetition, or hand the [fencing token](Held::fencing_token) to what it works on. What *is* promised is
/// that once it is recorded nobody begins it again, and that nobody records it who is not the runner any more, however long it was paused. A service
/// that forgets what it has answered, as Redis may in a failover, forgets a completion too: see [`Register`](crate::Register).
///
/// # Occurrences
///
/// [`Once::occurrence`] makes one of many: a day of a daily job, a number of a batch. Occurrences of one name neither block each other nor share
/// results. A job that is done in no time is not run twice because a peer's clock is late: the peer finds the occurrence recorded. (A mere lock would be
/// free again by then.)
///
/// Completed occurrences are remembered for a [retention](Once::retention), in one register for each name; then they are forgotten by the next
/// who completes one, so that nothing piles up. Who comes with a forgotten occurrence runs it again. So the retention must be longer than the
/// latest that any node can come with an occurrence after it was completed, that is, **longer than the largest difference between the
/// nodes' clocks and the largest delay of the schedule together**. The newest 10 are kept in any case.
#[derive(Clone)]
pub struct Once {
    /// The register.
    resource: Resource,
    /// The line of those who want to run.
    runs: Resource,
    /// Empty for the thing itself.
    occurrence: Arc<str>,
    /// Whether that is one of many.
    recurs: bool,
    retention: Duration,
}

/// Something was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    result: Bytes,
    at: SystemTime,
    ran_here: bool,
}

impl Completion {
    /// What the work had to say.
    pub fn result(&self) -> &Bytes {
        &self.result
    }

    /// When it was done, by the wall clock of the node that did it, to the millisecond.
    pub fn completed_at(&self) -> SystemTime {
        self.at
    }

    /// Whether it was this very call that did it.
    pub fn ran_here(&self) -> bool {
        self.ran_here
    }

    fn from_run(done: &CompletedRun) -> Self {
        Self { result: done.result.clone(), at: done.completed_at, ran_here: false }
    }

    /// The same for the one that had this place in line.
    fn for_attempt(attempt: AttemptId, done: &CompletedRun) -> Self {
        Self { ran_here: done.attempt == attempt, ..Self::from_run(done) }
    }
}

impl Coordinator {
    /// What is to be done once under that name. It costs nothing; a name that cannot be used is reported when it is run.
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
    /// The largest result that is kept, in bytes.
    pub const MAX_RESULT_BYTES: usize = 4096;

    /// How long a completed occurrence is remembered unless said otherwise: 7 days.
    pub const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

    /// One occurrence of it, such as a date.
    ///
    /// The names of the occurrence and of what it occurs of may have 254 bytes together, where `/` and `%` in the latter count for three. So may the
    /// latter alone, where it has no occurrences.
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

    /// The same, remembering completed occurrences for so long, by the wall clock of whoever completes the next one: see
    /// [what it has to be longer than](Once#occurrences). What was done once and for all is remembered for ever.
    ///
    /// The register of a name holds all that is remembered, some 100 bytes and the result for each: keep less of a job that is
    /// run every minute.
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = time;
        self
    }

    /// The name, as it was given, without the occurrence.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// What became of the places in line through this handle and its clones, and how long they waited and ran. Whoever has to wait for
    /// a runner counts as contended first, and, if that one completes it, as cancelled or as acquired for a moment; whoever finds it done is
    /// not in line. An [occurrence](Once::occurrence) counts for itself.
    pub fn stats(&self) -> Stats {
        self.runs.stats()
    }

    /// Runs `work` unless it is done, and answers what came of it, here or elsewhere. Whoever comes while another one runs it waits for that one's
    /// end, and takes over if that one fails.
    ///
    /// `work` is given the [`Held`] of its place, and is dropped at the await it is at if the place is lost. If it fails, nothing is recorded,
    /// its error is answered, and the next in line runs. Its result, up to [`Once::MAX_RESULT_BYTES`], is given to everybody.
    ///
    /// # Errors
    /// The inner result is that of `work`. Of the outer one, with these `work` did not run: [`ErrorKind::InvalidName`];
    /// [`ErrorKind::Unsupported`] if the service cannot write on condition of a hold; [`ErrorKind::Closed`] if the coordinator is shut down;
    /// [`ErrorKind::Corrupt`] if the register is not of this recipe's making; [`ErrorKind::TooLarge`] if so many completed
    /// occurrences are remembered that no other fits; [`ErrorKind::Unavailable`] and the service's refusals.
    ///
    /// With these it may have run, and will be run again by the next who comes: [`ErrorKind::Lost`] if the place was lost before the completion was recorded,
    /// also because the service could not be reached, or not within the grace of a shutdown; [`ErrorKind::TooLarge`] if the result is too large;
    /// [`ErrorKind::Corrupt`] and the service's refusals again. With [`ErrorKind::Indeterminate`] it has run, and was recorded or not.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, if it runs, and gives up the place in line, as in [`Mutex::lock`](crate::Mutex::lock). A completion that was about to be
    /// recorded may be.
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

    /// As [`Once::run`], but `Ok(None)` at once if another one is about to run it.
    ///
    /// # Errors
    /// As [`Once::run`].
    ///
    /// # Cancel safety
    /// As [`Once::run`].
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
            // The other one may have been on its way out.
            None => Ok(self.read_completion(OPERATION).await?.map(Ok)),
        }
    }

    /// What came of it, if it is done.
    ///
    /// # Errors
    /// As [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn completion(&self) -> Result<Option<Completion>, Error> {
        const OPERATION: &str = "completion";
        self.check_name(OPERATION)?;
        self.read_completion(OPERATION).await
    }

    /// Waits until it is done, without doing it.
    ///
    /// It outlasts disconnections, restarts of the service and the loss of the session. An occurrence that is completed and forgotten while the service is not
    /// reached is waited for until somebody completes it again: see [what the retention has to be longer than](Once#occurrences).
    ///
    /// # Errors
    /// As [`Register::changed`](crate::Register::changed).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn wait(&self) -> Result<Completion, Error> {
        const OPERATION: &str = "wait";
        let done = self.wait_until_done(OPERATION, AcquireTimeout::Never).await?;
        done.ok_or_else(|| self.wait_aborted_error(OPERATION))
    }

    /// As [`Once::wait`], for at most `timeout`; `Ok(None)` if it was not done by then. A zero timeout is one look.
    ///
    /// # Errors
    /// As [`Once::wait`], and [`ErrorKind::Unavailable`] if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`Once::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<Option<Completion>, Error> {
        self.wait_until_done("wait_for", timeout.into()).await
    }

    /// Works, records, and leaves the line: whoever asks after that finds the place free. A release that nobody confirms in time
    /// is no error.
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

    /// Works and records.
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
            let detail = format!("a result of {} bytes; {} are kept", result.len(), Self::MAX_RESULT_BYTES);
            return Err(self.resource.error(ErrorKind::TooLarge, operation, &detail));
        }
        let (occurrence, at) = (
            self.occurrence.to_string(),
            whole_millis(self.resource.coordinator().engine().options.clock.wall_time()),
        );
        let done = CompletedRun { occurrence, completed_at: at, attempt: held.state().entry().1, result };
        self.record_completion(operation, held, &done).await.map(Ok)
    }

    /// Records that it is done, as long as the place lasts.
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
                // The shutdown was not waiting any longer, and took the place along.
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
        // The error is that of the last try; an earlier one may have been applied.
        let Some(in_doubt) = in_doubt else { return Err(error) };
        match self.find_run(operation).await {
            Ok(Some(recorded)) => Ok(Completion::for_attempt(done.attempt, &recorded)),
            // Not yet, as far as anybody can tell.
            Ok(None) | Err(_) => Err(in_doubt),
        }
    }

    /// A place in line, if there is one within the timeout.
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

    /// A name and an occurrence are names like any other, and so is what they are joined to. Where nobody can run, nobody may wait.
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

    /// Work whose completion cannot be recorded must not begin: it would be done again and again.
    fn check_capacity(&self, operation: &'static str, completions: &Completions) -> Result<(), Error> {
        // What a completion takes at most: everything is escaped.
        const RESERVED_BYTES: usize =
            3 * (Once::MAX_RESULT_BYTES + crate::contract::key_path::MAX_NAME_BYTES) + 1024;
        let (taken, limit) =
            (completions.encode().len(), self.resource.coordinator().capabilities().max_value_bytes);
        if taken.saturating_add(RESERVED_BYTES) <= limit {
            return Ok(());
        }
        let detail =
            format!("{taken} bytes of completed occurrences are remembered, and the service takes {limit}");
        Err(self.resource.error(ErrorKind::TooLarge, operation, &detail))
    }

    fn wait_aborted_error(&self, operation: &'static str) -> Error {
        self.resource.error(ErrorKind::Closed, operation, "the wait was given up")
    }
}

/// As it is recorded, so that the one who did it and the others see the same time.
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
