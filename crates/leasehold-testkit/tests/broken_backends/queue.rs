//! The bugs in a queue.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contender, Contenders, EnqueueOutcome, EnqueueStatus, Entry,
    GrantConfirmation, Mode, NewEntry, Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, VisitContenders,
    WaitOutcome, WatchTarget, WithdrawOutcome, async_trait,
};

use crate::{Bug, BugInjector, Result, as_unavailable, round_trip};

pub(crate) struct BrokenQueue {
    inner: Arc<dyn Queue>,
    injector: BugInjector,
    first_view: Mutex<Option<Contenders>>,
    first_reads: Mutex<HashMap<AttemptId, Option<Entry>>>,
    /// Tombstones that only the client knows about.
    local_tombstones: Mutex<HashSet<AttemptId>>,
}

impl BrokenQueue {
    pub(crate) fn new(inner: Arc<dyn Queue>, injector: BugInjector) -> Self {
        Self {
            inner,
            injector,
            first_view: Mutex::default(),
            first_reads: Mutex::default(),
            local_tombstones: Mutex::default(),
        }
    }

    async fn hide_for_a_round_trip(&self, attempt: AttemptId) {
        self.injector.uncommitted.lock().insert(attempt);
        round_trip().await;
        self.injector.uncommitted.lock().remove(&attempt);
    }

    /// Draws the order at once, but commits every other entry late.
    async fn enqueue_out_of_order(&self, entry: NewEntry) -> Result<EnqueueOutcome> {
        let attempt = entry.attempt;
        let EnqueueOutcome::Placed { order, .. } = self.inner.enqueue(entry).await? else {
            return Ok(EnqueueOutcome::Busy);
        };

        if order % 2 == 0 {
            self.hide_for_a_round_trip(attempt).await;
        }
        Ok(EnqueueOutcome::Placed { order, contenders: None })
    }
}

#[async_trait]
impl Queue for BrokenQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome> {
        match self.injector.bug {
            Bug::EntriesCommitOutOfOrder => self.enqueue_out_of_order(entry).await,
            Bug::OrdersRestartInAnEmptyQueue => {
                self.inner.enqueue(entry).await?;
                let order = self.inner.entries().await?.len() as u64;
                Ok(EnqueueOutcome::Placed { order, contenders: None })
            }
            Bug::RepeatedEnqueueMovesTheEntry => {
                self.inner.withdraw(entry.attempt, EnqueueStatus::Confirmed).await?;
                self.inner.enqueue(entry).await
            }
            Bug::OnlyIfFreeChecksThenEnqueues if entry.only_if_free => {
                let mut is_free = false;
                self.inner.view(QueueScope::Whole, &mut |queue| is_free = queue.admits(entry.mode)).await?;
                if !is_free {
                    return Ok(EnqueueOutcome::Busy);
                }

                round_trip().await;
                self.inner.enqueue(NewEntry { only_if_free: false, ..entry }).await
            }
            Bug::TombstoneIsCheckedTooEarly => {
                if self.local_tombstones.lock().contains(&entry.attempt) {
                    return Err(BackendError::new(BackendErrorKind::Withdrawn, "found a tombstone"));
                }

                round_trip().await;
                self.inner.enqueue(entry).await
            }
            Bug::DroppedEnqueueIsSentLater => {
                let queue = self.inner.clone();
                let request = tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    queue.enqueue(entry).await
                });
                request.await.unwrap()
            }
            Bug::LostEnqueueIsReportedAsUnavailable => {
                self.inner.enqueue(entry).await.map_err(as_unavailable)
            }
            _ => self.inner.enqueue(entry).await,
        }
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<()> {
        let mut view = Contenders::default();
        self.inner.view(scope, &mut |queue| view = queue.clone()).await?;
        for attempt in self.injector.uncommitted.lock().iter() {
            view.remove(*attempt);
        }

        match (self.injector.bug, scope) {
            (Bug::ViewIsCached, _) => view = self.first_view.lock().get_or_insert(view).clone(),
            (Bug::ViewMissesOwnRemoval, QueueScope::Own(attempt)) if view.get(attempt).is_none() => {
                view.insert(Contender { attempt, position: u64::MAX, mode: Mode::Exclusive });
            }
            _ => {}
        }

        visit(&view);
        Ok(())
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome> {
        match (self.injector.bug, scope) {
            (Bug::WaitReportsFirstWithoutProof, QueueScope::Own(_)) => {
                self.inner.wait(scope, target).await?;
                Ok(WaitOutcome::First)
            }
            (Bug::WaitMissesEarlierChanges, _) => {
                let mut revision = 0;
                self.inner.view(scope, &mut |queue| revision = queue.revision()).await?;
                self.inner.wait(scope, WatchTarget::Queue { revision }).await
            }
            _ => self.inner.wait(scope, target).await,
        }
    }

    async fn withdraw(&self, attempt: AttemptId, status: EnqueueStatus) -> Result<WithdrawOutcome> {
        match self.injector.bug {
            Bug::WithdrawalRemovesTheHead => {
                let head = self.inner.entries().await?.first().map_or(attempt, |head| head.attempt);
                self.inner.withdraw(head, status).await
            }
            Bug::WithdrawalLeavesNoTombstone
            | Bug::TombstoneIsCheckedTooEarly
            | Bug::DroppedEnqueueIsSentLater => {
                self.local_tombstones.lock().insert(attempt);
                self.inner.withdraw(attempt, EnqueueStatus::Confirmed).await
            }
            _ => self.inner.withdraw(attempt, status).await,
        }
    }

    async fn update_entry(&self, mut change: UpdateEntry) -> Result<UpdateEntryOutcome> {
        let UpdateEntry { attempt, mode, .. } = change;

        match self.injector.bug {
            Bug::DowngradeChecksThenWrites if mode == Mode::Exclusive => {}
            Bug::UpdateChecksThenWrites | Bug::DowngradeChecksThenWrites => {
                let version = self.inner.entry(attempt).await?.map(|entry| entry.version);
                if version == change.if_version {
                    round_trip().await;
                    change.if_version = None;
                }
            }
            Bug::LostUpdateIsReportedAsUnavailable => {
                return self.inner.update_entry(change).await.map_err(as_unavailable);
            }
            Bug::UpdateDeletesThenInserts => self.hide_for_a_round_trip(attempt).await,
            Bug::UpdateRecreatesTheEntry => {
                if let Some(Entry { value, .. }) = self.inner.entry(attempt).await? {
                    round_trip().await;
                    self.inner.enqueue(NewEntry { attempt, mode, value, only_if_free: false }).await?;
                }
            }
            _ => {}
        }

        self.inner.update_entry(change).await
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>> {
        let entry = self.inner.entry(attempt).await?;

        match self.injector.bug {
            Bug::EntryIsCached => Ok(self.first_reads.lock().entry(attempt).or_insert(entry).clone()),
            _ => Ok(entry),
        }
    }

    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry> {
        self.inner.notified_entry(attempt)
    }

    async fn entries(&self) -> Result<Vec<Entry>> {
        let mut entries = self.inner.entries().await?;

        let uncommitted = self.injector.uncommitted.lock();
        entries.retain(|entry| !uncommitted.contains(&entry.attempt));
        Ok(entries)
    }

    async fn reload(&self) {
        self.inner.reload().await;
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        match self.injector.bug {
            Bug::ConfirmationOmitsEntriesAhead => Some(Box::pin(async move {
                let entry = self.inner.entry(attempt).await?.unwrap();
                Ok(Contenders::single(attempt, entry.order, entry.mode))
            })),
            _ => self.inner.confirm_grant(attempt),
        }
    }

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.inner.pending_expiry(mode)
    }
}
