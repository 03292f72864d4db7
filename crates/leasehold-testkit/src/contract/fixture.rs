//! What the cases stand on: a fresh namespace, sessions, short ways to look and to wait.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::{
    AttemptId, AttemptIds, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, Entry, KeyPath, Kind,
    LockBackend, Mode, Namespace, NewEntry, Queue, RegisterWrite, Session, SessionOptions, UpdateEntry,
    UpdateEntryOutcome, WatchTarget, WithdrawOutcome,
};
use tokio::time::{Instant, sleep};

use super::TestService;
pub(super) use crate::fixture::{QUIET_PERIOD, TEST_TIMEOUT, soon};

/// The time by which a busy machine may exceed a limit.
pub(super) const SLACK: Duration = Duration::from_secs(10);

/// Repeats an operation while the service is not reached.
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

/// A namespace of its own on a test service.
pub(super) struct ContractFixture {
    pub(super) service: Arc<dyn TestService>,
    pub(super) namespace: Namespace,
    ids: AttemptIds,
    ttl: Duration,
    request_timeout: Duration,
}

impl ContractFixture {
    pub(super) fn new(service: Arc<dyn TestService>) -> Self {
        let ids = AttemptIds::new().expect("randomness");
        let namespace = Namespace::parse(&format!("contract/{}", ids.next())).expect("a sound namespace");
        // Several times the shortest one: a machine that stands still for some seconds must not end a session.
        let ttl = service.ttl() * 3;
        Self { service, namespace, ids, ttl, request_timeout: TEST_TIMEOUT }
    }

    /// For a case in which a session expires.
    pub(super) fn with_expiry(mut self) -> Self {
        self.ttl = self.service.ttl() * 2;
        self
    }

    /// For a case in which connections are cut or the service restarts, and no session expires: requests without an answer are given up while the session lives.
    pub(super) fn with_cuts(mut self) -> Self {
        self.ttl = TEST_TIMEOUT / 2;
        self.request_timeout = (self.service.ttl() * 2).min(TEST_TIMEOUT / 4);
        self
    }

    pub(super) fn attempt(&self) -> AttemptId {
        self.ids.next()
    }

    pub(super) fn path(&self, name: &str) -> KeyPath {
        KeyPath::new(&self.namespace, Kind::Lock, name).expect("a sound name")
    }

    pub(super) fn register(&self, name: &str) -> KeyPath {
        KeyPath::new(&self.namespace, Kind::Register, name).expect("a sound name")
    }

    pub(super) fn options(&self, backend: &Arc<dyn LockBackend>) -> SessionOptions {
        SessionOptions {
            namespace: self.namespace.clone(),
            ttl: self.ttl,
            connect_timeout: TEST_TIMEOUT,
            request_timeout: self.request_timeout,
            clock: backend.clock(),
        }
    }

    pub(super) async fn open_over(&self, backend: Arc<dyn LockBackend>) -> Arc<dyn Session> {
        let options = self.options(&backend);
        soon("a session is opened", backend.open_session(options)).await.expect("the service is reached")
    }

    /// A session over the network that the test service can cut.
    pub(super) async fn open(&self) -> Arc<dyn Session> {
        self.open_over(self.service.backend()).await
    }

    /// A session that cuts do not concern, and that does not expire.
    pub(super) async fn open_direct(&self) -> Arc<dyn Session> {
        let backend = self.service.direct_backend();
        let options = SessionOptions { ttl: TEST_TIMEOUT / 2, ..self.options(&backend) };
        soon("a session is opened", backend.open_session(options)).await.expect("the service is reached")
    }

    /// The queue named `q`, in a session of its own.
    pub(super) async fn client(&self) -> QueueClient {
        QueueClient::new(self.open().await, &self.path("q"))
    }

    /// The same over a connection that cuts do not concern.
    pub(super) async fn direct_client(&self) -> QueueClient {
        QueueClient::new(self.open_direct().await, &self.path("q"))
    }

    /// The keys of this fixture that carry something of `attempt`.
    pub(super) async fn keys_of(&self, attempt: AttemptId) -> Vec<String> {
        let mut keys = self.service.list_keys(self.namespace.as_str()).await;
        keys.retain(|key| key.contains(&attempt.to_string()));
        keys
    }

    /// Waits until the service keeps no trace of `attempt`, which an independent client finds out by asking.
    pub(super) async fn wait_until_no_keys_of(&self, attempt: AttemptId) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let left = self.keys_of(attempt).await;
            if left.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "still there after {TEST_TIMEOUT:?}: {left:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// A session and one queue of it.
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
        soon("an enqueue ends", self.queue.enqueue(new)).await
    }

    /// Enters; the order.
    pub(super) async fn enqueue(&self, attempt: AttemptId, mode: Mode) -> u64 {
        let placed = self.try_enqueue(entry(attempt, mode)).await.expect("an enqueue succeeds");
        order_of(&placed)
    }

    pub(super) async fn enqueue_exclusive(&self, attempt: AttemptId) -> u64 {
        self.enqueue(attempt, Mode::Exclusive).await
    }

    /// Enters if it is granted at once; the order.
    pub(super) async fn enqueue_if_free(&self, attempt: AttemptId, mode: Mode) -> Option<u64> {
        let new = NewEntry { only_if_free: true, ..entry(attempt, mode) };
        match self.try_enqueue(new).await.expect("an enqueue succeeds") {
            EnqueueOutcome::Placed { order, .. } => Some(order),
            EnqueueOutcome::Busy { .. } => None,
        }
    }

    pub(super) async fn try_contenders(&self) -> Result<Contenders, BackendError> {
        let mut looks = Vec::new();
        // Not the boxed `soon`: waiters on other threads look, too.
        crate::soon(self.queue.contenders(&mut |queue| looks.push(queue.clone()))).await?;
        assert_eq!(looks.len(), 1, "Ok means that it was looked exactly once");
        Ok(looks.remove(0))
    }

    pub(super) async fn contenders(&self) -> Contenders {
        self.try_contenders().await.expect("contenders are shown")
    }

    /// The attempts in order, as this session sees them now.
    pub(super) async fn attempts(&self) -> Vec<AttemptId> {
        self.contenders().await.iter().map(|entry| entry.attempt).collect()
    }

    /// Waits until this session sees exactly these attempts.
    pub(super) async fn wait_for_attempts(&self, what: &str, attempts: &[AttemptId]) {
        soon(what, async {
            loop {
                let seen = self.contenders().await;
                if seen.iter().map(|entry| entry.attempt).eq(attempts.iter().copied()) {
                    return;
                }
                self.changed(WatchTarget::Queue { revision: seen.revision() }).await;
            }
        })
        .await;
    }

    pub(super) async fn changed(&self, interest: WatchTarget) {
        let waited = soon(&format!("{interest:?} resolves"), self.queue.changed(interest)).await;
        waited.unwrap_or_else(|error| panic!("{interest:?}: {error:?}"));
    }

    /// Waits for what is `changed` only when `predicate`; a wait may end early.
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
                // An entry that is not there yet is no entry to wait for: it may come between the look and the wait.
                let interest = match mode {
                    Some(mode) => WatchTarget::Entry { attempt, mode, version: None },
                    None => WatchTarget::Queue { revision: seen.revision() },
                };
                self.changed(interest).await;
            }
        })
        .await;
    }

    pub(super) async fn wait_until_deleted(&self, attempt: AttemptId) {
        self.wait_for_entry(attempt, "an entry is gone", |mode| mode.is_none()).await;
    }

    pub(super) async fn withdraw(&self, attempt: AttemptId) -> WithdrawOutcome {
        self.withdraw_as(attempt, EnqueueStatus::Confirmed).await
    }

    pub(super) async fn withdraw_as(&self, attempt: AttemptId, certainty: EnqueueStatus) -> WithdrawOutcome {
        soon("a withdrawal ends", self.queue.withdraw(attempt, certainty))
            .await
            .expect("a withdrawal succeeds")
    }

    pub(super) async fn try_update_entry(
        &self,
        change: UpdateEntry,
    ) -> Result<UpdateEntryOutcome, BackendError> {
        soon("a publication ends", self.queue.update_entry(change)).await
    }

    /// Changes an entry whatever it is; the version.
    pub(super) async fn update_entry(&self, attempt: AttemptId, mode: Mode, value: impl Into<Bytes>) -> u64 {
        let change = UpdateEntry { attempt, mode, value: value.into(), if_version: None };
        match self.try_update_entry(change).await.expect("a publication succeeds") {
            UpdateEntryOutcome::Done { version } => version,
            UpdateEntryOutcome::VersionDiffers => panic!("no version was asked for"),
        }
    }

    pub(super) async fn entries(&self) -> Vec<Entry> {
        soon("entries ends", self.queue.entries()).await.expect("the entries are read")
    }

    pub(super) async fn entry(&self, attempt: AttemptId) -> Entry {
        let entries = self.entries().await;
        entries.into_iter().find(|entry| entry.attempt == attempt).expect("the entry exists")
    }
}

pub(super) fn entry(attempt: AttemptId, mode: Mode) -> NewEntry {
    NewEntry { attempt, mode, value: Bytes::from_static(b"value"), only_if_free: false }
}

pub(super) fn order_of(placed: &EnqueueOutcome) -> u64 {
    match placed {
        EnqueueOutcome::Placed { order, .. } => *order,
        EnqueueOutcome::Busy { .. } => panic!("nobody asked whether it is free"),
    }
}

pub(super) fn deletion_of(attempt: AttemptId) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None }
}

pub(super) fn write(value: impl Into<Bytes>, if_version: Option<u64>) -> RegisterWrite {
    RegisterWrite { value: value.into(), if_version, if_held: None }
}
