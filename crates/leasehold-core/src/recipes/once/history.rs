//! Listing and deleting a job's records.
//!
//! # Implementation
//!
//! 1. `history` reads the run locks before the records. An occurrence that completes in the
//!    meantime therefore appears in at least one of the two listings, and its record takes
//!    precedence.
//! 2. `delete` reads the record, checks the run lock and deletes by version. By that point, the
//!    runner that wrote the record no longer has an entry and cannot write it again. A new record
//!    would have a different version, which makes the deletion safe to retry.
//! 3. `delete` does not take the run lock, because other callers would mistake it for a runner.
//! 4. Dropping a future leaves nothing behind, except perhaps a deletion in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::Once;
use super::record::{Completion, Record};
use crate::admin::ContenderInfo;
use crate::client::requests::request_idempotent;
use crate::contract::contenders::Mode;
use crate::contract::key_path::{KeyKind, KeyPath, join_names};
use crate::contract::recipe::Recipe;
use crate::error::{Error, ErrorKind};

const HISTORY: &str = "history";

/// How many runners that appear to be dead `history` waits for at the same time.
const CONCURRENT_CHECKS: usize = 32;

/// The states of a job's occurrences, by name.
type States = BTreeMap<Option<Arc<str>>, OccurrenceState>;

/// An occurrence in the [history](Once::history) of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Occurrence {
    /// The name given to [`Once::occurrence`], or `None` for a job without occurrences.
    pub name: Option<String>,
    /// Whether the occurrence is running, has completed or has a damaged record.
    pub state: OccurrenceState,
}

/// The state of an [`Occurrence`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OccurrenceState {
    /// The occurrence has been recorded as complete.
    Completed(Completion),
    /// The given contender holds the job's lock. If that process dies, the occurrence is listed as
    /// running until the process's session expires.
    Running(ContenderInfo),
    /// The record cannot be decoded. The occurrence won't run or expire until you remove the record
    /// with [`Once::delete`].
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
    /// Lists the job's occurrences.
    ///
    /// Completed occurrences come first, in order of completion, followed by damaged ones and then
    /// running ones. If this handle refers to a specific [occurrence](Once::occurrence), only that
    /// one is listed.
    ///
    /// Failed and interrupted runs leave no record, so they don't appear in the list. Neither do
    /// occurrences whose records have expired.
    ///
    /// The job's records are read in batches, after listing the names of all jobs' records in the
    /// namespace. The result is not an atomic snapshot.
    ///
    /// On Kubernetes, if a runner appears to be dead, the call waits up to a minute for that
    /// runner's session to expire. A dead runner whose TTL is longer than a minute stays listed
    /// until the next run.
    ///
    /// # Errors
    /// Same as [`Admin::contenders`](crate::admin::Admin::contenders).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn history(&self) -> Result<Vec<Occurrence>, Error> {
        self.record_path(HISTORY)?;

        let mut states = self.running_states().await?;
        states.extend(self.recorded_states().await?);

        let mut history: Vec<_> = states
            .into_iter()
            .map(|(name, state)| Occurrence { name: name.as_deref().map(str::to_owned), state })
            .collect();
        history.sort_by_key(|occurrence| occurrence.state.sort_key());
        Ok(history)
    }

    /// Deletes the completion record so that the next caller runs the job again.
    ///
    /// Returns `false` if there was no record. Damaged and expired records are deleted too.
    ///
    /// If this handle doesn't refer to a specific occurrence, only the job's own record is deleted,
    /// and the records of its occurrences are kept.
    ///
    /// # Errors
    /// - [`ErrorKind::InUse`] if the occurrence is running.
    /// - [`ErrorKind::Indeterminate`] if the service didn't reply to the delete request. It is safe
    ///   to retry.
    /// - Any error from [`Admin::contenders`](crate::admin::Admin::contenders).
    ///
    /// # Cancel safety
    /// If you drop the future after polling it, the record may still be deleted.
    pub async fn delete(&self) -> Result<bool, Error> {
        const OPERATION: &str = "delete";
        let path = self.record_path(OPERATION)?;
        self.runs.wait_for_withdrawals(&self.runs.path(OPERATION)?).await;

        let stored = self.key.read_register(OPERATION, &path).await?;
        let record = stored.as_ref().and_then(|stored| Record::decode(&stored.value));
        let valid_record = record.filter(|record| !self.is_expired(record));

        // If there is a valid record, any other holder is about to find it and won't run.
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
        let engine = self.key.coordinator().engine().clone();
        let version = stored.version;
        let deletion = async move {
            let path = &path;
            request_idempotent(&engine, |live| async move { live.session.delete(path, version).await }).await
        };

        self.key.run_to_completion(OPERATION, deletion).await?;
        Ok(true)
    }

    /// Returns the paths of the run locks or records that may exist.
    async fn listed_paths(&self, kind: KeyKind) -> Result<Vec<KeyPath>, Error> {
        let prefix = join_names(self.name(), "");
        match (kind, &self.occurrence) {
            (KeyKind::OnceRun, Some(_)) => Ok(vec![self.runs.path(HISTORY)?]),
            (KeyKind::OnceRun, None) => self.key.list_queues(HISTORY, kind, &prefix).await,
            (_, Some(_)) => Ok(vec![self.record_path(HISTORY)?]),
            (_, None) => self.key.list_registers(HISTORY, kind, &prefix).await,
        }
    }

    /// Returns the handle for the occurrence whose run lock or record is called `name`.
    fn handle_for(&self, name: &str) -> Once {
        match name.strip_prefix(&join_names(self.name(), "")) {
            None | Some("") => self.clone(),
            Some(occurrence) => self.occurrence(occurrence),
        }
    }

    /// Waits for a [pending expiry](crate::backend::Queue::pending_expiry), so that short-lived
    /// monitors do not see a dead runner forever. Returns `true` if it waited.
    async fn wait_for_runner_expiry(&self, operation: &'static str) -> Result<bool, Error> {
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
        let contenders = self.runs.contenders(Recipe::Once).await;
        self.live_runner(operation, contenders).await
    }

    /// Returns the first of `contenders`, or reads the lock again if that runner may be dead.
    async fn live_runner(
        &self,
        operation: &'static str,
        mut contenders: Result<Vec<ContenderInfo>, Error>,
    ) -> Result<Option<ContenderInfo>, Error> {
        if contenders.as_ref().is_ok_and(|all| !all.is_empty()) {
            let has_waited = self.wait_for_runner_expiry(operation).await?;
            if has_waited {
                contenders = self.runs.contenders(Recipe::Once).await;
            }
        }

        let contenders = contenders.map_err(|error| self.key.add_context(error.with_operation(operation)))?;
        Ok(contenders.into_iter().next())
    }

    async fn running_states(&self) -> Result<States, Error> {
        let paths = self.listed_paths(KeyKind::OnceRun).await?;
        let queues = self.key.read_contenders(HISTORY, Recipe::Once, &paths).await?;

        let checks = stream::iter(queues).map(|queue| async move {
            let job = self.handle_for(&queue.name);
            let runner = job.live_runner(HISTORY, queue.contenders).await?;
            Ok::<_, Error>(runner.map(|runner| (job.occurrence, OccurrenceState::Running(runner))))
        });
        let found: Vec<_> = checks.buffer_unordered(CONCURRENT_CHECKS).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn recorded_states(&self) -> Result<States, Error> {
        let paths = self.listed_paths(KeyKind::Once).await?;
        let records = self.key.read_registers(HISTORY, &paths).await?;

        let mut states = States::new();
        for (path, stored) in paths.iter().zip(records) {
            let record = match stored {
                Ok(None) => continue,
                Ok(Some(stored)) => Record::decode(&stored.value),
                Err(error) if error.kind() == ErrorKind::Corrupt => None,
                Err(error) => return Err(error),
            };
            let state = match record {
                Some(record) if self.is_expired(&record) => continue,
                Some(record) => OccurrenceState::Completed(record.into()),
                None => OccurrenceState::Damaged,
            };
            states.insert(self.handle_for(&path.name()).occurrence, state);
        }
        Ok(states)
    }
}
