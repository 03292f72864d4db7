//! A queue: the keys below its path.

mod delete_entry;
mod enqueue;
pub(crate) mod entry_class;
mod entry_key;
mod entry_watch;
pub(crate) mod head_notify;
pub(crate) mod key_pool;
pub(crate) mod keys;
pub(crate) mod replica_source;
mod wait_mode;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, TxnOp, TxnOpResponse};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation,
    KeyPath, Mode, NewEntry, Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, VisitContenders,
    WaitOutcome, WatchTarget, WithdrawOutcome,
};
use tokio::time::timeout;

use self::delete_entry::{DeleteOutcome, WHAT as WITHDRAW};
pub(crate) use self::entry_key::EntryKey;
use self::head_notify::{HeadWaiters, ObservedEntry};
use self::keys::{Layout, MAX_VALUE_BYTES};
use self::replica_source::QueueReplicaTask;
use self::wait_mode::{WaitChooser, WaitMode};
use crate::connection::listing;
use crate::connection::txn_batcher::TxnOutcome;
use crate::error::{Idempotency, corrupt};
use crate::session::SessionContext;

pub(crate) struct EtcdQueue {
    pub(crate) context: Arc<SessionContext>,
    path: KeyPath,
    /// Shared by all handles of the queue, like `head_waiters`.
    pub(crate) replica_task: Arc<QueueReplicaTask>,
    pub(crate) head_waiters: Arc<HeadWaiters>,
    chooser: WaitChooser,
}

impl EtcdQueue {
    pub(crate) fn new(
        context: Arc<SessionContext>,
        path: KeyPath,
        replica_task: Arc<QueueReplicaTask>,
        head_waiters: Arc<HeadWaiters>,
    ) -> Self {
        let is_foreign = path.foreign_layout().is_some();
        let chooser = WaitChooser::new(head_waiters.load.clone(), context.replica_limit, is_foreign);
        Self { context, path, replica_task, head_waiters, chooser }
    }

    pub(crate) fn layout(&self) -> &Layout {
        self.replica_task.source().layout()
    }

    /// Returns the key for an entry of this session, and allocates a slot for `mode` if necessary.
    pub(crate) fn new_key(&self, attempt: AttemptId, mode: Mode) -> String {
        match self.layout().is_foreign() {
            true => self.layout().foreign_entry_key(self.context.lease.id, attempt),
            false => self.layout().entry_key(self.context.key_pool.allocate(attempt, mode)),
        }
    }

    /// Waits until a holder's entry differs from `target`.
    ///
    /// The watch of a single key costs three requests. So the holder uses the replica as long as
    /// other callers keep it running.
    async fn wait_on_own_key(&self, target: WatchTarget) -> Result<(), BackendError> {
        let WatchTarget::Entry { attempt, version: Some(seen), .. } = target else {
            return self.replica_task.changed(target).await;
        };
        let Some((slot, Some(order))) = self.context.key_pool.get(attempt) else {
            return self.replica_task.changed(target).await;
        };
        tokio::select! {
            biased;
            () = self.replica_task.wait_stopped() => {}
            changed = self.replica_task.replica().changed(target) => return changed,
        }
        let context = self.replica_task.source().context();
        let key = self.layout().entry_key(slot);
        entry_watch::watch(context, &key, order, false, |version| version == seen).await
    }

    /// See [`SessionContext::txn`].
    pub(crate) async fn txn(
        &self,
        what: &'static str,
        conditions: Vec<Compare>,
        then: Vec<TxnOp>,
        otherwise: Vec<TxnOp>,
    ) -> Result<TxnOutcome, BackendError> {
        self.context.txn(what, Some(self.layout().prefix()), conditions, then, otherwise).await
    }

    /// Removes the entry from the replica and returns a `NoEntry` error.
    fn on_missing_entry(&self, what: &str, attempt: AttemptId) -> BackendError {
        self.replica_task.replica().remove_entry(attempt);
        BackendError::new(BackendErrorKind::NoEntry, format!("{what}: the entry does not exist"))
    }

    /// Applies the request timeout to a read.
    async fn read_with_timeout(
        &self,
        look: impl Future<Output = Result<(), BackendError>>,
    ) -> Result<(), BackendError> {
        let limit = self.context.connection.request_timeout();
        timeout(limit, look).await.unwrap_or_else(|_| {
            let endpoint = self.context.connection.endpoint();
            let message = format!("read of a queue: etcd at {endpoint} did not answer within {limit:?}");
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })
    }

    async fn delete(&self, attempt: AttemptId) -> Result<DeleteOutcome, BackendError> {
        if let Some(own) = own_entry_key(&self.context, self.layout(), attempt) {
            // The create revision identifies an own entry, even if its value was overwritten.
            let own = EntryKey { attempt: own.attempt.filter(|_| own.created.is_none()), ..own };
            let removed = delete_entry::delete_entry(self, attempt, own, &[]).await?;
            if removed.0 || !self.layout().is_foreign() {
                return Ok(removed);
            }
        }
        self.find_and_delete(attempt).await
    }

    /// Deletes an entry of another session.
    async fn find_and_delete(&self, attempt: AttemptId) -> Result<DeleteOutcome, BackendError> {
        match find_entry(&self.context, self.layout(), WITHDRAW, attempt).await? {
            Some(other) => {
                delete_entry::delete_entry(self, attempt, EntryKey::of(self.layout(), attempt, &other), &[])
                    .await
            }
            None => Ok((false, None)),
        }
    }

    /// Deletes the entry and writes a tombstone, which blocks a late enqueue. If the lease has
    /// ended, etcd rejects both this transaction and the enqueue.
    async fn delete_with_tombstone(
        &self,
        attempt: AttemptId,
        is_own: bool,
    ) -> Result<DeleteOutcome, BackendError> {
        let lease = PutOptions::new().with_lease(self.context.lease.id);
        let tombstone = TxnOp::put(self.layout().tombstone_key(attempt), "", Some(lease));
        let key = EntryKey::new(self.layout(), attempt, self.new_key(attempt, Mode::Exclusive), None);
        let removed = delete_entry::delete_entry(self, attempt, key, &[tombstone]).await?;
        if removed.0 || is_own { Ok(removed) } else { self.find_and_delete(attempt).await }
    }
}

/// Returns the entry's key if the attempt belongs to this session. In foreign layouts, ownership is
/// assumed.
pub(crate) fn own_entry_key(
    context: &SessionContext,
    layout: &Layout,
    attempt: AttemptId,
) -> Option<EntryKey> {
    if layout.is_foreign() {
        return Some(EntryKey::new(
            layout,
            attempt,
            layout.foreign_entry_key(context.lease.id, attempt),
            None,
        ));
    }
    let (slot, created) = context.key_pool.get(attempt)?;
    Some(EntryKey::new(layout, attempt, layout.entry_key(slot), created))
}

/// Lists the queue to find an attempt's entry.
pub(crate) async fn find_entry(
    context: &SessionContext,
    layout: &Layout,
    what: &'static str,
    attempt: AttemptId,
) -> Result<Option<KeyValue>, BackendError> {
    let listing = listing::list(&context.connection, what, layout.prefix()).await?;
    Ok(listing.kvs.into_iter().find(|kv| layout.attempt_of(kv) == Some(attempt)))
}

/// Returns the key of an attempt's entry, or `None` if there is no entry.
pub(crate) async fn locate_entry(
    context: &SessionContext,
    layout: &Layout,
    what: &'static str,
    attempt: AttemptId,
) -> Result<Option<EntryKey>, BackendError> {
    match own_entry_key(context, layout, attempt) {
        Some(own) => Ok(Some(own)),
        None => {
            Ok(find_entry(context, layout, what, attempt).await?.map(|kv| EntryKey::of(layout, attempt, &kv)))
        }
    }
}

#[async_trait]
impl Queue for EtcdQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        enqueue::enqueue(self, entry).await
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        match self.chooser.choose(scope, None) {
            WaitMode::Notification(own) => {
                self.read_with_timeout(self.head_waiters.visit_contenders(own, visit)).await
            }
            WaitMode::Replica | WaitMode::OwnKey => {
                self.read_with_timeout(self.replica_task.handle().visit_contenders(visit)).await
            }
        }
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        // A wait for an own entry tolerates a late event, and needs no health checks.
        let is_own =
            matches!(target, WatchTarget::Entry { attempt, .. } if scope == QueueScope::Own(attempt));
        let _listening = (!is_own).then(|| self.context.connection.register_listener());
        match (self.chooser.choose(scope, Some(target)), target) {
            (WaitMode::Notification(own), WatchTarget::Entry { attempt, mode, version }) => {
                self.head_waiters.changed(own, ObservedEntry { attempt, mode, version }).await?;
            }
            // Boxed, because the future would enlarge every waiter.
            (WaitMode::OwnKey, _) => Box::pin(self.wait_on_own_key(target)).await?,
            _ => self.replica_task.changed(target).await?,
        }
        Ok(WaitOutcome::ReadAgain)
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        let is_own = own_entry_key(&self.context, self.layout(), attempt).is_some();
        if enqueue_status == EnqueueStatus::Unknown {
            // The enqueue may still arrive, so make sure that the attempt has a key.
            self.new_key(attempt, Mode::Exclusive);
        }
        let removed = async {
            match enqueue_status {
                EnqueueStatus::Confirmed => self.delete(attempt).await,
                EnqueueStatus::Unknown => self.delete_with_tombstone(attempt, is_own).await,
            }
        };
        let (deleted, revision) = self.context.key_pool.track_request(attempt, removed).await?;
        self.context.key_pool.release(attempt);
        self.head_waiters.forget(attempt);
        match (deleted, revision) {
            (true, Some(revision)) => self.replica_task.replica().require_revision(revision),
            _ => self.replica_task.replica().remove_entry(attempt),
        }
        Ok(if deleted { WithdrawOutcome::Removed } else { WithdrawOutcome::NotFound })
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        const WHAT: &str = "change of an entry";
        self.context.liveness.check_alive(WHAT)?;
        BackendError::check_size(WHAT, &change.value, MAX_VALUE_BYTES)?;
        let layout = self.layout();
        let Some(key) = locate_entry(&self.context, layout, WHAT, change.attempt).await? else {
            return Err(self.on_missing_entry(WHAT, change.attempt));
        };
        let mut conditions = key.exists();
        if let Some(version) = change.if_version {
            // A version outside etcd's range matches no entry.
            let version = i64::try_from(version).unwrap_or(-1);
            conditions.push(Compare::mod_revision(key.key.as_slice(), CompareOp::Equal, version));
        }
        let value = layout.encode(change.attempt, change.mode, &change.value);
        let then = vec![TxnOp::put(key.key.as_slice(), value, Some(PutOptions::new().with_ignore_lease()))];
        let otherwise = vec![key.check_op()];
        let response = self.txn(WHAT, conditions, then, otherwise).await?;
        if response.succeeded {
            let version = keys::revision(response.revision).ok_or_else(|| corrupt(WHAT))?;
            self.replica_task.replica().require_revision(version);
            self.head_waiters.on_entry_updated(change.attempt, version, change.mode);
            return Ok(UpdateEntryOutcome::Done { version });
        }
        match response.responses.first() {
            Some(TxnOpResponse::Txn(exists)) => {
                if exists.succeeded() {
                    return Ok(UpdateEntryOutcome::VersionDiffers);
                }
                if layout.is_foreign()
                    && find_entry(&self.context, layout, WHAT, change.attempt).await?.is_some()
                {
                    let message =
                        format!("{WHAT}: in another client's layout only the owner can change an entry");
                    return Err(BackendError::new(BackendErrorKind::Unsupported, message));
                }
                Err(self.on_missing_entry(WHAT, change.attempt))
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        const WHAT: &str = "read of an entry";
        let context = &self.context;
        let layout = self.layout();
        // A waiter in a long queue reads its predecessor without a listing.
        let key = match own_entry_key(context, layout, attempt) {
            Some(own) => Some(own.key),
            None => self.head_waiters.slot_of_predecessor(attempt).map(|slot| layout.entry_key(slot).into()),
        };
        let is_certain = key.is_some() && !layout.is_foreign();
        let source = self.replica_task.source();
        let key = if is_certain { key } else { source.key_of(attempt).or(key) };
        // After a restore, an entry can have another key. In a queue that is only observed, no
        // grant depends on that.
        let is_certain = is_certain || key.is_some() && source.is_only_observed;
        let mut found = match key {
            Some(key) => context
                .connection
                .call(WHAT, Idempotency::ReadOnly, |server| {
                    let mut kv = server.kv.clone();
                    let key = key.clone();
                    async move { kv.get(key, None).await }
                })
                .await?
                .take_kvs()
                .into_iter()
                .find(|kv| layout.attempt_of(kv) == Some(attempt)),
            None => None,
        };
        if found.is_none() && !is_certain {
            found = find_entry(context, layout, WHAT, attempt).await?;
        }
        let entry = found.as_ref().and_then(|kv| layout.read(kv)).map(Entry::from);
        match &entry {
            Some(entry) => self.replica_task.replica().require_revision(entry.version),
            None => self.replica_task.replica().remove_entry(attempt),
        }
        Ok(entry)
    }

    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry> {
        let version = self.replica_task.replica().version_of(attempt)?;
        self.replica_task.source().member(attempt).filter(|entry| entry.version == version)
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        let layout = self.layout();
        let listing = listing::list(&self.context.connection, "listing of entries", layout.prefix()).await?;
        let entries: Vec<Entry> = layout.entries(&listing).into_iter().map(Entry::from).collect();
        if let Some(newest) = entries.iter().map(|entry| entry.version).max() {
            self.replica_task.replica().require_revision(newest);
        }
        Ok(entries)
    }

    async fn reload(&self) {
        self.head_waiters.forget_predecessors();
        self.replica_task.reload().await;
    }

    fn confirm_grant(&self, _attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        None
    }

    fn pending_expiry(&self, _mode: Mode) -> Option<Duration> {
        None
    }
}
