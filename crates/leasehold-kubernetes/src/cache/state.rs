//! The sessions and entries of a namespace at a revision.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use leasehold_core::backend::{Contenders, MAX_SESSION_TIME};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::lease::{Lease, Record};

/// The difference between the clocks of two API servers that is still plausible.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);

/// A session, as observed on this process's monotonic clock.
#[derive(Debug, Clone)]
pub(crate) struct SeenSession {
    pub(crate) lease: Lease,
    /// A TTL after the last renewal was first received.
    pub(crate) expires_at: Instant,
    /// A TTL after the last renewal, according to the server's wall clock. Only a hint.
    pub(crate) overdue_at: Instant,
}

/// The signals to the replicas of the core, by path or by name.
#[derive(Debug, Default)]
pub(crate) struct Signals(HashMap<String, watch::Sender<()>>);

impl Signals {
    pub(crate) fn subscribe(&mut self, key: String) -> watch::Receiver<()> {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, signal| !signal.is_closed());
        }
        self.0.entry(key).or_default().subscribe()
    }

    pub(crate) fn is_watched(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|signal| !signal.is_closed())
    }

    pub(crate) fn send(&self, key: &str) {
        self.0.get(key).inspect(|signal| signal.send_replace(()));
    }

    pub(crate) fn send_all(&self) {
        self.0.values().for_each(|signal| signal.send_replace(()));
    }
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) revision: u64,
    /// The highest revision that was seen before the revisions went back. `None` once a listing has
    /// passed it.
    pub(super) forgotten_revision: Option<u64>,
    /// By the name of the Lease.
    pub(crate) sessions: HashMap<String, SeenSession>,
    /// The entries, the tombstones and the damaged Leases with an owner, by name.
    pub(crate) owned: HashMap<String, Lease>,
    /// The names of the entries of each non-empty queue.
    pub(crate) queues: HashMap<String, HashSet<String>>,
    /// The uids of entries that came back when an edit was undone. Their successors may have been
    /// granted meanwhile, so the next sweep deletes them.
    pub(crate) returned: HashSet<String>,
    pub(crate) queue_signals: Signals,
    pub(crate) register_signals: Signals,
}

impl State {
    pub(crate) fn entries(&self, queue: &str) -> impl Iterator<Item = &Lease> {
        self.queues.get(queue).into_iter().flatten().filter_map(|name| self.owned.get(name))
    }

    /// Returns the session of a Lease, or `None` if the Lease is due for removal.
    pub(crate) fn owner_of(&self, lease: &Lease) -> Option<&SeenSession> {
        self.sessions.get(lease.owner.as_ref()?).filter(|_| !self.returned.contains(&lease.uid))
    }

    /// Returns `true` if the entries ahead of an entry admit its mode.
    pub(crate) fn admits(&self, lease: &Lease) -> bool {
        let (Some(record), Some(own)) = (lease.entry_record(), lease.contender()) else { return false };
        let all = self.entries(&record.path).filter_map(Lease::contender);
        let ahead = all.filter(|other| other.position < own.position && other.attempt != own.attempt);
        ahead.collect::<Contenders>().admits(own.mode)
    }

    /// Notes a change of an entry that is older than this state, but is no entry here.
    fn note_return(&mut self, lease: &Lease) {
        // This state must be past the creation, the stamp and the edit.
        let is_old = lease
            .contender()
            .is_some_and(|entry| (entry.position.saturating_add(2)..lease.revision).contains(&self.revision));
        if is_old
            && self.forgotten_revision.is_none()
            && !lease.is_deleted
            && self.owned.get(&lease.name).and_then(Lease::entry_record).is_none()
        {
            self.returned.insert(lease.uid.clone());
        }
    }

    pub(super) fn load(&mut self, revision: u64, leases: Vec<Lease>, server_time: Option<SystemTime>) {
        leases.iter().for_each(|lease| self.note_return(lease));
        self.returned.retain(|uid| leases.iter().any(|lease| lease.uid == *uid));
        let went_back_from = (revision < self.revision).then_some(self.revision);
        self.forgotten_revision =
            self.forgotten_revision.max(went_back_from).filter(|high| revision <= *high);
        let before = std::mem::take(&mut self.sessions);
        self.revision = revision;
        self.owned = HashMap::new();
        self.queues = HashMap::new();
        for lease in leases {
            let is_same = |old: &Lease| {
                old.uid == lease.uid && old.record == lease.record && old.revision <= lease.revision
            };
            if let Some(seen) = before.get(&lease.name).filter(|seen| is_same(&seen.lease)) {
                self.sessions.insert(lease.name.clone(), SeenSession { lease, ..*seen });
                continue;
            }
            // Without a plausible age, the session is overdue until its next renewal.
            let age = server_time.zip(lease.written_at).filter(|(now, then)| *then <= *now + MAX_CLOCK_SKEW);
            self.insert(
                lease,
                age.map_or(Duration::MAX, |(now, then)| now.duration_since(then).unwrap_or_default()),
            );
        }
        self.queue_signals.send_all();
    }

    /// Applies an event, which may be older than the last listing.
    pub(super) fn apply(&mut self, lease: Lease) {
        // A waiter that read a staged write would race with its writer.
        if lease.is_deleted || lease.register_record().is_none_or(|record| record.staged.is_none()) {
            self.register_signals.send(&lease.name);
        }
        if lease.revision <= self.revision {
            return;
        }
        self.note_return(&lease);
        self.revision = lease.revision;
        // A foreign edit is no renewal.
        if let Some(seen) = self.sessions.get_mut(&lease.name).filter(|_| !lease.is_deleted)
            && seen.lease.record == lease.record
        {
            seen.lease = lease;
            return;
        }
        if self.sessions.remove(&lease.name).is_some() && (lease.is_deleted || !lease.is_session()) {
            self.queue_signals.send_all();
        }
        if let Some(Record::Entry(old)) = self.owned.remove(&lease.name).and_then(|old| old.record) {
            if self
                .queues
                .get_mut(&old.path)
                .is_some_and(|names| names.remove(&lease.name) && names.is_empty())
            {
                self.queues.remove(&old.path);
            }
            self.queue_signals.send(&old.path);
        }
        self.insert(lease, Duration::ZERO);
    }

    fn insert(&mut self, lease: Lease, age: Duration) {
        match &lease.record {
            _ if lease.is_deleted => {}
            Some(Record::Session { ttl_ms, .. }) => {
                let now = Instant::now();
                let ttl = Duration::from_millis(*ttl_ms).min(MAX_SESSION_TIME);
                let expires_at = now + ttl;
                let overdue_at = now + ttl.saturating_sub(age);
                self.sessions.insert(lease.name.clone(), SeenSession { lease, expires_at, overdue_at });
            }
            record if lease.owner.is_some() => {
                if let Some(Record::Entry(entry)) = record {
                    self.queues.entry(entry.path.clone()).or_default().insert(lease.name.clone());
                    self.queue_signals.send(&entry.path);
                }
                self.owned.insert(lease.name.clone(), lease);
            }
            _ => {}
        }
    }
}
