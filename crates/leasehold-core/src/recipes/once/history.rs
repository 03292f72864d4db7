//! The listing and the deletion of a job's records.
//!
//! # Implementation
//!
//! 1. The history reads the run locks before the records. So an occurrence that completes meanwhile
//!    appears in either listing, and its record takes precedence.
//! 2. `delete` reads the record, checks the run lock, and deletes by version. The record's runner
//!    has then no entry any more, and cannot write the record again. A new record has another
//!    version, so the deletion is safe to repeat. So has a record with a new expiry, which a second
//!    read recognises by its attempt.
//! 3. `delete` does not take the run lock, because callers would then see a runner.
//! 4. Dropping a future leaves at most a deletion in flight.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Once;
use super::record::{Completion, Record};
use crate::admin::ContenderInfo;
use crate::client::requests::request_idempotent;
use crate::contract::contenders::Mode;
use crate::contract::key_path::{KeyKind, KeyPath, join_names};
use crate::contract::recipe::Recipe;
use crate::contract::session::DeleteOutcome;
use crate::error::{Error, ErrorKind};

const HISTORY: &str = "history";

/// The number of concurrent requests of a history.
const CONCURRENT_READS: usize = 32;

/// An occurrence in the [history](Once::history) of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Occurrence {
    /// The name given to [`Once::occurrence`], or `None` for a job without occurrences.
    pub name: Option<String>,
    /// Running, completed or damaged.
    pub state: OccurrenceState,
}

/// The state of an [`Occurrence`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OccurrenceState {
    /// The completion is recorded.
    Completed(Completion),
    /// This contender holds the run lock. A dead runner is listed until its session expires.
    Running(ContenderInfo),
    /// The record cannot be decoded. The occurrence neither runs nor expires until
    /// [`Once::delete`] deletes the record.
    Damaged,
}

impl OccurrenceState {
    fn sort_key(&self) -> (u8, Option<SystemTime>) {
        match self {
            Self::Completed(completion) => (0, Some(completion.completed_at())),
            Self::Damaged => (1, None),
            Self::Running(runner) => (2, runner.details.as_ref().map(|details| details.since)),
        }
    }
}

impl Once {
    /// Lists the job's completed occurrences by time, then the damaged and the running occurrences.
    /// A handle with an [occurrence](Once::occurrence) lists only this occurrence.
    ///
    /// A failed or interrupted run leaves no record, so the occurrence is missing from the list.
    /// So is an occurrence with an expired record.
    ///
    /// The call costs a request per occurrence, and a request per 1,000 records of all jobs in the
    /// namespace. The list is no snapshot. On Kubernetes, the call waits up to a minute for the
    /// expiry of a runner that looks dead.
    ///
    /// # Errors
    /// Same as [`Admin::contenders`](crate::admin::Admin::contenders).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn history(&self) -> Result<Vec<Occurrence>, Error> {
        self.record_path(HISTORY)?;

        let mut states = BTreeMap::new();
        for kind in [KeyKind::OnceRun, KeyKind::Once] {
            let jobs = self.listed_occurrences(kind).await?;
            let reads = stream::iter(jobs).map(move |job| async move {
                let state = match kind {
                    KeyKind::OnceRun => job.running_state().await?,
                    _ => job.recorded_state().await?,
                };
                Ok::<_, Error>(state.map(|state| (job.occurrence, state)))
            });

            let found: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).try_collect().await?;
            states.extend(found.into_iter().flatten());
        }

        let mut history: Vec<_> = states
            .into_iter()
            .map(|(name, state)| Occurrence { name: name.as_deref().map(str::to_owned), state })
            .collect();
        history.sort_by_key(|occurrence| occurrence.state.sort_key());
        Ok(history)
    }

    /// Deletes the record, so the next caller runs the work again. Returns `false` if there was no
    /// record. A damaged or expired record is deleted too.
    ///
    /// A handle without an occurrence deletes only the record of the job without occurrences.
    /// Repeat an earlier occurrence with a [retention](Once::retention), so that the record of the
    /// current occurrence stays.
    ///
    /// # Errors
    /// - [`ErrorKind::InUse`] if the occurrence is running.
    /// - [`ErrorKind::Indeterminate`] if the deletion got no reply. The call is safe to repeat.
    /// - The errors of [`Admin::contenders`](crate::admin::Admin::contenders).
    ///
    /// # Cancel safety
    /// Once polled, the record may be deleted even if the future is dropped.
    pub async fn delete(&self) -> Result<bool, Error> {
        const OPERATION: &str = "delete";
        let path = self.record_path(OPERATION)?;
        self.runs.wait_for_withdrawals(&self.runs.path(OPERATION)?).await;

        let stored = self.key.read_register_confirmed(OPERATION, &path).await?;
        let record = stored.as_ref().and_then(|stored| Record::decode(&stored.value));
        let valid_record = record.filter(|record| !self.is_expired(record));

        // Beside a valid record, further holders are about to find the record, and do not run.
        let runner = self.runner(OPERATION).await?;
        let is_running = match (runner, valid_record) {
            (Some(runner), Some(record)) => record.attempt == runner.entry.attempt(),
            (Some(_), None) => true,
            (None, _) => false,
        };
        if is_running {
            let detail =
                format!("{} is running; wait for it to finish, or request its release", self.subject());
            return Err(self.key.error(ErrorKind::InUse, OPERATION, &detail));
        }

        let Some(stored) = stored else { return Ok(false) };
        if self.occurrence.is_some() {
            self.delete_pointer(OPERATION).await?;
        }

        let engine = self.key.coordinator().engine().clone();
        let attempt_of = |value: &_| Record::decode(value).map(|record| record.attempt);
        let version = stored.version;
        let attempt = attempt_of(&stored.value);
        let deletion = async move {
            let path = &path;
            request_idempotent(&engine, |live| async move {
                let outcome = live.session.delete(path, version).await?;
                if outcome != DeleteOutcome::VersionDiffers {
                    return Ok(());
                }

                // The same record may have got a new expiry.
                let Some(current) = live.session.read(path).await? else { return Ok(()) };
                if attempt_of(&current.value) == attempt {
                    live.session.delete(path, current.version).await?;
                }
                Ok(())
            })
            .await
        };

        self.key.run_to_completion(OPERATION, deletion).await?;
        Ok(true)
    }

    /// Returns a handle for each occurrence that may have a run lock or a record.
    async fn listed_occurrences(&self, kind: KeyKind) -> Result<Vec<Once>, Error> {
        if self.occurrence.is_some() {
            return Ok(vec![self.clone()]);
        }

        let prefix = join_names(self.name(), "");
        let paths = match kind {
            KeyKind::OnceRun => self.key.list_queues(HISTORY, kind, &prefix).await?,
            _ => self.key.list_registers(HISTORY, kind, &prefix).await?,
        };

        let handle = |path: &KeyPath| match path.name().strip_prefix(&prefix)? {
            "" => Some(self.clone()),
            occurrence => Some(self.occurrence(occurrence)),
        };
        Ok(paths.iter().filter_map(handle).collect())
    }

    /// Waits for a [pending expiry](crate::backend::Queue::pending_expiry), so that short-lived
    /// monitors do not see a dead runner for ever. Returns `true` after a wait.
    async fn outwait_dead_runner(&self, operation: &'static str) -> Result<bool, Error> {
        const MAX_WAIT: Duration = Duration::from_secs(60);
        let path = self.runs.path(operation)?;
        let pending = self.key.read_with_retry(operation, move |live| {
            std::future::ready(Ok(live.session.queue(&path).pending_expiry(Mode::Exclusive)))
        });
        let Some(time) = pending.await? else { return Ok(false) };
        if time > MAX_WAIT {
            return Ok(false);
        }

        self.key.sleep(time).await;
        Ok(true)
    }

    async fn runner(&self, operation: &'static str) -> Result<Option<ContenderInfo>, Error> {
        let mut contenders = self.runs.contenders(Recipe::Once).await;
        if contenders.as_ref().is_ok_and(|all| !all.is_empty()) {
            let has_waited = self.outwait_dead_runner(operation).await?;
            if has_waited {
                contenders = self.runs.contenders(Recipe::Once).await;
            }
        }

        let contenders = contenders.map_err(|error| self.key.add_context(error.with_operation(operation)))?;
        Ok(contenders.into_iter().next())
    }

    async fn running_state(&self) -> Result<Option<OccurrenceState>, Error> {
        Ok(self.runner(HISTORY).await?.map(OccurrenceState::Running))
    }

    async fn recorded_state(&self) -> Result<Option<OccurrenceState>, Error> {
        match self.read_completion(HISTORY).await {
            Ok(completion) => Ok(completion.map(OccurrenceState::Completed)),
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(Some(OccurrenceState::Damaged)),
            Err(error) => Err(error),
        }
    }
}
