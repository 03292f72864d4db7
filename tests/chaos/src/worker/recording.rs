//! Writes down what the sessions of a backend believe, and which session an entry is in.
//!
//! # Implementation
//!
//! A grant shows its token and not its session, whose deadlines are the hold's. So the answers of `enqueue` are looked at: they have the order
//! that the token has. A grant whose entry no answer told of (it was lost, and the entry found again in the queue) is one of the newest
//! session: nothing is granted in a session that is over.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use leasehold_core::sync::Mutex;
use leasehold_core::{
    AttemptId, BackendError, EnqueueOutcome, EnqueueStatus, Entry, KeyPath, NewEntry, Queue, Session,
    UpdateEntry, UpdateEntryOutcome, VisitContenders, WatchTarget, WithdrawOutcome,
};
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::hooks::BackendHooks;

/// What is said of a session that its owner has closed.
pub(crate) const CLOSED: &str = "Closed";

/// The sessions that one coordinator has had, and what is in them.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<EntrySessions>);

#[derive(Debug, Default)]
struct EntrySessions {
    newest: Option<String>,
    /// By queue and order: the newest, and those before.
    entries: HashMap<(String, u64), String>,
    earlier: HashMap<(String, u64), String>,
}

/// So many entries are remembered at least; a grant comes soon after its entry.
const REMEMBERED: usize = 5000;

impl Sessions {
    /// The session that holds the entry of this order.
    pub(crate) fn session_of(&self, lock: &str, order: u64) -> Option<String> {
        let known = self.0.lock();
        let entry = (lock.to_owned(), order);
        known.entries.get(&entry).or(known.earlier.get(&entry)).or(known.newest.as_ref()).cloned()
    }
}

/// Writes down what the sessions of a backend believe.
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
        // From now on the owner does not rely on the session. Entries that the service removes after this were closed, not expired.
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
}
