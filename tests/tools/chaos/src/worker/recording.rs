//! Records the liveness of a backend's sessions, and the session of each entry.
//!
//! # Implementation
//!
//! 1. A hold has the deadlines of its session, but a grant shows only a token.
//! 2. The reply to `enqueue` contains the token's order, which links the token to a session.
//! 3. If that reply was lost and the entry was found in the queue, the grant belongs to the newest
//!    session, since no lock is granted to an expired or closed one.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, EnqueueOutcome, KeyPath, Queue, Session};
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::hooks::{BackendHooks, after_enqueue};

/// The recorded reason for a session closed by its owner.
pub(crate) const CLOSED: &str = "Closed";

/// A coordinator's sessions and their entries.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<EntrySessions>);

#[derive(Debug, Default)]
struct EntrySessions {
    newest: Option<String>,
    /// The sessions of recent entries, by queue and order. `earlier` is the previous generation.
    entries: HashMap<(String, u64), String>,
    earlier: HashMap<(String, u64), String>,
}

/// The minimum number of remembered entries. A grant follows soon after its entry.
const REMEMBERED: usize = 5000;

impl Sessions {
    fn record(&self, lock: &str, order: u64, session: &str) {
        let mut known = self.0.lock();
        if known.entries.len() >= REMEMBERED {
            known.earlier = std::mem::take(&mut known.entries);
        }
        known.entries.insert((lock.to_owned(), order), session.to_owned());
    }

    /// Returns the session of the entry with this order.
    pub(crate) fn session_of(&self, lock: &str, order: u64) -> Option<String> {
        let known = self.0.lock();
        let entry = (lock.to_owned(), order);
        known.entries.get(&entry).or(known.earlier.get(&entry)).or(known.newest.as_ref()).cloned()
    }
}

/// Backend hooks that record the liveness of sessions.
#[derive(Clone)]
pub(crate) struct SessionRecorder {
    pub(crate) recorder: Recorder,
    pub(crate) sessions: Arc<Sessions>,
}

#[async_trait]
impl BackendHooks for SessionRecorder {
    async fn on_session_opened(&self, session: &Arc<dyn Session>) -> Result<(), BackendError> {
        let id = session.id();
        println!("session {id}");
        self.sessions.0.lock().newest = Some(id.clone());
        tokio::spawn(self.recorder.clone().record_session(id, Arc::clone(session.liveness())));
        Ok(())
    }

    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        let sessions = Arc::clone(&self.sessions);
        let lock = path.to_string();
        let id = session.id();
        after_enqueue(session.queue(path), move |reply| {
            if let Ok(EnqueueOutcome::Placed { order, .. }) = reply {
                sessions.record(&lock, *order, &id);
            }
            std::future::ready(())
        })
    }

    fn on_session_close(&self, session: &Arc<dyn Session>) {
        // The owner no longer relies on the session, so later removals do not count as expiries.
        self.recorder.record(EventKind::SessionLost { session: session.id(), reason: CLOSED.into() });
    }
}
