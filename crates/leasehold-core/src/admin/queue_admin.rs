//! Looking into one queue, asking its holders, breaking their hold.
//!
//! # Implementation
//!
//! Looking is one request that ends with its caller. Asking and breaking are one task each on the driver, which a shutdown waits
//! for and which goes on when the caller is gone; it makes its requests one after the other for each entry, and for several entries side by
//! side. All of them may be repeated, so a lost answer or session costs another request and nothing else.
//!
//! *Whose entries.* The holders are those of one look at the queue, at the beginning; after that only their attempt
//! ids count. An attempt has one entry in its life, so whatever happens between the look and a request, a
//! request never meets the entry of whoever holds next.
//!
//! *A mark* (asked, broken) is merged into the entry's value by compare-and-set: read, add, publish if the version is still that one, again if it
//! is not. The mode is published as it was read, so it never changes. The holder merges likewise (see [`crate::engine::hold_task`]): neither overwrites what
//! the other wrote. A holder that publishes without a pause can keep a mark out for as long; the task gives up
//! after the request time-out, and [`MIN_FLAG_ATTEMPTS`] tries.
//!
//! *Breaking* an entry that holds takes up to three steps. Each ends it as soon as the entry is gone, which the service reports.
//!
//! 1. Mark the entry as asked for, and wait for the grace. The holder ends its work and releases.
//! 2. Mark it as broken, and wait for [`LOSS_NOTICE_PERIOD`]. The holder's task sees the mark by the watch of its own entry, tells its guard, and withdraws.
//! 3. Withdraw the entry. The holder's task did not run; it tells its guard when it runs again.
//!
//! A mark that may not have been written changes none of these times. Only in the layouts of other clients, which have no room for marks, the
//! third step is the first. The withdrawal counts every request of the attempt as answered: should an enqueue of the owner's still be on its way,
//! it is the owner's withdrawal that keeps it out, and a dead owner's entries go with its session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::check_requester;
use super::contender_info::{ContenderInfo, EntryId};
use super::contender_state::{ContenderState, contender_states};
use crate::client::coordinator::Resource;
use crate::client::requests::{RequestError, request_idempotent};
use crate::contract::backend::{
    EnqueueStatus, Entry, Queue, UpdateEntry, UpdateEntryOutcome, WatchTarget, WithdrawOutcome,
};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::recipe::Recipe;
use crate::engine::Engine;
use crate::engine::queue_entry::{EntryValue, ValueFormat, transient_backoff};
use crate::error::{Error, ErrorKind};

const ASK: &str = "ask_to_release";
const FORCE: &str = "force_release";

/// How long a holder has to hear of its loss and to withdraw its entry itself. Some holders look once a second.
const LOSS_NOTICE_PERIOD: Duration = Duration::from_secs(3);

/// How a lock was released by force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Released {
    /// The lock had no holder.
    WasFree,
    /// This call took nothing: within the grace, every holder released the lock or lost it otherwise.
    ByHolder,
    /// The lock was taken from at least one holder, which may have been at work.
    ByForce,
}

/// What is written into another's entry.
#[derive(Clone)]
enum ReleaseFlag {
    Requested(Arc<str>),
    Forced(Arc<str>),
}

/// What came of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlagOutcome {
    Written,
    /// The entry is gone.
    NotFound,
    /// The value is not of our making, or has no room for it.
    Foreign,
}

/// What a wait for the end of a marked entry came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitOutcome {
    /// The entry was gone before the mark.
    NotFound,
    /// The holder withdrew the entry after the mark.
    Withdrawn,
    /// The entry is still there, as far as is known.
    TimedOut,
    /// The owner reads no marks.
    ForeignOwner,
}

impl ReleaseFlag {
    /// Adds it to the value; whether that changes anything.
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

/// The queue that is worked on.
#[derive(Clone)]
struct QueueAdmin {
    engine: Arc<Engine>,
    path: KeyPath,
}

impl Resource {
    /// Who is in the queue, in its order.
    pub(crate) async fn contenders(&self, recipe: Recipe) -> Result<Vec<ContenderInfo>, Error> {
        let path = self.path("contenders")?;
        let value_format = ValueFormat::of(&path);
        let entries = self
            .read_with_retry("contenders", move |live| {
                let queue = live.session.queue(&path);
                async move { queue.entries().await }
            })
            .await?;
        let engine = self.coordinator().engine();
        let (epoch, now) = (engine.epoch, engine.options.clock.wall_time());
        let states = contender_states(recipe, &entries);
        let infos = entries.into_iter().zip(states);
        Ok(infos.map(|(entry, state)| ContenderInfo::new(value_format, entry, state, epoch, now)).collect())
    }

    /// Asks whoever holds to give up; how many were asked.
    pub(crate) async fn ask_holders_to_release(
        &self,
        recipe: Recipe,
        requester: &str,
    ) -> Result<usize, Error> {
        let (admin, requester) = self.queue_admin(ASK, requester)?;
        let outcome = self
            .run_to_completion(ASK, async move {
                let holders = admin.holders(recipe).await?;
                let asking = holders
                    .into_iter()
                    .map(|holder| admin.set_flag(holder, ReleaseFlag::Requested(requester.clone())));
                try_join_all(asking).await
            })
            .await?;
        self.count_asked(&outcome)
    }

    /// Asks the owner of one entry to give up; whether there is one.
    pub(crate) async fn ask_entry_to_release(&self, entry: EntryId, requester: &str) -> Result<bool, Error> {
        let (admin, requester) = self.queue_admin(ASK, requester)?;
        let flag = async move { admin.set_flag(entry.0, ReleaseFlag::Requested(requester)).await };
        let outcome = self.run_to_completion(ASK, flag).await?;
        Ok(self.count_asked(&[outcome])? > 0)
    }

    /// Takes the hold from whoever has it.
    pub(crate) async fn force_release_holders(
        &self,
        recipe: Recipe,
        requester: &str,
        grace: Duration,
    ) -> Result<Released, Error> {
        let (admin, requester) = self.queue_admin(FORCE, requester)?;
        // It may take longer than the other handles of the coordinator last.
        let coordinator = self.coordinator().clone();
        self.run_to_completion(FORCE, async move {
            let _coordinator = coordinator;
            let holders = admin.holders(recipe).await?;
            let breaking = holders.into_iter().map(|holder| admin.force_release(holder, &requester, grace));
            let outcomes = try_join_all(breaking).await?;
            Ok(match outcomes.is_empty() {
                true => Released::WasFree,
                false if outcomes.contains(&Released::ByForce) => Released::ByForce,
                false => Released::ByHolder,
            })
        })
        .await
    }

    /// Takes away one entry.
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
            match admin.state_of(recipe, entry.0).await? {
                None => Ok(Released::WasFree),
                Some(ContenderState::Holding) => admin.force_release(entry.0, &requester, grace).await,
                Some(ContenderState::Waiting) => admin.withdraw(entry.0).await,
            }
        })
        .await
    }

    fn queue_admin(&self, operation: &'static str, requester: &str) -> Result<(QueueAdmin, Arc<str>), Error> {
        let path = self.path(operation)?;
        check_requester(self, operation, requester)?;
        Ok((QueueAdmin { engine: self.coordinator().engine().clone(), path }, requester.into()))
    }

    fn count_asked(&self, outcome: &[FlagOutcome]) -> Result<usize, Error> {
        if outcome.contains(&FlagOutcome::Foreign) {
            if self.path(ASK)?.foreign_layout().is_some() {
                let detail = "an entry in another client's layout has no room for it, so nobody would hear";
                return Err(self.error(ErrorKind::Unsupported, ASK, detail));
            }
            let detail = "the entry's value is not of our making, so nobody would hear";
            return Err(self.error(ErrorKind::Corrupt, ASK, detail));
        }
        Ok(outcome.iter().filter(|outcome| **outcome == FlagOutcome::Written).count())
    }
}

impl QueueAdmin {
    /// Asks something of the queue that may be asked repeatedly.
    async fn request_with_retry<T, F>(&self, ask: impl Fn(Arc<dyn Queue>) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, BackendError>>,
    {
        request_idempotent(&self.engine, |live| ask(live.session.queue(&self.path))).await
    }

    async fn entries_with_state(
        &self,
        recipe: Recipe,
    ) -> Result<impl Iterator<Item = (Entry, ContenderState)> + use<>, RequestError> {
        let entries = self.request_with_retry(|queue| async move { queue.entries().await }).await;
        let entries = entries.map_err(RequestError::for_read_only)?;
        let states = contender_states(recipe, &entries);
        Ok(entries.into_iter().zip(states))
    }

    async fn holders(&self, recipe: Recipe) -> Result<Vec<AttemptId>, RequestError> {
        let entries = self.entries_with_state(recipe).await?;
        let holds = entries.filter(|(_, state)| *state == ContenderState::Holding);
        Ok(holds.map(|(entry, _)| entry.attempt).collect())
    }

    async fn state_of(
        &self,
        recipe: Recipe,
        attempt: AttemptId,
    ) -> Result<Option<ContenderState>, RequestError> {
        let mut entries = self.entries_with_state(recipe).await?;
        Ok(entries.find(|(entry, _)| entry.attempt == attempt).map(|(_, state)| state))
    }

    async fn set_flag(&self, attempt: AttemptId, flag: ReleaseFlag) -> Result<FlagOutcome, RequestError> {
        let deadline = Instant::now().checked_add(self.engine.request_timeout);
        let value_format = ValueFormat::of(&self.path);
        let unanswered = AtomicBool::new(false);
        self.request_with_retry(|queue| {
            let (flag, unanswered) = (flag.clone(), &unanswered);
            async move {
                let outcome = write_flag(&*queue, value_format, attempt, &flag, deadline).await;
                match &outcome {
                    // The holder has left because of the mark, as far as anybody can tell.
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
        let ask = ReleaseFlag::Requested(requester.clone());
        if !grace.is_zero()
            && let WaitOutcome::NotFound | WaitOutcome::Withdrawn =
                self.set_flag_and_wait(attempt, ask, grace).await?
        {
            return Ok(Released::ByHolder);
        }
        match self
            .set_flag_and_wait(attempt, ReleaseFlag::Forced(requester.clone()), LOSS_NOTICE_PERIOD)
            .await?
        {
            WaitOutcome::NotFound => Ok(Released::ByHolder),
            WaitOutcome::Withdrawn => Ok(Released::ByForce),
            WaitOutcome::TimedOut => {
                // Whoever withdraws it in the end: the holder may have been told.
                self.withdraw(attempt).await?;
                Ok(Released::ByForce)
            }
            WaitOutcome::ForeignOwner => self.withdraw(attempt).await,
        }
    }

    /// Writes the mark, and waits at most `time` for the entry to go.
    async fn set_flag_and_wait(
        &self,
        attempt: AttemptId,
        flag: ReleaseFlag,
        time: Duration,
    ) -> Result<WaitOutcome, RequestError> {
        match self.set_flag(attempt, flag).await {
            Ok(FlagOutcome::NotFound) => return Ok(WaitOutcome::NotFound),
            Ok(FlagOutcome::Foreign) => return Ok(WaitOutcome::ForeignOwner),
            Ok(FlagOutcome::Written) => {}
            Err(error) if error.affects_only_flag() => {}
            Err(error) => return Err(error),
        }
        match timeout(time, self.wait_until_deleted(attempt)).await {
            Ok(true) => Ok(WaitOutcome::Withdrawn),
            Ok(false) | Err(_) => Ok(WaitOutcome::TimedOut),
        }
    }

    /// Resolves when the entry is gone, or with `false` when the coordinator is shut down, and nothing is seen any more.
    async fn wait_until_deleted(&self, attempt: AttemptId) -> bool {
        let mut backoff = transient_backoff(&self.engine.random_source);
        while let Ok(live) = self.engine.live_session().await {
            let queue = live.session.queue(&self.path);
            let changed = async {
                let Some(entry) = queue.entry(attempt).await? else { return Ok(true) };
                queue.changed(WatchTarget::Entry { attempt, mode: entry.mode, version: None }).await?;
                Ok::<_, BackendError>(false)
            };
            let looked = tokio::select! {
                looked = changed => looked,
                _ = live.liveness().wait_loss_noticed() => continue,
                () = self.engine.abandon.cancelled() => return false,
            };
            match looked {
                Ok(true) => return true,
                Ok(false) => backoff = transient_backoff(&self.engine.random_source),
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
        // The withdrawal tells why.
        false
    }

    async fn withdraw(&self, attempt: AttemptId) -> Result<Released, RequestError> {
        let unanswered = AtomicBool::new(false);
        self.request_with_retry(|queue| {
            let unanswered = &unanswered;
            async move {
                match queue.withdraw(attempt, EnqueueStatus::Confirmed).await {
                    Ok(WithdrawOutcome::Removed) => Ok(Released::ByForce),
                    // The removal that went unanswered was applied, as far as anybody can tell.
                    Ok(WithdrawOutcome::NotFound) if unanswered.load(Ordering::Relaxed) => {
                        Ok(Released::ByForce)
                    }
                    Ok(WithdrawOutcome::NotFound) => Ok(Released::ByHolder),
                    Err(error) => {
                        let lost = error.kind() == BackendErrorKind::Indeterminate;
                        unanswered.fetch_or(lost, Ordering::Relaxed);
                        Err(error)
                    }
                }
            }
        })
        .await
    }
}

/// How often at least a mark is tried before somebody else is said to change the entry all the while: what is slow is not that.
const MIN_FLAG_ATTEMPTS: u32 = 16;

/// Merges the mark into the entry's value.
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
        if !flag.add_to(&mut value) {
            return Ok(FlagOutcome::Written);
        }
        let (mode, if_version) = (entry.mode, Some(entry.version));
        match queue
            .update_entry(UpdateEntry { attempt, mode, value: value_format.encode(&value), if_version })
            .await
        {
            Ok(UpdateEntryOutcome::Done { .. }) => return Ok(FlagOutcome::Written),
            Ok(UpdateEntryOutcome::VersionDiffers)
                if tries < MIN_FLAG_ATTEMPTS || deadline.is_none_or(|deadline| Instant::now() < deadline) => {
            }
            Ok(UpdateEntryOutcome::VersionDiffers) => {
                let message = "the holder changes its entry without a pause";
                return Err(BackendError::new(BackendErrorKind::Unavailable, message));
            }
            Err(error) if error.kind() == BackendErrorKind::NoEntry => return Ok(FlagOutcome::NotFound),
            Err(error) => return Err(error),
        }
    }
}

impl RequestError {
    /// Whether what failed is the mark alone: there was no room or no time for it.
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
