//! The queues of the service.

use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

use bytes::Bytes;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contender, Contenders, EnqueueOutcome, EnqueueStatus, Entry,
    HeldEntry, KeyPath, NewEntry, UpdateEntry, UpdateEntryOutcome, WithdrawOutcome,
};

use crate::service::events::{EntryEventKind, RemovalReason};
use crate::service::state::{MAX_VALUE_BYTES, ServiceState, Topic};

/// A non-empty queue. Empty queues have no record.
#[derive(Debug, Default, Clone)]
pub(crate) struct QueueRecord {
    pub(crate) contenders: Contenders,
    entries: BTreeMap<AttemptId, EntryRecord>,
}

#[derive(Debug, Clone)]
struct EntryRecord {
    session: u64,
    value: Bytes,
    version: u64,
}

impl QueueRecord {
    pub(crate) fn has(&self, held: &HeldEntry) -> bool {
        self.contenders.get(held.attempt).is_some_and(|entry| held.matches(entry.position, entry.mode))
    }

    pub(crate) fn version(&self, attempt: AttemptId) -> Option<u64> {
        self.entries.get(&attempt).map(|entry| entry.version)
    }

    pub(crate) fn session(&self, attempt: AttemptId) -> Option<u64> {
        self.entries.get(&attempt).map(|entry| entry.session)
    }

    /// Returns the entries in queue order.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.contenders.iter().filter_map(|contender| self.entry(contender.attempt)).collect()
    }

    pub(crate) fn entry(&self, attempt: AttemptId) -> Option<Entry> {
        let contender = self.contenders.get(attempt)?;
        let record = self.entries.get(&attempt)?;

        Some(Entry {
            attempt,
            order: contender.position,
            mode: contender.mode,
            value: record.value.clone(),
            version: record.version,
        })
    }
}

impl ServiceState {
    pub(crate) fn enqueue(
        &mut self,
        session: u64,
        path: &Arc<KeyPath>,
        new: NewEntry,
    ) -> Result<EnqueueOutcome, BackendError> {
        self.session(session)?;
        BackendError::check_size("enqueue", &new.value, MAX_VALUE_BYTES)?;

        let key = (Arc::clone(path), new.attempt);
        if self.tombstones.contains_key(&key) {
            return Err(BackendError::new(BackendErrorKind::Withdrawn, "the attempt was withdrawn"));
        }

        if let Some(queue) = self.queues.get(path) {
            if let Some(record) = queue.entries.get(&new.attempt) {
                // Success would imply that the entry lives as long as the caller's session.
                if record.session != session {
                    let message = "the attempt has an entry in another session";
                    return Err(BackendError::new(BackendErrorKind::Corrupt, message));
                }

                let order = queue.contenders.get(new.attempt).map_or(0, |contender| contender.position);
                return Ok(EnqueueOutcome::Placed { order, contenders: None });
            }

            if new.only_if_free && !queue.contenders.admits(new.mode) {
                return Ok(EnqueueOutcome::Busy);
            }
        }

        let order = self.next_revision();
        let before = self.contenders(path, Contenders::revision);
        self.session(session)?.entries.insert(key);

        let queue = self.queues.entry(Arc::clone(path)).or_default();
        queue.contenders.insert(Contender { attempt: new.attempt, position: order, mode: new.mode });
        queue.contenders.set_revision(order);
        queue.entries.insert(new.attempt, EntryRecord { session, value: new.value, version: order });

        // Spare a lone contender the extra read, but avoid copying a long queue.
        let is_alone = queue.contenders.len() == 1;
        let contenders = if is_alone { Some(queue.contenders.clone()) } else { None };

        let created = EntryEventKind::Created { order, mode: new.mode, session };
        self.record_change(path, before, new.attempt, created, None);
        self.mark_seen(session, path);
        self.notify_waiters(&Topic::Queue(Arc::clone(path)));
        Ok(EnqueueOutcome::Placed { order, contenders })
    }

    pub(crate) fn withdraw(
        &mut self,
        session: u64,
        path: &Arc<KeyPath>,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        let is_own = self.session(session)?.entries.contains(&(Arc::clone(path), attempt));
        let reason = if is_own { RemovalReason::Withdrawn } else { RemovalReason::Forced };
        let owner = self.remove_entry(path, attempt, reason);
        self.mark_seen(session, path);

        if enqueue_status == EnqueueStatus::Unknown {
            // Only the owning session can have a pending enqueue, so the tombstone doesn't need to
            // outlive that session.
            let keeper = owner.unwrap_or(session);
            let key = (Arc::clone(path), attempt);
            if let Some(record) = self.sessions.get_mut(&keeper) {
                record.tombstones.insert(key.clone());
                self.tombstones.insert(key, keeper);
            }
        }

        match owner {
            Some(_) => Ok(WithdrawOutcome::Removed),
            None => Ok(WithdrawOutcome::NotFound),
        }
    }

    /// Removes an entry from its queue and its session. Returns the session's ID.
    pub(crate) fn remove_entry(
        &mut self,
        path: &Arc<KeyPath>,
        attempt: AttemptId,
        reason: RemovalReason,
    ) -> Option<u64> {
        let owner = self.remove_from_queue(path, attempt, reason)?;
        if let Some(record) = self.sessions.get_mut(&owner) {
            record.entries.remove(&(Arc::clone(path), attempt));
        }
        Some(owner)
    }

    /// Removes an entry from its queue, but not from its session.
    pub(crate) fn remove_from_queue(
        &mut self,
        path: &Arc<KeyPath>,
        attempt: AttemptId,
        reason: RemovalReason,
    ) -> Option<u64> {
        let revision = self.next_revision();
        let btree_map::Entry::Occupied(mut slot) = self.queues.entry(Arc::clone(path)) else { return None };
        let queue = slot.get_mut();
        let record = queue.entries.remove(&attempt)?;

        let before = queue.contenders.revision();
        let previous = queue.contenders.get(attempt);
        queue.contenders.remove(attempt);
        queue.contenders.set_revision(revision);
        if queue.contenders.is_empty() {
            slot.remove();
            self.emptied_at = revision;
        }

        self.record_change(path, before, attempt, EntryEventKind::Removed(reason), previous);
        self.notify_waiters(&Topic::Entry(Arc::clone(path), attempt));
        self.notify_waiters(&Topic::Queue(Arc::clone(path)));
        Some(record.session)
    }

    /// Removes all entries and tombstones of a queue.
    pub(crate) fn remove_queue(&mut self, path: &Arc<KeyPath>) {
        let attempts: Vec<_> =
            self.contenders(path, |queue| queue.iter().map(|entry| entry.attempt).collect());
        for attempt in attempts {
            self.remove_entry(path, attempt, RemovalReason::Forced);
        }

        let sessions = &mut self.sessions;
        self.tombstones.retain(|key, keeper| {
            let (queue, _) = key;
            let stays = queue != path;
            if !stays && let Some(record) = sessions.get_mut(keeper) {
                record.tombstones.remove(key);
            }
            stays
        });
    }

    pub(crate) fn update_entry(
        &mut self,
        session: u64,
        path: &Arc<KeyPath>,
        change: UpdateEntry,
    ) -> Result<UpdateEntryOutcome, BackendError> {
        self.session(session)?;
        BackendError::check_size("publish", &change.value, MAX_VALUE_BYTES)?;

        let no_entry = || BackendError::new(BackendErrorKind::NoEntry, "the attempt has no entry");
        let version = self.next_revision();
        let queue = self.queues.get_mut(path).ok_or_else(no_entry)?;
        let contender = queue.contenders.get(change.attempt).ok_or_else(no_entry)?;
        let record = queue.entries.get_mut(&change.attempt).ok_or_else(no_entry)?;
        if change.if_version.is_some_and(|expected| expected != record.version) {
            return Ok(UpdateEntryOutcome::VersionDiffers);
        }

        record.value = change.value;
        record.version = version;
        let mode_changed = contender.mode != change.mode;
        let before = queue.contenders.revision();
        if mode_changed {
            queue.contenders.insert(Contender { mode: change.mode, ..contender });
            queue.contenders.set_revision(version);
        }

        self.notify_waiters(&Topic::Entry(Arc::clone(path), change.attempt));
        if mode_changed {
            let kind = EntryEventKind::ModeChanged(change.mode);
            self.record_change(path, before, change.attempt, kind, Some(contender));
            self.notify_waiters(&Topic::Queue(Arc::clone(path)));
        }

        self.mark_seen(session, path);
        Ok(UpdateEntryOutcome::Done { version })
    }

    pub(crate) fn contenders<T>(&self, path: &KeyPath, visit: impl FnOnce(&Contenders) -> T) -> T {
        match self.queues.get(path) {
            Some(queue) => visit(&queue.contenders),
            None => {
                let mut empty = Contenders::default();
                empty.set_revision(self.emptied_at);
                visit(&empty)
            }
        }
    }
}
