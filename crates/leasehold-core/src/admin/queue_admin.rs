//! Listing, release requests and forced releases for a single queue.
//!
//! # Implementation
//!
//! 1. **Tasks.** Listing a queue is a single request that is cancelled along with its caller. A
//!    release request or forced release runs as a task on the driver. That task outlives its caller
//!    and is awaited on shutdown. Requests are sequential for each entry and concurrent across
//!    entries. They are all idempotent, so a lost reply or session only costs a retry.
//! 2. **Affected entries.** The task reads the holders once, at the start, and then uses only their
//!    attempt ids. The next holder has a different attempt id, so no request can affect its entry.
//! 3. **Flags** (requested, forced) are merged into the entry's value by compare-and-swap, retrying
//!    on conflict. The mode is written back unchanged. The holder merges its changes in the same
//!    way (see [`crate::engine::hold_task`]), so neither side overwrites the other. If the holder
//!    keeps changing its entry, every attempt to write the flag may conflict. The task gives up
//!    once the request timeout has elapsed and it has tried at least [`MIN_FLAG_ATTEMPTS`] times.
//!
//! A forced release takes up to three steps, and finishes as soon as the service reports that the
//! entry has been deleted:
//!
//! 1. Set the requested flag and wait for the grace period, during which the holder can finish and
//!    release the lock.
//! 2. Set the forced flag and wait for [`LOSS_NOTICE_PERIOD`]. The holder's task sees the flag
//!    through the watch on its entry, notifies its guard and withdraws.
//! 3. Withdraw the entry. In this case the holder's task did not run, and will notify its guard
//!    when it resumes.
//!
//! The task waits even if a flag may not have been written. Foreign layouts have nowhere to store
//! flags, so only step 3 applies to them.
//!
//! The withdrawal treats the attempt's enqueue as confirmed. If an enqueue is still in flight, the
//! owner's own withdrawal handles it. A dead owner's entries expire with its session.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::check_requester;
use super::contender_info::{ContenderInfo, EntryId};
use super::contender_state::{ContenderState, contender_states};
use crate::client::key_handle::KeyHandle;
use crate::client::requests::{RequestError, request_idempotent};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{
    EnqueueStatus, Entry, Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, WatchTarget, WithdrawOutcome,
};
use crate::contract::recipe::Recipe;
use crate::engine::Engine;
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::queue_entry::transient_backoff;
use crate::error::{Error, ErrorKind};
use crate::util::environment::deadline_after;

const ASK: &str = "ask_to_release";
const FORCE: &str = "force_release";

/// How long a holder has to notice that it lost the lock and withdraw. Some holders only check once
/// a second.
const LOSS_NOTICE_PERIOD: Duration = Duration::from_secs(3);

/// The outcome of a forced release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Released {
    /// The lock had no holder.
    WasFree,
    /// No force was needed: every holder released or lost the lock within the grace period.
    ByHolder,
    /// The lock was taken from at least one holder, which may still have been working.
    ByForce,
}

/// A flag written into another contender's entry.
#[derive(Clone)]
enum ReleaseFlag {
    Requested(Arc<str>),
    Forced(Arc<str>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlagOutcome {
    Written,
    /// The entry no longer exists.
    NotFound,
    /// The value has a foreign format, without a field for the flag.
    Foreign,
}

/// The outcome of waiting for a flagged entry to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseWait {
    /// The entry was deleted before the flag was written.
    NotFound,
    /// The holder withdrew the entry after the flag was written.
    Withdrawn,
    /// No deletion was observed.
    TimedOut,
    /// The owner does not read flags.
    ForeignOwner,
}

impl ReleaseFlag {
    /// Adds the flag to `value`. Returns `false` if the flag was already set.
    fn add_to(&self, value: &mut EntryValue) -> bool {
        let (field, requester) = match self {
            ReleaseFlag::Requested(requester) => (&mut value.release_requested_by, requester),
            ReleaseFlag::Forced(requester) => (&mut value.force_released_by, requester),
        };
        if field.is_some() {
            return false;
        }

        *field = Some(requester.to_string());
        true
    }
}

#[derive(Clone)]
struct QueueAdmin {
    engine: Arc<Engine>,
    path: KeyPath,
}

/// The holders of a queue at the time it was listed.
struct Holders {
    attempts: Vec<AttemptId>,
    /// While a handle exists, the backend can remember where it found the entries. Without it, each
    /// request for another session's entry might list the whole queue again.
    _queue: Arc<dyn Queue>,
}

fn with_states(recipe: Recipe, entries: Vec<Entry>) -> impl Iterator<Item = (Entry, ContenderState)> {
    let states = contender_states(recipe, &entries);
    entries.into_iter().zip(states)
}

impl KeyHandle {
    /// Lists the contenders in queue order.
    pub(crate) async fn contenders(&self, recipe: Recipe) -> Result<Vec<ContenderInfo>, Error> {
        let path = self.path("contenders")?;
        let entries = self.entries("contenders", path.clone()).await?;
        Ok(self.describe_entries(recipe, &path, entries))
    }

    pub(super) async fn pending_expiry(&self) -> Result<Option<Duration>, Error> {
        const OPERATION: &str = "pending_expiry";
        let path = self.path(OPERATION)?;

        let read = self.read_with_retry(OPERATION, move |live| {
            ready(Ok(live.session.queue(&path).pending_expiry(Mode::Exclusive)))
        });
        read.await
    }

    /// Describes all entries of the queue at `path`.
    pub(super) fn describe_entries(
        &self,
        recipe: Recipe,
        path: &KeyPath,
        entries: Vec<Entry>,
    ) -> Vec<ContenderInfo> {
        let value_format = ValueFormat::of(path);
        let engine = self.coordinator().engine();
        let epoch = engine.epoch;
        let now = engine.options.clock.wall_time();

        let states = contender_states(recipe, &entries);
        let infos = entries.into_iter().zip(states);
        infos.map(|(entry, state)| ContenderInfo::new(value_format, entry, state, epoch, now)).collect()
    }

    /// Asks the holders to release the lock, and returns how many there are.
    pub(crate) async fn ask_holders_to_release(
        &self,
        recipe: Recipe,
        requester: &str,
    ) -> Result<usize, Error> {
        let (admin, requester) = self.queue_admin(ASK, requester)?;
        let outcomes = self
            .run_to_completion(ASK, async move {
                let holders = admin.holders(recipe).await?;
                let asking = holders
                    .attempts
                    .into_iter()
                    .map(|holder| admin.set_flag(holder, ReleaseFlag::Requested(requester.clone())));
                try_join_all(asking).await
            })
            .await?;

        self.count_asked(&outcomes)
    }

    /// Asks the owner of `entry` to release. Returns `true` if the entry exists.
    pub(crate) async fn ask_entry_to_release(&self, entry: EntryId, requester: &str) -> Result<bool, Error> {
        let (admin, requester) = self.queue_admin(ASK, requester)?;
        let flag = async move {
            // Reading just the entry could miss it on a server that is behind.
            let entries = admin.entries().await?;
            if entries.iter().all(|listed| listed.attempt != entry.attempt()) {
                return Ok(FlagOutcome::NotFound);
            }
            admin.set_flag(entry.attempt(), ReleaseFlag::Requested(requester)).await
        };
        let outcome = self.run_to_completion(ASK, flag).await?;
        Ok(self.count_asked(&[outcome])? > 0)
    }

    pub(crate) async fn force_release_holders(
        &self,
        recipe: Recipe,
        requester: &str,
        grace: Duration,
    ) -> Result<Released, Error> {
        let (admin, requester) = self.queue_admin(FORCE, requester)?;
        // Keep the coordinator alive: the task may outlive all its handles.
        let coordinator = self.coordinator().clone();

        self.run_to_completion(FORCE, async move {
            let _coordinator = coordinator;
            let holders = admin.holders(recipe).await?;
            let breaking =
                holders.attempts.into_iter().map(|holder| admin.force_release(holder, &requester, grace));
            let outcomes = try_join_all(breaking).await?;

            if outcomes.is_empty() {
                Ok(Released::WasFree)
            } else if outcomes.contains(&Released::ByForce) {
                Ok(Released::ByForce)
            } else {
                Ok(Released::ByHolder)
            }
        })
        .await
    }

    pub(crate) async fn force_release_entry(
        &self,
        recipe: Recipe,
        entry: EntryId,
        requester: &str,
        grace: Duration,
    ) -> Result<Released, Error> {
        let (admin, requester) = self.queue_admin(FORCE, requester)?;
        let coordinator = self.coordinator().clone();

        self.run_to_completion(FORCE, async move {
            let _coordinator = coordinator;
            match admin.state_of(recipe, entry.attempt()).await? {
                None => Ok(Released::WasFree),
                Some(ContenderState::Holding) => {
                    admin.force_release(entry.attempt(), &requester, grace).await
                }
                Some(ContenderState::Waiting) => admin.withdraw(entry.attempt()).await,
            }
        })
        .await
    }

    fn queue_admin(&self, operation: &'static str, requester: &str) -> Result<(QueueAdmin, Arc<str>), Error> {
        let path = self.path(operation)?;
        check_requester(self, operation, requester)?;

        Ok((QueueAdmin { engine: self.coordinator().engine().clone(), path }, requester.into()))
    }

    fn count_asked(&self, outcomes: &[FlagOutcome]) -> Result<usize, Error> {
        if outcomes.contains(&FlagOutcome::Foreign) {
            if self.path(ASK)?.foreign_layout().is_some() {
                let detail = "an entry in another client's layout cannot store a release request";
                return Err(self.error(ErrorKind::Unsupported, ASK, detail));
            }
            let detail = "the entry's value is not in leasehold's format, so its owner cannot be asked";
            return Err(self.error(ErrorKind::Corrupt, ASK, detail));
        }

        Ok(outcomes.iter().filter(|outcome| **outcome == FlagOutcome::Written).count())
    }
}

impl QueueAdmin {
    /// Sends an idempotent request to the queue, with retries.
    async fn request_with_retry<T, F>(&self, ask: impl Fn(Arc<dyn Queue>) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, BackendError>>,
    {
        request_idempotent(&self.engine, |live| ask(live.session.queue(&self.path))).await
    }

    async fn entries(&self) -> Result<Vec<Entry>, RequestError> {
        let entries = self.request_with_retry(|queue| async move { queue.entries().await }).await;
        entries.map_err(RequestError::for_read_only)
    }

    async fn holders(&self, recipe: Recipe) -> Result<Holders, RequestError> {
        let holders = self.request_with_retry(|queue| async move {
            let entries = with_states(recipe, queue.entries().await?);
            let holds = entries.filter(|(_, state)| *state == ContenderState::Holding);
            Ok(Holders { attempts: holds.map(|(entry, _)| entry.attempt).collect(), _queue: queue })
        });
        holders.await.map_err(RequestError::for_read_only)
    }

    async fn state_of(
        &self,
        recipe: Recipe,
        attempt: AttemptId,
    ) -> Result<Option<ContenderState>, RequestError> {
        let mut entries = with_states(recipe, self.entries().await?);
        Ok(entries.find(|(entry, _)| entry.attempt == attempt).map(|(_, state)| state))
    }

    async fn set_flag(&self, attempt: AttemptId, flag: ReleaseFlag) -> Result<FlagOutcome, RequestError> {
        let deadline = deadline_after(Instant::now(), self.engine.request_timeout);
        let value_format = ValueFormat::of(&self.path);
        let unanswered = AtomicBool::new(false);

        self.request_with_retry(|queue| {
            let flag = flag.clone();
            let unanswered = &unanswered;
            async move {
                let outcome = write_flag(&*queue, value_format, attempt, &flag, deadline).await;
                match &outcome {
                    // Assume the unconfirmed write was applied and made the holder release.
                    Ok(FlagOutcome::NotFound) if unanswered.load(Ordering::Relaxed) => {
                        return Ok(FlagOutcome::Written);
                    }
                    Err(error) if error.kind() == BackendErrorKind::Indeterminate => {
                        unanswered.store(true, Ordering::Relaxed);
                    }
                    _ => {}
                }
                outcome
            }
        })
        .await
    }

    async fn force_release(
        &self,
        attempt: AttemptId,
        requester: &Arc<str>,
        grace: Duration,
    ) -> Result<Released, RequestError> {
        if !grace.is_zero() {
            let requested = ReleaseFlag::Requested(requester.clone());
            match self.set_flag_and_wait(attempt, requested, grace).await? {
                ReleaseWait::NotFound | ReleaseWait::Withdrawn => return Ok(Released::ByHolder),
                ReleaseWait::TimedOut | ReleaseWait::ForeignOwner => {}
            }
        }

        let forced = ReleaseFlag::Forced(requester.clone());
        match self.set_flag_and_wait(attempt, forced, LOSS_NOTICE_PERIOD).await? {
            ReleaseWait::NotFound => Ok(Released::ByHolder),
            ReleaseWait::Withdrawn => Ok(Released::ByForce),
            ReleaseWait::TimedOut => {
                // This counts as forced even if the holder withdraws first, since it may have seen
                // the flag.
                self.withdraw(attempt).await?;
                Ok(Released::ByForce)
            }
            ReleaseWait::ForeignOwner => self.withdraw(attempt).await,
        }
    }

    /// Writes the flag and waits up to `time` for the entry to be deleted.
    async fn set_flag_and_wait(
        &self,
        attempt: AttemptId,
        flag: ReleaseFlag,
        time: Duration,
    ) -> Result<ReleaseWait, RequestError> {
        match self.set_flag(attempt, flag).await {
            Ok(FlagOutcome::NotFound) => return Ok(ReleaseWait::NotFound),
            Ok(FlagOutcome::Foreign) => return Ok(ReleaseWait::ForeignOwner),
            Ok(FlagOutcome::Written) => {}
            Err(error) if error.affects_only_flag() => {}
            Err(error) => return Err(error),
        }

        match timeout(time, self.wait_until_deleted(attempt)).await {
            Ok(true) => Ok(ReleaseWait::Withdrawn),
            Ok(false) | Err(_) => Ok(ReleaseWait::TimedOut),
        }
    }

    /// Waits until the entry is deleted. Returns `false` if the coordinator shuts down first.
    async fn wait_until_deleted(&self, attempt: AttemptId) -> bool {
        let mut backoff = transient_backoff(&self.engine.random_source);
        while let Ok(live) = self.engine.live_session().await {
            let queue = live.session.queue(&self.path);
            let watching = async {
                let Some(entry) = queue.entry(attempt).await? else { return Ok(true) };
                let target = WatchTarget::Entry { attempt, mode: entry.mode, version: None };
                queue.wait(QueueScope::Whole, target).await?;
                Ok::<_, BackendError>(false)
            };

            let is_deleted = tokio::select! {
                is_deleted = watching => is_deleted,
                _ = live.liveness().wait_loss_noticed() => continue,
                () = self.engine.abandon.cancelled() => return false,
            };
            match is_deleted {
                Ok(true) => return true,
                Ok(false) => backoff = transient_backoff(&self.engine.random_source),
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }

        // The withdrawal that follows will report the error.
        false
    }

    async fn withdraw(&self, attempt: AttemptId) -> Result<Released, RequestError> {
        let unanswered = AtomicBool::new(false);

        self.request_with_retry(|queue| {
            let unanswered = &unanswered;
            async move {
                match queue.withdraw(attempt, EnqueueStatus::Confirmed).await {
                    Ok(WithdrawOutcome::Removed) => Ok(Released::ByForce),
                    // Assume the unconfirmed removal was applied.
                    Ok(WithdrawOutcome::NotFound) if unanswered.load(Ordering::Relaxed) => {
                        Ok(Released::ByForce)
                    }
                    Ok(WithdrawOutcome::NotFound) => Ok(Released::ByHolder),
                    Err(error) => {
                        let is_reply_lost = error.kind() == BackendErrorKind::Indeterminate;
                        unanswered.fetch_or(is_reply_lost, Ordering::Relaxed);
                        Err(error)
                    }
                }
            }
        })
        .await
    }
}

/// The minimum number of attempts to write a flag, so that a slow service is not mistaken for a
/// holder that keeps changing its entry.
const MIN_FLAG_ATTEMPTS: u32 = 16;

/// Merges the flag into the entry's value.
async fn write_flag(
    queue: &dyn Queue,
    value_format: ValueFormat,
    attempt: AttemptId,
    flag: &ReleaseFlag,
    deadline: Option<Instant>,
) -> Result<FlagOutcome, BackendError> {
    let mut tries = 0;
    loop {
        tries += 1;
        let Some(entry) = queue.entry(attempt).await? else { return Ok(FlagOutcome::NotFound) };
        let Some(mut value) = value_format.decode(&entry.value) else { return Ok(FlagOutcome::Foreign) };

        let is_new = flag.add_to(&mut value);
        if !is_new {
            return Ok(FlagOutcome::Written);
        }

        let update = UpdateEntry {
            attempt,
            mode: entry.mode,
            value: value_format.encode(&value),
            if_version: Some(entry.version),
        };
        match queue.update_entry(update).await {
            Ok(UpdateEntryOutcome::Done { .. }) => return Ok(FlagOutcome::Written),
            Ok(UpdateEntryOutcome::VersionDiffers) => {
                let may_retry =
                    tries < MIN_FLAG_ATTEMPTS || deadline.is_none_or(|deadline| Instant::now() < deadline);
                if !may_retry {
                    let message = "the holder keeps changing its entry";
                    return Err(BackendError::new(BackendErrorKind::Unavailable, message));
                }
            }
            Err(error) if error.kind() == BackendErrorKind::NoEntry => return Ok(FlagOutcome::NotFound),
            Err(error) => return Err(error),
        }
    }
}

impl RequestError {
    /// Returns `true` if the error only means that the flag didn't fit or couldn't be written in
    /// time.
    fn affects_only_flag(&self) -> bool {
        match self {
            RequestError::Backend(error) => {
                error.kind() == BackendErrorKind::TooLarge || error.is_transient()
            }
            RequestError::TimedOut => true,
            RequestError::Closed | RequestError::DriverGone => false,
        }
    }
}
