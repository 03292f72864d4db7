//! A queue accessed through a read-only connection.
//!
//! # Implementation
//!
//! 1. Observers share a replica that a single task reloads periodically, so the number of requests
//!    doesn't depend on how many are waiting. All other views query the service.
//! 2. Loads are numbered, and those numbers serve as the replica's revisions.
//! 3. A direct read can be more recent than the replica. Later calls to `wait` must then wait for
//!    the next load, or they would mistake the replica's older state for a change.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{Stream, stream};
use tokio::time::sleep;

use super::reader::{POLL_INTERVAL, Reader};
use crate::backend::replica::{
    EntryChange, ListedEntry, QueueReplica, QueueSnapshot, ReplicaSource, ReplicaTask, WatchEvent,
};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{
    EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, NewEntry, Queue, QueueScope, UpdateEntry,
    UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget, WithdrawOutcome,
};
use crate::util::sync::Mutex;

pub(super) struct QueuePoller {
    reader: Arc<dyn Reader>,
    path: KeyPath,
    started_loads: AtomicU64,
    loaded: Mutex<HashMap<AttemptId, Entry>>,
}

impl QueuePoller {
    pub(super) fn new(reader: Arc<dyn Reader>, path: KeyPath) -> Self {
        Self { reader, path, started_loads: AtomicU64::new(0), loaded: Mutex::default() }
    }
}

/// Uses the index as the position, because entries in another client's layout can share an order.
fn listed(entries: &[Entry]) -> impl Iterator<Item = ListedEntry> {
    entries.iter().zip(1..).map(|(&Entry { attempt, mode, version, .. }, position)| ListedEntry {
        contender: Contender { attempt, position, mode },
        version,
    })
}

impl ReplicaSource for QueuePoller {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        stream::unfold(Duration::ZERO, async |pause| {
            sleep(pause).await;
            Some((WatchEvent::Resync, POLL_INTERVAL))
        })
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        let revision = self.started_loads.fetch_add(1, Ordering::Relaxed) + 1;
        let entries = self.reader.entries(&self.path).await?;

        let snapshot = QueueSnapshot { revision, entries: listed(&entries).collect() };
        *self.loaded.lock() = entries.into_iter().map(|entry| (entry.attempt, entry)).collect();
        Ok(snapshot)
    }
}

pub(super) struct PolledQueue(pub(super) Arc<ReplicaTask<QueuePoller>>);

#[async_trait]
impl Queue for PolledQueue {
    async fn enqueue(&self, _: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        Err(BackendError::read_only("creating an entry"))
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        if scope == QueueScope::Observed {
            return self.0.handle().visit_contenders(visit).await;
        }

        let entries = self.entries().await?;
        let contenders: Contenders = listed(&entries).map(|listed| listed.contender).collect();
        visit(&contenders);
        Ok(())
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        match scope {
            QueueScope::Observed => self.0.changed(target).await?,
            _ => sleep(POLL_INTERVAL).await,
        }
        Ok(WaitOutcome::ReadAgain)
    }

    async fn withdraw(&self, _: AttemptId, _: EnqueueStatus) -> Result<WithdrawOutcome, BackendError> {
        Err(BackendError::read_only("removing an entry"))
    }

    async fn update_entry(&self, _: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        Err(BackendError::read_only("updating an entry"))
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        let entries = self.entries().await?;
        Ok(entries.into_iter().find(|entry| entry.attempt == attempt))
    }

    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry> {
        self.0.source().loaded.lock().get(&attempt).cloned()
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        let poller = self.0.source();
        let replica = self.0.replica();
        let entries = poller.reader.entries(&poller.path).await?;

        let differs_from_replica =
            |entry: &Entry| replica.version_of(entry.attempt).is_some_and(|known| known != entry.version);
        if entries.iter().any(differs_from_replica) {
            let next_load = poller.started_loads.load(Ordering::Relaxed) + 1;
            replica.require_revision(next_load);
        }

        Ok(entries)
    }

    async fn reload(&self) {
        self.0.reload().await;
    }

    fn confirm_grant(&self, _: AttemptId) -> Option<GrantConfirmation<'_>> {
        None
    }

    fn pending_expiry(&self, _: Mode) -> Option<Duration> {
        None
    }
}
