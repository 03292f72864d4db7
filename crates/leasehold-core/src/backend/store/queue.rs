//! A queue in a store.
//!
//! # Implementation
//!
//! 1. Changes, and reads that include values, go to the store. `view` and `wait` use a replica.
//! 2. Each reply raises the revision that later replica reads wait for. For the replica of the
//!    session's own entries, only changes to those entries raise it, because that replica doesn't
//!    receive any others.
//! 3. An entry that is missing from the store is only removed from the whole-queue replica. The
//!    other replica has to learn the new predecessor in the same step as the removal.
//! 4. A forged notification can corrupt a replica permanently, and the engine doesn't verify locks
//!    that are only held briefly. Where notifications are untrusted, an entry that joins a
//!    non-empty queue therefore requires a recent snapshot.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::replicas::QueueTask;
use super::session::SharedState;
use super::{EnqueueReply, EntryRevision, ReplicaScope, Store, UpdateReply};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{
    EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, NewEntry, Queue, QueueScope, UpdateEntry,
    UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget, WithdrawOutcome,
};

pub(super) struct StoreQueue<S: Store> {
    pub(super) session: Arc<SharedState<S>>,
    pub(super) path: KeyPath,
}

impl<S: Store> StoreQueue<S> {
    fn mark_changed(&self, EntryRevision { revision, is_own }: EntryRevision) {
        self.require_revision(ReplicaScope::Whole, revision);
        if is_own {
            self.require_revision(ReplicaScope::Own, revision);
        }
    }

    fn require_revision(&self, scope: ReplicaScope, revision: u64) {
        if let Some(task) = self.session.replicas.find_queue(&self.path, scope) {
            task.replica().require_revision(revision);
            task.poll_soon();
        }
    }

    fn limit_age_of_replicas(&self) {
        let Some(max_age) = self.session.max_replica_age else { return };
        for scope in [ReplicaScope::Whole, ReplicaScope::Own] {
            if let Some(task) = self.session.replicas.find_queue(&self.path, scope) {
                task.replica().limit_age(max_age);
            }
        }
    }

    fn mark_read(&self, entry: &Entry) {
        if let Some(task) = self.session.replicas.find_queue(&self.path, ReplicaScope::Whole) {
            task.replica().require_revision(entry.version);
        }
    }

    fn mark_missing(&self, attempt: AttemptId) {
        if let Some(task) = self.session.replicas.find_queue(&self.path, ReplicaScope::Whole) {
            task.replica().remove_entry(attempt);
        }
    }

    fn replica(&self, scope: QueueScope) -> QueueTask<S> {
        let scope = match scope {
            QueueScope::Whole | QueueScope::CaughtUp | QueueScope::Observed => ReplicaScope::Whole,
            QueueScope::Own(_) => ReplicaScope::Own,
        };
        self.session.replicas.queue(&self.path, scope)
    }
}

#[async_trait]
impl<S: Store> Queue for StoreQueue<S> {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        const WHAT: &str = "creating an entry";
        self.session.check_change(WHAT, &entry.value)?;

        let reply = self.session.store.enqueue(&self.path, &entry).await;
        match self.session.detect_session_loss(reply)? {
            EnqueueReply::Placed { order, version, len, contenders } => {
                self.mark_changed(EntryRevision { revision: version, is_own: true });
                if let Some(len) = len
                    && let Some(task) = self.session.replicas.find_queue(&self.path, ReplicaScope::Whole)
                {
                    task.require_len(order, len);
                }

                let may_have_others = contenders.as_ref().is_none_or(|all| all.len() > 1);
                if may_have_others {
                    self.limit_age_of_replicas();
                }

                Ok(EnqueueOutcome::Placed { order, contenders })
            }
            EnqueueReply::Busy => Ok(EnqueueOutcome::Busy),
            EnqueueReply::Withdrawn => {
                let message = format!("{WHAT}: attempt {} was withdrawn", entry.attempt);
                Err(BackendError::new(BackendErrorKind::Withdrawn, message))
            }
        }
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        let task = self.replica(scope);
        let limit = self.session.request_timeout;

        let Ok(visited) = timeout(limit, task.handle().visit_contenders(visit)).await else {
            let server = &self.session.server;
            let message = format!("reading a queue: {server} did not return the queue within {limit:?}");
            return Err(BackendError::new(BackendErrorKind::Unavailable, message));
        };
        visited
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        self.replica(scope).changed(target).await?;
        Ok(WaitOutcome::ReadAgain)
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        let reply = self.session.store.withdraw(&self.path, attempt, enqueue_status).await;
        match self.session.detect_session_loss(reply)? {
            Some(removal) => {
                self.mark_changed(removal);
                Ok(WithdrawOutcome::Removed)
            }
            None => {
                self.mark_missing(attempt);
                Ok(WithdrawOutcome::NotFound)
            }
        }
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        const WHAT: &str = "updating an entry";
        self.session.check_change(WHAT, &change.value)?;

        let reply = self.session.store.update_entry(&self.path, &change).await;
        match self.session.detect_session_loss(reply)? {
            UpdateReply::Done(update) => {
                self.mark_changed(update);
                Ok(UpdateEntryOutcome::Done { version: update.revision })
            }
            UpdateReply::VersionDiffers => Ok(UpdateEntryOutcome::VersionDiffers),
            UpdateReply::NoEntry => {
                self.mark_missing(change.attempt);
                Err(BackendError::new(BackendErrorKind::NoEntry, format!("{WHAT}: the entry does not exist")))
            }
        }
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        let reply = self.session.store.entry(&self.path, attempt).await;
        let entry = self.session.detect_session_loss(reply)?;

        match &entry {
            Some(entry) => self.mark_read(entry),
            None => self.mark_missing(attempt),
        }
        Ok(entry)
    }

    fn notified_entry(&self, _attempt: AttemptId) -> Option<Entry> {
        None
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        let reply = self.session.store.entries(&self.path).await;
        let entries = self.session.detect_session_loss(reply)?;

        if let Some(newest) = entries.iter().max_by_key(|entry| entry.version) {
            self.mark_read(newest);
        }
        Ok(entries)
    }

    async fn reload(&self) {
        self.session.store.reload().await;

        let scopes = [ReplicaScope::Whole, ReplicaScope::Own];
        let tasks = scopes.map(|scope| self.session.replicas.find_queue(&self.path, scope));
        join_all(tasks.iter().flatten().map(|task| task.reload())).await;
    }

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.session.store.pending_expiry(&self.path, mode)
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        let confirmation = self.session.store.confirm_grant(&self.path, attempt)?;
        Some(Box::pin(async { self.session.detect_session_loss(confirmation.await) }))
    }
}
