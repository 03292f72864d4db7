//! A session's replicas and the store sources that feed them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::Stream;
use tokio_util::sync::CancellationToken;

use super::expiry_sweeper::ExpirySweeper;
use super::{ReplicaScope, Store};
use crate::backend::replica::{
    EntryChange, PathCache, QueueReplica, QueueSnapshot, RegisterReplica, RegisterState, ReplicaSource,
    ReplicaTask, WatchEvent, WatchPacer,
};
use crate::contract::backend_error::BackendError;
use crate::contract::key_path::KeyPath;

pub(super) type QueueTask<S> = Arc<ReplicaTask<QueueSource<S>>>;
pub(super) type RegisterTask<S> = Arc<ReplicaTask<RegisterSource<S>>>;

/// A session's replicas, each created on first read. An uncontended lock doesn't need one.
///
/// A replica is loaded after it is created, so it includes every change that the session already
/// knew about.
pub(super) struct ReplicaTasks<S: Store> {
    store: Arc<S>,
    sweeper: Arc<ExpirySweeper>,
    closing: CancellationToken,
    pacer: WatchPacer,
    /// Indexed by [`ReplicaScope`].
    queues: [PathCache<ReplicaTask<QueueSource<S>>>; 2],
    registers: PathCache<ReplicaTask<RegisterSource<S>>>,
}

impl<S: Store> ReplicaTasks<S> {
    pub(super) fn new(store: Arc<S>, closing: CancellationToken) -> Self {
        Self {
            store,
            sweeper: Arc::default(),
            closing,
            pacer: WatchPacer::default(),
            queues: Default::default(),
            registers: PathCache::default(),
        }
    }

    pub(super) fn sweeper(&self) -> &ExpirySweeper {
        &self.sweeper
    }

    /// Returns a queue's replica, creating it if needed.
    pub(super) fn queue(&self, path: &KeyPath, scope: ReplicaScope) -> QueueTask<S> {
        self.queues[scope as usize].get_or_insert_with(path, || {
            let store = self.store.clone();
            let sweeper = self.sweeper.clone();
            let source =
                QueueSource { store, sweeper, path: path.clone(), scope, entries_ahead: AtomicUsize::new(0) };
            ReplicaTask::new(source, self.closing.clone(), self.pacer.clone())
        })
    }

    pub(super) fn find_queue(&self, path: &KeyPath, scope: ReplicaScope) -> Option<QueueTask<S>> {
        self.queues[scope as usize].find(path)
    }

    /// Returns `true` if any queue replica is being updated, in which case a caller may be waiting
    /// for a session to expire.
    pub(super) fn is_any_queue_watched(&self) -> bool {
        self.queues.iter().flat_map(PathCache::all).any(|task| task.is_running())
    }

    /// Returns a register's replica, creating it if needed.
    pub(super) fn register(&self, path: &KeyPath) -> RegisterTask<S> {
        self.registers.get_or_insert_with(path, || {
            let source = RegisterSource { store: self.store.clone(), path: path.clone() };
            ReplicaTask::new(source, self.closing.clone(), self.pacer.clone())
        })
    }

    pub(super) fn find_register(&self, path: &KeyPath) -> Option<RegisterTask<S>> {
        self.registers.find(path)
    }
}

/// The entries of a queue.
pub(super) struct QueueSource<S> {
    store: Arc<S>,
    sweeper: Arc<ExpirySweeper>,
    path: KeyPath,
    scope: ReplicaScope,
    entries_ahead: AtomicUsize,
}

impl<S: Store> ReplicaSource for QueueSource<S> {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        self.store.watch_queue(&self.path, self.scope)
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        let loaded = self.store.load_queue(&self.path, self.scope).await?;
        self.sweeper.sweep_within(loaded.next_expiry);
        self.entries_ahead.store(loaded.entries_ahead, Ordering::Relaxed);
        Ok(loaded.snapshot)
    }

    fn needs_polling(&self) -> bool {
        self.store.needs_polling()
    }

    fn entries_ahead(&self) -> usize {
        self.entries_ahead.load(Ordering::Relaxed)
    }
}

/// The version of a register.
pub(super) struct RegisterSource<S> {
    store: Arc<S>,
    path: KeyPath,
}

impl<S: Store> ReplicaSource for RegisterSource<S> {
    type Replica = RegisterReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        self.store.watch_register(&self.path)
    }

    async fn load(&self) -> Result<RegisterState, BackendError> {
        self.store.load_register(&self.path).await
    }

    fn needs_polling(&self) -> bool {
        self.store.needs_polling()
    }
}
