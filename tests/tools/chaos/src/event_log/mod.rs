//! Changes to queues and sessions, read from the service itself instead of its clients.

pub(crate) mod etcd;
pub(crate) mod kubernetes;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod sqlite;
pub(crate) mod zookeeper;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::Mode;
use leasehold_core::backend::sync::Mutex;
use leasehold_history::{EventKind, Recorder, RemovalCause};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A recorder of the service's changes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EventLog {
    namespace: Arc<str>,
    recorder: Recorder,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    seen: Mutex<ObservedState>,
    /// Grows with every session that ends.
    ended: watch::Sender<usize>,
    readers: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
struct ObservedState {
    /// By queue and entry.
    entries: BTreeMap<(String, String), ObservedEntry>,
    /// The expiry time of each session.
    expired: HashMap<String, u64>,
    /// Sessions that ended for any reason.
    ended_sessions: HashSet<String>,
    /// The sessions and entries that a fault is about to remove. An entry needs both name and key
    /// for identification: its key can change, and entries can share or reuse a key.
    forced_sessions: HashSet<String>,
    forced_entries: HashSet<(String, String)>,
}

/// An entry that exists at the service.
#[derive(Debug, Clone)]
pub struct ObservedEntry {
    /// The queue.
    pub lock: String,
    /// The entry's name in the history.
    pub entry: String,
    /// The entry's key at the service.
    pub key: String,
    /// The owning session.
    pub session: String,
    /// The order in its fencing token.
    pub order: u64,
    /// The position in the queue.
    pub position: u64,
    /// The requested mode.
    pub mode: Mode,
}

impl EventLog {
    /// Creates an empty event log.
    pub fn new(namespace: &str, recorder: Recorder) -> Self {
        let shared =
            Shared { seen: Mutex::default(), ended: watch::Sender::new(0), readers: Mutex::default() };
        Self { namespace: namespace.into(), recorder, shared: Arc::new(shared) }
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Registers a reader task for `close` to abort.
    pub(crate) fn reader(&self, task: JoinHandle<()>) {
        self.shared.readers.lock().push(task);
    }

    /// Stops all readers.
    pub fn close(&self) {
        let mut readers = self.shared.readers.lock();
        readers.drain(..).for_each(|reader| reader.abort());
    }

    pub(crate) fn created(&self, entry: ObservedEntry) {
        let ObservedEntry { lock, entry: name, order, position, mode, .. } = entry.clone();
        self.shared.seen.lock().entries.insert((lock.clone(), name.clone()), entry);
        self.recorder.record(EventKind::EntryCreated { lock, entry: name, order, position, mode });
    }

    pub(crate) fn changed(&self, lock: &str, entry: &str, mode: Mode) {
        let mut seen = self.shared.seen.lock();
        let Some(known) = seen.entries.get_mut(&(lock.to_owned(), entry.to_owned())) else { return };
        if std::mem::replace(&mut known.mode, mode) != mode {
            self.recorder.record(EventKind::EntryChanged { lock: lock.into(), entry: entry.into(), mode });
        }
    }

    /// Records an entry's new key and mode.
    pub(crate) fn replaced(&self, lock: &str, entry: &str, key: &str, mode: Mode) {
        if let Some(known) = self.shared.seen.lock().entries.get_mut(&(lock.to_owned(), entry.to_owned())) {
            known.key = key.to_owned();
        }
        self.changed(lock, entry, mode);
    }

    /// Records the removal of an entry from a live session.
    pub(crate) fn removed(&self, lock: &str, entry: &str) {
        let mut seen = self.shared.seen.lock();
        let Some(known) = seen.entries.remove(&(lock.to_owned(), entry.to_owned())) else { return };
        let forced = seen.forced_entries.remove(&(known.entry, known.key));
        let why = if forced { RemovalCause::Forced } else { RemovalCause::Withdrawn };
        self.recorder.record(EventKind::EntryRemoved { lock: lock.into(), entry: entry.into(), why });
    }

    /// Records the end of a session and its entries. `by_owner` is `true` if the service reports
    /// that the owner closed the session.
    pub(crate) fn session_ended(&self, session: &str, by_owner: bool) {
        let mut seen = self.shared.seen.lock();
        let why = match (seen.forced_sessions.contains(session), by_owner) {
            (true, _) => RemovalCause::Forced,
            (false, true) => RemovalCause::Withdrawn,
            (false, false) => RemovalCause::Expired,
        };

        let of_it = seen.entries.iter().filter(|(_, entry)| entry.session == session);
        let gone: Vec<_> = of_it.map(|(name, _)| name.clone()).collect();
        for name in gone {
            seen.entries.remove(&name);
            let (lock, entry) = name;
            self.recorder.record(EventKind::EntryRemoved { lock, entry, why });
        }

        let now = self.recorder.nanos(leasehold_core::backend::Clock::system().now());
        if why == RemovalCause::Expired {
            seen.expired.insert(session.to_owned(), now);
        }
        seen.ended_sessions.insert(session.to_owned());

        drop(seen);
        self.shared.ended.send_modify(|ended| *ended += 1);
    }

    /// Records that this session is about to be forcibly terminated.
    pub fn force_session(&self, session: &str) {
        self.shared.seen.lock().forced_sessions.insert(session.to_owned());
    }

    /// Marks the coming removal of this entry as forced.
    pub fn force_entry(&self, entry: &ObservedEntry) {
        self.shared.seen.lock().forced_entries.insert((entry.entry.clone(), entry.key.clone()));
    }

    /// Returns the existing entries.
    pub fn entries(&self) -> Vec<ObservedEntry> {
        self.shared.seen.lock().entries.values().cloned().collect()
    }

    /// Returns the session of each queue's first entry, usually the holder. Skips semaphores.
    pub fn first_sessions(&self) -> Vec<String> {
        let seen = self.shared.seen.lock();
        let mut firsts: BTreeMap<&str, &ObservedEntry> = BTreeMap::new();
        for entry in seen.entries.values().filter(|entry| !matches!(entry.mode, Mode::Permits { .. })) {
            let first = firsts.entry(&entry.lock).or_insert(entry);
            if entry.position < first.position {
                *first = entry;
            }
        }
        firsts.into_values().map(|entry| entry.session.clone()).collect()
    }

    /// Waits up to `at_most` for these sessions to expire or close.
    pub async fn wait_for_sessions_to_end(&self, sessions: &[String], at_most: Duration) {
        let mut ended = self.shared.ended.subscribe();
        let all = ended.wait_for(|_| {
            let seen = self.shared.seen.lock();
            sessions.iter().all(|session| seen.ended_sessions.contains(session))
        });
        let _ = tokio::time::timeout(at_most, all).await;
    }

    /// Returns `true` if the session has ended.
    pub fn has_session_ended(&self, session: &str) -> bool {
        self.shared.seen.lock().ended_sessions.contains(session)
    }

    /// Returns the expired sessions with their expiry times. Includes closed sessions if the
    /// service does not distinguish them.
    pub fn expired(&self) -> HashMap<String, u64> {
        self.shared.seen.lock().expired.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On Redis, all entries of a namespace share a key.
    #[test]
    fn forced_removal_is_tracked_per_entry_not_per_key() {
        let recorder = Recorder::in_memory("tap", leasehold_core::backend::Clock::system());
        let event_log = EventLog::new("chaos", recorder.clone());
        let entry = |name: &str, order| ObservedEntry {
            lock: "chaos/locks/a".into(),
            entry: name.into(),
            key: "entries".into(),
            session: name.into(),
            order,
            position: order,
            mode: Mode::Exclusive,
        };

        let entries = [entry("a", 1), entry("b", 2), entry("c", 3)];
        entries.iter().cloned().for_each(|entry| event_log.created(entry));
        event_log.force_entry(&entries[0]);
        event_log.force_entry(&entries[2]);
        entries.iter().for_each(|entry| event_log.removed(&entry.lock, &entry.entry));

        let removals = recorder.events().into_iter().filter_map(|event| match event.kind {
            EventKind::EntryRemoved { why, .. } => Some(why),
            _ => None,
        });
        assert_eq!(
            removals.collect::<Vec<_>>(),
            [RemovalCause::Forced, RemovalCause::Withdrawn, RemovalCause::Forced]
        );
    }
}
