//! The client used by the contract cases, with helpers for reading and waiting.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contenders, EnqueueOutcome, EnqueueStatus, Entry, KeyKind,
    KeyPath, Mode, NewEntry, Queue, QueueScope, RegisterWrite, Session, UpdateEntry, UpdateEntryOutcome,
    WatchTarget, WithdrawOutcome,
};
use tokio::time::{Instant, sleep};

use super::TestService;
use crate::fixture::LIST_KEYS_HINT;
pub(super) use crate::fixture::{Fixture, QUIET_PERIOD, TEST_TIMEOUT, new_attempt, soon, wait_until};
use crate::test_timeout::within_test_timeout;

/// How far a busy machine may overrun a time limit.
pub(super) const SLACK: Duration = Duration::from_secs(10);

/// Retries an operation while it fails with a transient error.
pub(super) async fn retry_transient<T>(
    what: &str,
    operation: impl AsyncFn() -> Result<T, BackendError>,
) -> T {
    soon(what, async {
        loop {
            match operation().await {
                Ok(answer) => return answer,
                Err(error) if error.is_transient() => sleep(Duration::from_millis(20)).await,
                Err(error) => panic!("{what}: {error:?}"),
            }
        }
    })
    .await
}

#[track_caller]
pub(super) fn assert_fails<T>(outcome: Result<T, BackendError>, kind: BackendErrorKind) {
    let Err(error) = outcome else { panic!("expected {kind:?}, but the call succeeded") };
    assert_eq!(error.kind(), kind, "{error:?}");
}

impl Fixture {
    /// Creates the fixture of a contract case. Any of these cases may end a session.
    pub(super) fn for_contract(service: Arc<dyn TestService>) -> Self {
        Self::new(&service).with_session_kills()
    }

    pub(super) fn register(&self, name: &str) -> KeyPath {
        self.path_of(KeyKind::Register, name)
    }

    /// Returns a client for the queue `q`, with its own session.
    pub(super) async fn client(&self) -> QueueClient {
        QueueClient::new(self.session().await, &self.path("q"))
    }

    /// Like `client`, but unaffected by network faults.
    pub(super) async fn direct_client(&self) -> QueueClient {
        QueueClient::new(self.direct_session().await, &self.path("q"))
    }

    /// Returns this fixture's keys that contain the id of `attempt`.
    pub(super) async fn keys_of(&self, attempt: AttemptId) -> Vec<String> {
        let mut keys = self.service.list_keys(self.namespace.as_str()).await;
        keys.retain(|key| key.contains(&attempt.to_string()));
        keys
    }

    /// Polls until the service has no keys of `attempt`.
    pub(super) async fn wait_until_no_keys_of(&self, attempt: AttemptId) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let left = self.keys_of(attempt).await;
            if left.is_empty() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "timed out after {TEST_TIMEOUT:?} waiting for {left:?} to be removed. {LIST_KEYS_HINT}"
            );
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// A session and its handle to a queue.
#[derive(Clone)]
pub(super) struct QueueClient {
    pub(super) session: Arc<dyn Session>,
    pub(super) queue: Arc<dyn Queue>,
}

impl QueueClient {
    pub(super) fn new(session: Arc<dyn Session>, path: &KeyPath) -> Self {
        let queue = session.queue(path);
        Self { session, queue }
    }

    pub(super) async fn try_enqueue(&self, new: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        soon("an enqueue finishes", self.queue.enqueue(new)).await
    }

    /// Enqueues an entry and returns its order.
    pub(super) async fn enqueue(&self, attempt: AttemptId, mode: Mode) -> u64 {
        let placed = self.try_enqueue(entry(attempt, mode)).await.expect("an enqueue succeeds");
        order_of(&placed)
    }

    pub(super) async fn enqueue_exclusive(&self, attempt: AttemptId) -> u64 {
        self.enqueue(attempt, Mode::Exclusive).await
    }

    /// Enqueues an exclusive entry for a new attempt, and returns the attempt.
    pub(super) async fn enqueue_new(&self) -> AttemptId {
        let attempt = new_attempt();
        self.enqueue_exclusive(attempt).await;
        attempt
    }

    pub(super) async fn enqueue_with_retries(&self, attempt: AttemptId) -> u64 {
        let enqueue = || self.queue.enqueue(entry(attempt, Mode::Exclusive));
        order_of(&retry_transient("a repeated enqueue", enqueue).await)
    }

    pub(super) async fn withdraw_with_retries(&self, attempt: AttemptId) {
        retry_transient("a withdrawal", || self.queue.withdraw(attempt, EnqueueStatus::Confirmed)).await;
    }

    /// Enqueues an entry only if it is granted immediately, and returns its order.
    pub(super) async fn enqueue_if_free(&self, attempt: AttemptId, mode: Mode) -> Option<u64> {
        let new = NewEntry { only_if_free: true, ..entry(attempt, mode) };
        match self.try_enqueue(new).await.expect("an enqueue succeeds") {
            EnqueueOutcome::Placed { order, .. } => Some(order),
            EnqueueOutcome::Busy => None,
        }
    }

    /// Deletes the queue as an administrator would. The service need not report this, so the client
    /// reloads, as the engine does.
    pub(super) async fn remove_queue(&self, fixture: &Fixture, path: &KeyPath) {
        fixture.service.remove_queue(path).await;
        soon("the queue is reloaded", self.queue.reload()).await;
    }

    pub(super) async fn try_contenders(&self) -> Result<Contenders, BackendError> {
        let mut views = Vec::new();
        // The boxed `soon` is not `Send`, and spawned waiters call this method too.
        within_test_timeout(
            "a view finishes",
            self.queue.view(QueueScope::Whole, &mut |queue| views.push(queue.clone())),
        )
        .await?;
        assert_eq!(views.len(), 1, "a successful read calls the visitor exactly once");
        Ok(views.remove(0))
    }

    pub(super) async fn contenders(&self) -> Contenders {
        self.try_contenders().await.expect("contenders are shown")
    }

    /// Returns the attempts in queue order, as this session currently sees them.
    pub(super) async fn attempts(&self) -> Vec<AttemptId> {
        self.contenders().await.iter().map(|entry| entry.attempt).collect()
    }

    /// Waits until this session sees exactly these attempts.
    pub(super) async fn wait_for_attempts(&self, what: &str, attempts: &[AttemptId]) {
        self.wait_for_queue(what, |seen| seen.iter().map(|entry| entry.attempt).eq(attempts.iter().copied()))
            .await;
    }

    /// Watches the whole queue until this session's view satisfies `predicate`.
    pub(super) async fn wait_for_queue(&self, what: &str, predicate: impl Fn(&Contenders) -> bool) {
        soon(what, async {
            loop {
                let seen = self.contenders().await;
                if predicate(&seen) {
                    return;
                }
                self.changed(WatchTarget::Queue { revision: seen.revision() }).await;
            }
        })
        .await;
    }

    pub(super) async fn changed(&self, target: WatchTarget) {
        let waited = soon(&format!("{target:?} resolves"), self.queue.wait(QueueScope::Whole, target)).await;
        waited.unwrap_or_else(|error| panic!("{target:?}: {error:?}"));
    }

    /// Waits until the entry's mode satisfies `predicate`. Loops, because `wait` may return early.
    pub(super) async fn wait_for_entry(
        &self,
        attempt: AttemptId,
        what: &str,
        predicate: impl Fn(Option<Mode>) -> bool,
    ) {
        soon(what, async {
            loop {
                let seen = self.contenders().await;
                let mode = seen.get(attempt).map(|entry| entry.mode);
                if predicate(mode) {
                    return;
                }
                // Watch the whole queue for a missing entry, because the entry may appear between
                // the read and the wait.
                let target = match mode {
                    Some(mode) => WatchTarget::Entry { attempt, mode, version: None },
                    None => WatchTarget::Queue { revision: seen.revision() },
                };
                self.changed(target).await;
            }
        })
        .await;
    }

    pub(super) async fn wait_until_deleted(&self, attempt: AttemptId) {
        self.wait_for_entry(attempt, "the entry is deleted", |mode| mode.is_none()).await;
    }

    pub(super) async fn withdraw(&self, attempt: AttemptId) -> WithdrawOutcome {
        self.withdraw_as(attempt, EnqueueStatus::Confirmed).await
    }

    pub(super) async fn withdraw_as(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> WithdrawOutcome {
        soon("a withdrawal finishes", self.queue.withdraw(attempt, enqueue_status))
            .await
            .expect("a withdrawal succeeds")
    }

    pub(super) async fn try_update_entry(
        &self,
        change: UpdateEntry,
    ) -> Result<UpdateEntryOutcome, BackendError> {
        soon("an update finishes", self.queue.update_entry(change)).await
    }

    /// Updates an entry unconditionally and returns the new version.
    pub(super) async fn update_entry(&self, attempt: AttemptId, mode: Mode, value: impl Into<Bytes>) -> u64 {
        let change = UpdateEntry { attempt, mode, value: value.into(), if_version: None };
        match self.try_update_entry(change).await.expect("an update succeeds") {
            UpdateEntryOutcome::Done { version } => version,
            UpdateEntryOutcome::VersionDiffers => panic!("`VersionDiffers` without `if_version`"),
        }
    }

    pub(super) async fn entries(&self) -> Vec<Entry> {
        soon("entries finishes", self.queue.entries()).await.expect("the entries are read")
    }

    pub(super) async fn entry(&self, attempt: AttemptId) -> Entry {
        let entries = self.entries().await;
        entries.into_iter().find(|entry| entry.attempt == attempt).expect("the entry exists")
    }
}

pub(super) fn entry(attempt: AttemptId, mode: Mode) -> NewEntry {
    NewEntry { attempt, mode, value: Bytes::from_static(b"value"), only_if_free: false }
}

pub(super) fn attempts_of(contenders: &Contenders) -> Vec<AttemptId> {
    contenders.iter().map(|contender| contender.attempt).collect()
}

pub(super) fn order_of(placed: &EnqueueOutcome) -> u64 {
    match placed {
        EnqueueOutcome::Placed { order, .. } => *order,
        EnqueueOutcome::Busy => panic!("`Busy` without `only_if_free`"),
    }
}

pub(super) fn deletion_of(attempt: AttemptId) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None }
}

pub(super) fn write(value: impl Into<Bytes>, if_version: Option<u64>) -> RegisterWrite {
    RegisterWrite { value: value.into(), if_version, if_held: None }
}
