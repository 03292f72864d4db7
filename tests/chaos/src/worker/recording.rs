//! Records the liveness of a backend's sessions, and the session of each entry.
//!
//! # Implementation
//!
//! 1. A hold has the deadlines of its session, but a grant shows only a token.
//! 2. The reply to `enqueue` contains the token's order, which links the token to a session.
//! 3. If this reply was lost and the entry was found in the queue, the grant belongs to the newest
//!    session. An ended session gets no grant.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use leasehold_core::sync::Mutex;
use leasehold_core::{
    AttemptId, BackendError, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, KeyPath, NewEntry,
    Queue, Session, UpdateEntry, UpdateEntryOutcome, VisitContenders, WatchTarget, WithdrawOutcome,
};
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::hooks::BackendHooks;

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
        Arc::new(RecordingQueue {
            inner: session.queue(path),
            lock: path.to_string(),
            session: session.id(),
            sessions: Arc::clone(&self.sessions),
        })
    }

    fn on_session_close(&self, session: &Arc<dyn Session>) {
        // The owner no longer relies on the session, so later removals do not count as expiries.
        self.recorder.record(EventKind::SessionLost { session: session.id(), reason: CLOSED.into() });
    }
}

struct RecordingQueue {
    inner: Arc<dyn Queue>,
    lock: String,
    session: String,
    sessions: Arc<Sessions>,
}

impl RecordingQueue {
    fn record_entry_session(&self, order: u64) {
        let mut known = self.sessions.0.lock();
        if known.entries.len() >= REMEMBERED {
            known.earlier = std::mem::take(&mut known.entries);
        }
        known.entries.insert((self.lock.clone(), order), self.session.clone());
    }
}

#[async_trait]
impl Queue for RecordingQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        let enqueued = self.inner.enqueue(entry).await?;
        if let EnqueueOutcome::Placed { order, .. } = &enqueued {
            self.record_entry_session(*order);
        }
        Ok(enqueued)
    }

    async fn contenders(&self, look: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.contenders(look).await
    }

    async fn changed(&self, interest: WatchTarget) -> Result<(), BackendError> {
        self.inner.changed(interest).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        certainty: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.inner.withdraw(attempt, certainty).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        self.inner.update_entry(change).await
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        self.inner.entry(attempt).await
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        self.inner.entries().await
    }

    async fn reload(&self) {
        self.inner.reload().await;
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.inner.confirm_grant(attempt)
    }
}
