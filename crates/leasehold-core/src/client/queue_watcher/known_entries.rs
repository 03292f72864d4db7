//! The entries that a watcher has read and is now watching for changes.
//!
//! # Implementation
//!
//! 1. An entry is *known* from the time it is read until its watch fires, or until reconciliation
//!    finds that it differs. Forgetting an entry aborts the watch.
//! 2. No change is missed, because each watch specifies the version that was read. An update lists
//!    the queue before it reads the entries, so if anything changes in between, the watch on the
//!    listing's revision fires immediately.
//! 3. Dropping [`KnownEntries::wait_changed`] doesn't lose changes, because the watches are stored
//!    here. The other methods' futures are only ever dropped together with this state.

use std::collections::BTreeMap;
use std::future::pending;
use std::mem;
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, BoxFuture, FutureExt, abortable, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contender, Contenders};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{Entry, Queue, QueueScope, WatchTarget};
use crate::engine::reconciliation::{Awaited, ExpectedState, SeenEntry};

/// If more entries than this need to be read, we list the whole queue instead, unless they make up
/// only a small part of it.
const MAX_SINGLE_READS: usize = 4;

/// How long to wait to be notified of a known removal before listing the queue again.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(250);

/// The part of a queue to watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchScope {
    /// Only the first entry. Later entries are not read.
    First,
    /// All entries.
    All,
}

/// The reason for an update.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// All entries must be read again.
    Refresh,
    /// Reconciliation found an entry that differs.
    Reconciliation,
    /// The backend reported a change. This is the only case in which we use the values from
    /// notifications instead of reading them.
    Notification,
}

/// The entries that don't need to be read again, each with its watch.
pub(super) struct KnownEntries<'a> {
    queue: &'a dyn Queue,
    path: KeyPath,
    expected: &'a ExpectedState,
    scope: WatchScope,
    reload_timeout: Duration,
    entries: BTreeMap<AttemptId, KnownEntry>,
    waits: FuturesUnordered<Abortable<BoxFuture<'a, Result<Change, BackendError>>>>,
}

/// An entry that may have changed, and how we found out.
struct Change {
    attempt: AttemptId,
    trigger: Trigger,
}

struct KnownEntry {
    entry: Entry,
    wait: AbortHandle,
}

impl Drop for KnownEntry {
    fn drop(&mut self) {
        self.wait.abort();
    }
}

/// The watched part of the queue at a revision.
pub(super) struct Listing<T> {
    pub(super) revision: u64,
    pub(super) entries: Vec<T>,
}

impl<'a> KnownEntries<'a> {
    pub(super) fn new(
        queue: &'a dyn Queue,
        path: &KeyPath,
        expected: &'a ExpectedState,
        scope: WatchScope,
        reload_timeout: Duration,
    ) -> Self {
        Self {
            queue,
            path: path.clone(),
            expected,
            scope,
            reload_timeout,
            entries: BTreeMap::new(),
            waits: FuturesUnordered::new(),
        }
    }

    pub(super) async fn forget_all(&mut self) {
        self.entries.clear();
        self.waits.clear();
        self.reload().await;
    }

    /// If this times out, the reload carries on and wakes the affected watches.
    async fn reload(&mut self) {
        let _ = timeout(self.reload_timeout, self.queue.reload()).await;
    }

    /// Waits until an entry changes, and forgets all entries that have changed.
    pub(super) async fn wait_changed(&mut self) -> Result<Trigger, BackendError> {
        let first = loop {
            match self.waits.next().await {
                Some(Ok(changed)) => break changed?,
                Some(Err(_aborted)) => {}
                None => pending().await,
            }
        };
        self.entries.remove(&first.attempt);

        let mut trigger = first.trigger;
        while let Some(Some(ended)) = self.waits.next().now_or_never() {
            let Ok(changed) = ended else { continue };
            let change = changed?;
            self.entries.remove(&change.attempt);
            if change.trigger == Trigger::Reconciliation {
                trigger = change.trigger;
            }
        }
        Ok(trigger)
    }

    /// Lists the queue and reads the unknown entries. Returns all entries.
    pub(super) async fn update(&mut self, trigger: Trigger) -> Result<Listing<Entry>, BackendError> {
        let mut listing = self.list_and_read(trigger).await?;
        while let Some(removed) = self.first_unknown(&listing) {
            self.wait_for_removal(removed).await?;
            listing = self.list_and_read(trigger).await?;

            // Retry only once for a full list, or a busy queue could delay it forever. An election
            // has to keep retrying, because without its first entry it would appear to have no
            // leader.
            if self.scope == WatchScope::All {
                break;
            }
        }

        let known = listing.entries.iter().filter_map(|listed| self.entries.get(&listed.attempt));
        let entries = known.map(|known| known.entry.clone()).collect();
        Ok(Listing { revision: listing.revision, entries })
    }

    /// Returns the first entry that was listed but not found when it was read.
    fn first_unknown(&self, listing: &Listing<Contender>) -> Option<Contender> {
        listing.entries.iter().copied().find(|listed| !self.entries.contains_key(&listed.attempt))
    }

    /// Waits until the listing reflects a removal. The notification is usually already on its way.
    async fn wait_for_removal(&mut self, removed: Contender) -> Result<(), BackendError> {
        let queue = self.queue;
        let target = WatchTarget::Entry { attempt: removed.attempt, mode: removed.mode, version: None };
        let wait_at_most = |limit| timeout(limit, queue.wait(QueueScope::Observed, target));
        if let Ok(notified) = wait_at_most(NOTIFICATION_TIMEOUT).await {
            return notified.map(drop);
        }

        self.reload().await;
        if self.scope == WatchScope::All {
            return Ok(());
        }

        match wait_at_most(self.reload_timeout).await {
            Ok(notified) => notified.map(drop),
            Err(_elapsed) => Ok(()),
        }
    }

    /// Lists the queue and updates the known entries to match, skipping any that have since been
    /// removed.
    async fn list_and_read(&mut self, trigger: Trigger) -> Result<Listing<Contender>, BackendError> {
        let listing = list(self.queue, self.scope).await?;
        let mut unknown = self.retain_listed(&listing.entries);

        let mut notified = Vec::new();
        if trigger == Trigger::Notification {
            unknown.retain(|attempt| match self.queue.notified_entry(*attempt) {
                Some(entry) => {
                    notified.push(entry);
                    false
                }
                None => true,
            });
        }
        let read = read_entries(self.queue, unknown, listing.entries.len()).await?;

        for entry in notified.into_iter().chain(read) {
            self.insert(entry);
        }
        Ok(listing)
    }

    /// Forgets the entries that differ from `listed`. Returns the listed entries that are unknown.
    fn retain_listed(&mut self, listed: &[Contender]) -> Vec<AttemptId> {
        let mut before = mem::take(&mut self.entries);
        let mut unknown = Vec::new();

        for &Contender { attempt, mode, .. } in listed {
            match before.remove(&attempt) {
                Some(known) if known.entry.mode == mode => {
                    self.entries.insert(attempt, known);
                }
                _ => unknown.push(attempt),
            }
        }
        unknown
    }

    fn insert(&mut self, entry: Entry) {
        let queue = self.queue;
        let Entry { attempt, mode, version, .. } = entry;
        let target = WatchTarget::Entry { attempt, mode, version: Some(version) };
        let outdated =
            self.expected.wait_outdated(self.path.clone(), Awaited::ObservedEntry(SeenEntry::of(&entry)));

        let changed = async move {
            let trigger = tokio::select! {
                biased;
                notified = queue.wait(QueueScope::Observed, target) => notified.map(|_| Trigger::Notification)?,
                () = outdated => Trigger::Reconciliation,
            };
            Ok(Change { attempt, trigger })
        };
        let (changed, wait) = abortable(changed.boxed());
        self.waits.push(changed);
        self.entries.insert(attempt, KnownEntry { entry, wait });
    }
}

async fn list(queue: &dyn Queue, scope: WatchScope) -> Result<Listing<Contender>, BackendError> {
    let count = match scope {
        WatchScope::First => 1,
        WatchScope::All => usize::MAX,
    };

    let mut listing = Listing { revision: 0, entries: Vec::new() };
    let visit = &mut |all: &Contenders| {
        listing = Listing { revision: all.revision(), entries: all.iter().take(count).collect() };
    };
    queue.view(QueueScope::Observed, visit).await?;
    Ok(listing)
}

/// Reads the entries for `attempts` that still exist. `queue_len` is the length of the whole queue.
async fn read_entries(
    queue: &dyn Queue,
    mut attempts: Vec<AttemptId>,
    queue_len: usize,
) -> Result<Vec<Entry>, BackendError> {
    let small_share = queue_len / 4;
    if attempts.len() <= MAX_SINGLE_READS.max(small_share) {
        let read = try_join_all(attempts.into_iter().map(|attempt| queue.entry(attempt))).await?;
        return Ok(read.into_iter().flatten().collect());
    }

    attempts.sort_unstable();
    let mut all = queue.entries().await?;
    all.retain(|entry| attempts.binary_search(&entry.attempt).is_ok());
    Ok(all)
}
