//! The requests of a session. The API server offers only compare-and-set on single objects, so the
//! submodules build sessions, queues and guarded writes from several requests.

mod entries;
mod expiry;
pub(crate) mod leftovers;
mod listings;
mod read_batch;
pub(crate) mod reader;
mod register_feed;
mod registers;
mod session;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use leasehold_core::backend::replica::{EntryChange, ListedEntry, QueueSnapshot, RegisterState, WatchEvent};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, BatchAnswer, BatchRead, DeleteOutcome, EnqueueStatus, Entry,
    Followed, GrantConfirmation, KeyKind, KeyPage, KeyPath, Mode, NewEntry, OwnEntry, RegisterWrite,
    RegisterWriteOutcome, ReportRegisters, Session, SessionOptions, UpdateEntry, VersionedValue,
};
use tokio::sync::watch;
use tokio::time::Instant;

use self::register_feed::RegisterFeed;
use self::session::LeaseSession;
use crate::Result;
use crate::connection::Api;
use crate::layout::{entry_name, register_name};
use crate::lease::Lease;

pub(crate) struct KubernetesStore {
    session: Arc<LeaseSession>,
}

/// Marks an error as `Indeterminate` because an earlier request wrote something, regardless of what
/// the failed request did.
fn after_write(error: BackendError) -> BackendError {
    error.reworded(BackendErrorKind::Indeterminate, error.message())
}

/// Marks a transient error as `Unavailable`, for a write that has no effect as far as the caller is
/// concerned.
fn without_effect(error: BackendError) -> BackendError {
    if error.is_transient() { error.reworded(BackendErrorKind::Unavailable, error.message()) } else { error }
}

/// Makes the core load a snapshot now, and after each signal.
fn resyncs<T>(mut signals: watch::Receiver<()>) -> impl Stream<Item = WatchEvent<T>> {
    signals.mark_changed();
    stream::unfold(signals, async |mut signals| {
        signals.changed().await.ok()?;
        Some((WatchEvent::Resync, signals))
    })
}

impl KubernetesStore {
    /// Returns the store and its task.
    pub(crate) async fn connect(
        api: Api,
        first_seen: Arc<leftovers::FirstSeen>,
        options: &SessionOptions,
        new: NewSession,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>)> {
        let session = Arc::new(LeaseSession::new(api, first_seen, options, new));
        session.check_permissions().await.map_err(without_effect)?;
        Ok((Self { session: session.clone() }, async move { session.serve().await }))
    }
}

impl Store for KubernetesStore {
    const NAME: &'static str = "Kubernetes";

    async fn open(&self) -> Result<()> {
        self.session.open().await.map_err(without_effect)
    }

    async fn renew(&self) -> Result<()> {
        self.session.renew().await
    }

    async fn close(&self) -> Result<()> {
        self.session.close().await
    }

    async fn sweep(&self, _is_awaited: bool) -> Result<Option<Duration>> {
        self.session.sweep().await?;
        Ok(self.session.next_expiry())
    }

    async fn wait_reconnected(&self) {
        self.session.cache.reconnected.notified().await;
    }

    async fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> Result<EnqueueReply> {
        let call = self.session.call("creating an entry")?;
        self.session.enqueue(&call, queue, entry).await
    }

    async fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>> {
        let call = self.session.api.call("removing an entry");
        self.session.check_alive(&self.session.cache.state.lock(), call.what)?;
        self.session.withdraw(&call, queue, attempt, status).await
    }

    async fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> Result<UpdateReply> {
        let call = self.session.call("updating an entry")?;
        self.session.update_entry(&call, queue, change).await
    }

    async fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> Result<Option<Entry>> {
        let call = self.session.call("reading an entry")?;
        let lease = self.session.read_entry(&call, &entry_name(queue, attempt)).await?;
        Ok(lease.as_ref().and_then(Lease::entry))
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>> {
        let call = self.session.call("listing entries")?;
        let leases = self.session.read_queues(&call, &[queue]).await?;

        let mut entries: Vec<_> = leases.iter().filter_map(Lease::entry).collect();
        entries.sort_by_key(|entry| entry.order);
        Ok(entries)
    }

    /// Fails once the session has ended, because its entries outlive it and must not be granted.
    async fn load_queue(&self, queue: &KeyPath, _scope: ReplicaScope) -> Result<LoadedQueue> {
        self.session.cache.check_access()?;
        let state = self.session.cache.state.lock();
        let now = Instant::now();
        self.session.check_alive(&state, "listing a queue")?;

        let listed =
            |lease: &Lease| Some(ListedEntry { contender: lease.contender()?, version: lease.version() });
        let entries = state.entries(queue.as_str()).filter_map(listed).collect();

        let time_left = |lease| match state.owner_of(lease) {
            Some(owner) => owner.expires_at - now,
            None => Duration::ZERO,
        };
        let next_expiry = state.entries(queue.as_str()).map(time_left).min();

        Ok(LoadedQueue {
            snapshot: QueueSnapshot { revision: state.revision, entries },
            next_expiry,
            entries_ahead: 0,
        })
    }

    async fn reload(&self) {
        // After an error, the cache keeps trying.
        let _ = self.session.cache.refresh(&self.session.api.internal_call("listing a queue")).await;
    }

    fn pending_expiry(&self, queue: &KeyPath, mode: Mode) -> Option<Duration> {
        self.session.pending_expiry(queue, mode)
    }

    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>> {
        let was_admitted = self.session.listings.admitted.lock().remove(&attempt);
        if was_admitted {
            return None;
        }

        Some(Box::pin(self.session.list_for_grant(queue)))
    }

    fn watch_queue(
        &self,
        queue: &KeyPath,
        _scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        resyncs(self.session.cache.state.lock().queue_signals.subscribe(queue.to_string()))
    }

    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>> {
        let call = self.session.call("listing queues")?;
        self.session.cache.refresh(&call).await?;
        self.session.sweep_during(&call).await;

        let state = self.session.cache.state.lock();
        let start = KeyPath::prefix(&self.session.layout.namespace, kind);
        let segments = state.queues.keys().filter_map(|path| path.strip_prefix(&start));
        Ok(segments.filter(|segment| segment.starts_with(prefix)).map(str::to_owned).collect())
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>> {
        let call = self.session.api.internal_call("listing the session's entries");
        let leases = self.session.list(&call, &self.session.layout.select_owned()).await?;

        let own = leases.iter().filter_map(Lease::entry_record).filter_map(|record| {
            let queue = KeyPath::parse_queue(&self.session.layout.namespace, &record.path)?;
            Some(OwnEntry { queue, attempt: record.attempt })
        });
        Ok(own.collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>> {
        let call = self.session.api.call("reading a register");
        let lease = self.session.read_register(&call, &register_name(register)).await?;
        registers::content_of(&call, lease.as_ref())
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>> {
        self.session.read_batch(reads).await
    }

    async fn write(&self, register: &KeyPath, write: RegisterWrite) -> Result<RegisterWriteOutcome> {
        let call = self.session.call("writing a register")?;
        match &write.if_held {
            Some(held) => self.session.write_if_held(&call, register, &write, held).await,
            None => self.session.write(&call, register, &write).await,
        }
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome> {
        let call = self.session.call("deleting a register")?;
        let name = register_name(register);

        loop {
            let lease = match self.session.read_register(&call, &name).await? {
                Some(lease) if lease.version() == version => lease,
                _ => return Ok(DeleteOutcome::VersionDiffers),
            };

            let is_deleted = call.delete(&lease).await?;
            if is_deleted {
                return Ok(DeleteOutcome::Deleted);
            }
        }
    }

    async fn register_keys(&self, kind: KeyKind, page: KeyPage) -> Result<Vec<Vec<u8>>> {
        let call = self.session.api.call("listing registers");
        registers::list_keys(&call, &self.session.layout, Some(&self.session), kind, &page.after, page.limit)
            .await
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<()> {
        let LeaseSession { api, layout, .. } = &*self.session;
        let feed = RegisterFeed { api, layout, lease_session: Some(&self.session), followed };
        feed.follow(session, report).await
    }

    async fn load_register(&self, register: &KeyPath) -> Result<RegisterState> {
        let before = self.session.cache.revision();
        let version = self.read(register).await?.map_or(0, |read| read.version);
        Ok(RegisterState { version, revision: before.max(version) })
    }

    fn watch_register(
        &self,
        register: &KeyPath,
    ) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        resyncs(self.session.cache.state.lock().register_signals.subscribe(register_name(register)))
    }
}
