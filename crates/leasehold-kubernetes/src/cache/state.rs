//! The sessions and entries of a namespace at a revision.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use leasehold_core::backend::MAX_SESSION_TIME;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::lease::{Lease, Record};

/// The largest plausible clock skew between two API servers.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);

/// The minimum number of revisions from the creation of an entry to an edit that hides it: one for
/// the stamp, and one for the edit.
const MIN_REVISIONS_TO_EDIT: u64 = 2;

/// A session, as observed on this process's monotonic clock.
#[derive(Debug, Clone)]
pub(crate) struct SeenSession {
    pub(crate) lease: Lease,
    /// One TTL after this process first saw the latest renewal.
    pub(crate) expires_at: Instant,
    /// One TTL after the latest renewal, according to the server's wall clock. This is only a hint.
    pub(crate) overdue_at: Instant,
}

impl SeenSession {
    /// Starts the timer for a newly received renewal that was written `age` ago.
    fn new(lease: Lease, ttl: Duration, age: Duration) -> Self {
        let now = Instant::now();
        Self { lease, expires_at: now + ttl, overdue_at: now + ttl.saturating_sub(age) }
    }

    /// Returns `true` if a listing shows the same renewal that is already being timed.
    fn has_same_renewal(&self, listed: &Lease) -> bool {
        let known = &self.lease;
        known.uid == listed.uid && known.record == listed.record && known.revision <= listed.revision
    }
}

/// Change signals for the core's local copies, keyed by queue path or register name.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    senders: HashMap<String, watch::Sender<()>>,
}

impl Signals {
    pub(crate) fn subscribe(&mut self, key: String) -> watch::Receiver<()> {
        // Prune signals that have no receiver before letting the map grow.
        let is_full = self.senders.len() == self.senders.capacity();
        if is_full {
            self.senders.retain(|_, sender| !sender.is_closed());
        }

        self.senders.entry(key).or_default().subscribe()
    }

    pub(crate) fn is_watched(&self, key: &str) -> bool {
        self.senders.get(key).is_some_and(|sender| !sender.is_closed())
    }

    pub(crate) fn send(&self, key: &str) {
        if let Some(sender) = self.senders.get(key) {
            sender.send_replace(());
        }
    }

    pub(crate) fn send_all(&self) {
        for sender in self.senders.values() {
            sender.send_replace(());
        }
    }
}

/// The server's Leases at `revision`. A listing [replaces](Self::load) them, and each event
/// [updates](Self::apply) one.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) revision: u64,
    /// The sessions, keyed by Lease name.
    pub(crate) sessions: HashMap<String, SeenSession>,
    /// The entries, the tombstones and the damaged Leases with an owner, by name.
    pub(crate) owned: HashMap<String, Lease>,
    /// The names of the entries of each non-empty queue.
    pub(crate) queues: HashMap<String, HashSet<String>>,
    /// The uids of entries that came back when an edit was undone. Their successors may have been
    /// granted meanwhile, so the next sweep deletes them.
    pub(crate) reappeared: HashSet<String>,
    pub(crate) queue_signals: Signals,
    pub(crate) register_signals: Signals,
}

impl State {
    /// Returns the entries of a queue, in no particular order.
    pub(crate) fn entries(&self, queue: &str) -> impl Iterator<Item = &Lease> {
        let names = self.queues.get(queue).into_iter().flatten();
        names.filter_map(|name| self.owned.get(name))
    }

    /// Returns the session of a Lease, or `None` if the Lease is due for removal.
    pub(crate) fn owner_of(&self, lease: &Lease) -> Option<&SeenSession> {
        let owner = lease.owner.as_ref()?;
        if self.reappeared.contains(&lease.uid) {
            return None;
        }

        self.sessions.get(owner)
    }

    /// Returns `true` if an entry's mode is compatible with the entries ahead of it.
    pub(crate) fn admits(&self, lease: &Lease) -> bool {
        lease.entry_record().is_some_and(|record| lease.is_admitted_by(self.entries(&record.path)))
    }

    /// Replaces the state with a listing at `revision`.
    pub(super) fn load(&mut self, revision: u64, leases: Vec<Lease>, server_time: Option<SystemTime>) {
        // These steps compare the listing with the old state, so they come first.
        for lease in &leases {
            self.record_if_reappeared(lease);
        }
        self.reappeared.retain(|uid| leases.iter().any(|lease| lease.uid == *uid));

        let old_sessions = std::mem::take(&mut self.sessions);
        self.revision = revision;
        self.owned = HashMap::new();
        self.queues = HashMap::new();

        for lease in leases {
            if let Some(seen) = old_sessions.get(&lease.name)
                && seen.has_same_renewal(&lease)
            {
                // A listing is not a renewal, so the session keeps its deadlines.
                self.sessions.insert(lease.name.clone(), SeenSession { lease, ..*seen });
            } else {
                // Without a plausible age, a session is overdue until its next renewal.
                let age = plausible_age(&lease, server_time).unwrap_or(Duration::MAX);
                self.insert(lease, age);
            }
        }

        self.queue_signals.send_all();
    }

    /// Applies an event, which may be older than the last listing.
    pub(super) fn apply(&mut self, lease: Lease) {
        if lease.is_worth_reading() {
            self.register_signals.send(&lease.name);
        }

        if lease.revision <= self.revision {
            return;
        }

        self.record_if_reappeared(&lease);
        self.revision = lease.revision;

        // An edit by another program is not a renewal, so the session keeps its deadlines.
        if !lease.is_deleted
            && let Some(seen) = self.sessions.get_mut(&lease.name)
            && seen.lease.record == lease.record
        {
            seen.lease = lease;
            return;
        }

        // A session that has ended may have entries in any queue.
        let old_session = self.sessions.remove(&lease.name);
        let is_live_session = lease.is_session() && !lease.is_deleted;
        if old_session.is_some() && !is_live_session {
            self.queue_signals.send_all();
        }

        self.remove_owned(&lease.name);
        self.insert(lease, Duration::ZERO);
    }

    /// Records that an entry has reappeared if it predates this state but is missing from it. An
    /// entry that no other program has edited can only be missing because the watch skipped it.
    fn record_if_reappeared(&mut self, lease: &Lease) {
        let Some(entry) = lease.contender() else { return };
        if lease.is_deleted || !lease.is_edited {
            return;
        }

        // This state must be past the creation, the stamp and the edit.
        let earliest_edit = entry.position.saturating_add(MIN_REVISIONS_TO_EDIT);
        let is_old = (earliest_edit..lease.revision).contains(&self.revision);
        if is_old && !self.has_entry(&lease.name) {
            self.reappeared.insert(lease.uid.clone());
        }
    }

    fn has_entry(&self, name: &str) -> bool {
        self.owned.get(name).is_some_and(|lease| lease.entry_record().is_some())
    }

    /// Adds a session that was renewed `age` ago, or a Lease with an owner. Ignores all others.
    fn insert(&mut self, lease: Lease, age: Duration) {
        if lease.is_deleted {
            return;
        }

        if let Some(Record::Session { ttl_ms, .. }) = lease.record {
            let ttl = Duration::from_millis(ttl_ms).min(MAX_SESSION_TIME);
            let seen = SeenSession::new(lease, ttl, age);
            self.sessions.insert(seen.lease.name.clone(), seen);
        } else if lease.owner.is_some() {
            self.insert_owned(lease);
        }
    }

    /// Adds a Lease with an owner. An entry also joins its queue.
    fn insert_owned(&mut self, lease: Lease) {
        if let Some(Record::Entry(entry)) = &lease.record {
            let names = self.queues.entry(entry.path.clone()).or_default();
            names.insert(lease.name.clone());
            self.queue_signals.send(&entry.path);
        }

        self.owned.insert(lease.name.clone(), lease);
    }

    /// Removes a Lease with an owner. An entry also leaves its queue.
    fn remove_owned(&mut self, name: &str) {
        let Some(lease) = self.owned.remove(name) else { return };
        let Some(Record::Entry(entry)) = lease.record else { return };

        if let Some(names) = self.queues.get_mut(&entry.path) {
            let was_queued = names.remove(name);
            if was_queued && names.is_empty() {
                self.queues.remove(&entry.path);
            }
        }

        self.queue_signals.send(&entry.path);
    }
}

/// Returns the time since a Lease was written, according to the servers' wall clocks.
fn plausible_age(lease: &Lease, server_time: Option<SystemTime>) -> Option<Duration> {
    let now = server_time?;
    let written_at = lease.written_at?;
    if written_at > now + MAX_CLOCK_SKEW {
        return None;
    }

    Some(now.duration_since(written_at).unwrap_or_default())
}
