//! Shared fixtures of the cases: namespaces, coordinators, a queue observer, an exclusion checker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::FutureExt;
use leasehold_core::sync::Mutex as SyncMutex;
use leasehold_core::{
    Clock, Coordinator, CoordinatorBuilder, Error, ErrorKind, FencingToken, Held, KeyPath, Kind, LockBackend,
    Namespace, Queue, Session, SessionOptions, WatchTarget,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::call_counter::CallCounter;
use crate::contract::TestService;
use crate::hooks::HookedBackend;
pub(crate) use crate::test_timeout::TEST_TIMEOUT;

/// Spawns a task.
///
/// The future is boxed, as in [`soon`]. Otherwise tokio's task and timeout code would be compiled
/// for each of hundreds of future types.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Waits for an expected event. Panics with `what` after the test timeout.
pub(crate) async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, happens.boxed_local())
        .await
        .unwrap_or_else(|_| panic!("expected within {TEST_TIMEOUT:?}: {what}"))
}

/// A timeout that is meant to expire, but only after the case's other contenders have enqueued.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Asserts that an acquisition timed out. Accepts `Unavailable`, which is reported if a reply is
/// outstanding at the deadline.
pub(crate) fn assert_timed_out<T>(outcome: Result<Option<T>, Error>) {
    match outcome {
        Ok(None) => {}
        Err(error) if error.kind() == ErrorKind::Unavailable => {}
        Ok(Some(_)) => panic!("granted while another contender holds"),
        Err(error) => panic!("expected a timeout, got {error:?}"),
    }
}

/// The time until every waiter has read the queue again and set up all its watches. A waiter starts
/// watching its own entry only after a second.
pub(crate) const WATCH_SETUP_TIME: Duration = Duration::from_millis(1500);

/// The time that a case waits to confirm that an event does not happen.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// Asserts that the future stays pending for the quiet period.
pub(crate) async fn assert_pending<T>(what: &str, happens: impl Future<Output = T>) {
    assert!(timeout(QUIET_PERIOD, happens).await.is_err(), "the wait ended although {what}");
}

/// A unique namespace on a test service.
pub(crate) struct Fixture {
    pub(crate) service: Arc<dyn TestService>,
    namespace: Namespace,
    /// The kind of the locks under test.
    kind: Kind,
    faults: ExpectedFaults,
}

/// The faults that a case injects into its sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedFaults {
    None,
    /// Connections are cut for less than the TTL.
    Cuts,
    /// An administrator ends a session, or its process dies. The remaining sessions stay alive.
    SessionKills,
    /// Connections are cut until the sessions expire.
    Expiry,
}

impl Fixture {
    pub(crate) fn new(service: &Arc<dyn TestService>) -> Self {
        Self::of_kind(service, Kind::Lock)
    }

    /// Creates a fixture for locks of the given kind.
    pub(crate) fn of_kind(service: &Arc<dyn TestService>, kind: Kind) -> Self {
        let nonce = leasehold_core::AttemptIds::new().expect("randomness").next();
        let namespace = Namespace::parse(&format!("conformance/{nonce}")).expect("a valid namespace");
        Self { service: service.clone(), namespace, kind, faults: ExpectedFaults::None }
    }

    /// Prepares for a case that ends some sessions or kills their processes, while the remaining
    /// sessions must stay alive.
    ///
    /// The TTL is long enough to survive a stall of several seconds, and short enough to wait for.
    pub(crate) fn with_session_kills(mut self) -> Self {
        self.faults = ExpectedFaults::SessionKills;
        self
    }

    /// Prepares for a case in which sessions expire.
    pub(crate) fn with_expiry(mut self) -> Self {
        self.faults = ExpectedFaults::Expiry;
        self
    }

    /// Prepares for a case with cuts or restarts in which no session expires. The request timeout
    /// is short enough to expire during the case.
    pub(crate) fn with_cuts(mut self) -> Self {
        self.faults = ExpectedFaults::Cuts;
        self
    }

    /// Returns a copy for sessions that bypass the cuts. Slow replies must not end these sessions
    /// or their requests.
    fn without_faults(&self) -> Self {
        Self {
            service: self.service.clone(),
            namespace: self.namespace.clone(),
            kind: self.kind,
            faults: ExpectedFaults::None,
        }
    }

    fn ttl(&self) -> Duration {
        match self.faults {
            ExpectedFaults::None | ExpectedFaults::Cuts => TEST_TIMEOUT / 2,
            ExpectedFaults::SessionKills => self.service.ttl() * 3,
            ExpectedFaults::Expiry => self.service.ttl() * 2,
        }
    }

    /// Returns a time after which the service has expired a session without renewals.
    pub(crate) fn longer_than_the_ttl(&self) -> Duration {
        self.ttl() * 5 / 4
    }

    fn request_timeout(&self) -> Duration {
        match self.faults {
            ExpectedFaults::None | ExpectedFaults::SessionKills => TEST_TIMEOUT,
            ExpectedFaults::Cuts | ExpectedFaults::Expiry => (self.service.ttl() * 2).min(TEST_TIMEOUT / 4),
        }
    }

    /// Returns the connect timeout. It is short in cases with cuts, because a connection attempt
    /// with a lost request ends only by this timeout.
    fn connect_timeout(&self) -> Duration {
        match self.faults {
            ExpectedFaults::None | ExpectedFaults::SessionKills => TEST_TIMEOUT / 2,
            ExpectedFaults::Cuts | ExpectedFaults::Expiry => Duration::from_secs(10),
        }
    }

    pub(crate) fn builder(&self) -> CoordinatorBuilder {
        self.builder_over(self.service.backend())
    }

    pub(crate) fn builder_over(&self, backend: impl LockBackend) -> CoordinatorBuilder {
        Coordinator::builder(backend)
            .namespace(self.namespace.clone())
            .ttl(self.ttl())
            .connect_timeout(self.connect_timeout())
            .request_timeout(self.request_timeout())
    }

    /// Connects a coordinator with its own session.
    pub(crate) async fn node(&self) -> Coordinator {
        soon("a session is opened", self.builder().connect()).await.expect("the service is reached")
    }

    /// Connects a coordinator that is not affected by cuts.
    pub(crate) async fn direct_node(&self) -> Coordinator {
        let builder = self.without_faults().builder_over(self.service.direct_backend());
        soon("a session is opened", builder.connect()).await.expect("the service is reached")
    }

    /// Connects a coordinator and counts its calls to the backend.
    pub(crate) async fn counting_node(&self) -> (Coordinator, Arc<CallCounter>) {
        let counts = Arc::<CallCounter>::default();
        let builder = self.builder_over(HookedBackend::new(self.service.backend(), counts.clone()));
        (soon("a session is opened", builder.connect()).await.expect("the service is reached"), counts)
    }

    /// Connects a coordinator with its own driver runtime, so that it can be killed like a process.
    pub(crate) async fn killable_node(&self) -> KillableNode {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        // Cases with session kills wait for this session to expire, so use the shortest TTL.
        let ttl = if self.faults == ExpectedFaults::SessionKills { self.service.ttl() } else { self.ttl() };
        let builder = self.builder().ttl(ttl).runtime(runtime.handle().clone());
        let coordinator =
            soon("a session is opened", builder.connect()).await.expect("the service is reached");
        KillableNode { coordinator, runtime: Some(runtime) }
    }

    pub(crate) fn path(&self, name: &str) -> KeyPath {
        self.path_of(self.kind, name)
    }

    pub(crate) fn path_of(&self, kind: Kind, name: &str) -> KeyPath {
        KeyPath::new(&self.namespace, kind, name).expect("a valid name")
    }

    pub(crate) async fn observer(&self) -> Observer {
        let session = self.session_over(self.service.backend()).await;
        Observer { session, namespace: self.namespace.clone(), kind: self.kind }
    }

    /// Opens a session that has no coordinator and is not affected by cuts. Cases use it to read
    /// and write raw register values, as a foreign client would.
    pub(crate) async fn raw_session(&self) -> Arc<dyn Session> {
        self.without_faults().session_over(self.service.direct_backend()).await
    }

    async fn session_over(&self, backend: Arc<dyn LockBackend>) -> Arc<dyn Session> {
        let options = SessionOptions {
            namespace: self.namespace.clone(),
            ttl: self.ttl(),
            connect_timeout: TEST_TIMEOUT,
            request_timeout: self.request_timeout(),
            clock: Clock::system(),
        };
        backend.open_session(options).await.expect("the service is reached")
    }

    /// Lists this fixture's entries and tombstones on the service.
    ///
    /// Directories are omitted, because they are deleted automatically. If faults are expected,
    /// tombstones are omitted too, because they last as long as the session.
    pub(crate) async fn list_keys(&self) -> Vec<String> {
        let mut keys = self.entries_and_tombstones().await;
        keys.retain(|key| self.faults == ExpectedFaults::None || !is_tombstone(key));
        keys
    }

    async fn entries_and_tombstones(&self) -> Vec<String> {
        let mut keys = self.service.list_keys(self.namespace.as_str()).await;
        let directories = self.namespace.as_str().matches('/').count() + 2;
        keys.retain(|key| is_tombstone(key) || key.matches('/').count() > directories);
        keys.sort_unstable();
        keys
    }

    /// Waits until the service has no keys of this fixture.
    pub(crate) async fn wait_until_empty(&self) {
        self.wait_until_empty_within(TEST_TIMEOUT).await;
    }

    /// Shuts the coordinator down and waits until this fixture has no entries or tombstones. A
    /// tombstone blocks a withdrawn enqueue that may still be in flight, and lasts until its
    /// session ends.
    pub(crate) async fn shut_down_and_wait_until_empty(&self, node: &Coordinator) {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
        soon("the tombstones are deleted with the session", async {
            while !self.entries_and_tombstones().await.is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }

    /// Polls until the service has no keys of this fixture.
    pub(crate) async fn wait_until_empty_within(&self, acquire_timeout: Duration) {
        self.wait_for_keys_within(acquire_timeout, &[]).await;
    }

    /// Waits until the keys equal `expected`. A withdrawn entry may remain for a round trip after
    /// the call has returned.
    pub(crate) async fn wait_for_keys(&self, expected: &[String]) {
        self.wait_for_keys_within(TEST_TIMEOUT, expected).await;
    }

    async fn wait_for_keys_within(&self, acquire_timeout: Duration, expected: &[String]) {
        let deadline = Instant::now() + acquire_timeout;
        loop {
            let left = self.list_keys().await;
            if left == expected {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "keys after {acquire_timeout:?}: {left:?} instead of {expected:?}"
            );
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Ends a coordinator's session at the service.
    pub(crate) async fn expire(&self, node: &Coordinator) {
        let session = node.status().borrow().session.clone().expect("the coordinator has a session");
        self.service.expire_session(&session).await;
    }
}

/// Returns `true` for a tombstone. Entry names never contain `!`.
fn is_tombstone(key: &str) -> bool {
    key.contains('!')
}

/// See [`Fixture::killable_node`].
pub(crate) struct KillableNode {
    pub(crate) coordinator: Coordinator,
    runtime: Option<tokio::runtime::Runtime>,
}

impl KillableNode {
    /// Stops all tasks of the coordinator's driver.
    pub(crate) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for KillableNode {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A reader of queues with its own session.
pub(crate) struct Observer {
    session: Arc<dyn Session>,
    namespace: Namespace,
    kind: Kind,
}

impl Observer {
    /// Returns the queue of the lock `name`, so that a case can act as a foreign client.
    pub(crate) fn queue(&self, name: &str) -> Arc<dyn Queue> {
        self.queue_of(self.kind, name)
    }

    /// Waits until the observer sees exactly `count` contenders for the lock `name`.
    ///
    /// The observer's view may be stale, so waiting for an earlier length proves nothing.
    pub(crate) async fn wait_for_len(&self, name: &str, count: usize) {
        self.wait_for_len_of(self.kind, name, count).await;
    }

    pub(crate) fn queue_of(&self, kind: Kind, name: &str) -> Arc<dyn Queue> {
        self.session.queue(&KeyPath::new(&self.namespace, kind, name).expect("a valid name"))
    }

    /// Like `wait_for_len`, for a queue of any kind.
    pub(crate) async fn wait_for_len_of(&self, kind: Kind, name: &str, count: usize) {
        let queue = self.queue_of(kind, name);
        soon(&format!("{name:?} has {count} contenders"), async {
            loop {
                let mut seen = (0, 0);
                let looked = queue.contenders(&mut |queue| seen = (queue.len(), queue.revision())).await;
                if looked.is_ok() && seen.0 == count {
                    return;
                }
                // An error means that the connection is broken. `changed` waits for the recovery.
                let _ = timeout(
                    Duration::from_millis(500),
                    queue.changed(WatchTarget::Queue { revision: seen.1 }),
                )
                .await;
            }
        })
        .await;
    }
}

/// A record of holds that panics if two holds overlap or a fencing token does not increase.
#[derive(Clone, Default)]
pub(crate) struct ExclusionChecker {
    holders: Arc<AtomicUsize>,
    tokens: Arc<SyncMutex<Vec<FencingToken>>>,
}

impl ExclusionChecker {
    /// Records a hold that lasts for a single yield.
    pub(crate) async fn hold_briefly(&self, guard: &Held) {
        self.enter(guard);
        tokio::task::yield_now().await;
        self.leave();
    }

    pub(crate) fn enter(&self, guard: &Held) {
        assert!(guard.is_held(), "a grant is held");
        assert_eq!(self.holders.fetch_add(1, Ordering::SeqCst), 0, "two holders at once");
        let mut tokens = self.tokens.lock();
        if let Some(last) = tokens.last() {
            assert!(guard.fencing_token() > *last, "{:?} after {last:?}", guard.fencing_token());
        }
        tokens.push(guard.fencing_token());
    }

    pub(crate) fn leave(&self) {
        self.holders.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn hold_count(&self) -> usize {
        self.tokens.lock().len()
    }
}
