//! What the cases stand on: fresh names, coordinators, an observer of the queue, a record of tenures.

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

/// Starts a task.
///
/// Boxed, as in [`soon`]: what a runtime does with a task and a clock with a time-out would be compiled for each of the hundreds of futures.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Waits for what must happen.
pub(crate) async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, happens.boxed_local())
        .await
        .unwrap_or_else(|_| panic!("within {TEST_TIMEOUT:?}: {what}"))
}

/// A timeout that is to run out. The other contenders of a case take their places before it does.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Asserts that the time ran out without a grant. A service that owes an answer at that moment is reported as unavailable.
pub(crate) fn assert_timed_out<T>(outcome: Result<Option<T>, Error>) {
    match outcome {
        Ok(None) => {}
        Err(error) if error.kind() == ErrorKind::Unavailable => {}
        Ok(Some(_)) => panic!("granted while another contender holds"),
        Err(error) => panic!("{error:?} instead of the end of the time"),
    }
}

/// Until every waiter has looked a second time and has armed its watches, the one of its own entry included, which comes after a second.
pub(crate) const WATCH_SETUP_TIME: Duration = Duration::from_millis(1500);

/// How long something is watched that must not happen.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// Watches what must not happen yet.
pub(crate) async fn assert_pending<T>(what: &str, happens: impl Future<Output = T>) {
    assert!(timeout(QUIET_PERIOD, happens).await.is_err(), "too early: {what}");
}

/// A namespace of its own on a test service.
pub(crate) struct Fixture {
    pub(crate) service: Arc<dyn TestService>,
    namespace: Namespace,
    /// Of the locks that it is about.
    kind: Kind,
    faults: ExpectedFaults,
}

/// What happens to the sessions of a case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedFaults {
    None,
    /// Their connections are cut, for less than their TTL.
    Cuts,
    /// An administrator ends one, or the process that has it dies. The others live.
    SessionKills,
    /// They are cut off until they expire.
    Expiry,
}

impl Fixture {
    pub(crate) fn new(service: &Arc<dyn TestService>) -> Self {
        Self::of_kind(service, Kind::Lock)
    }

    /// A fixture about what takes the place of the mutexes.
    pub(crate) fn of_kind(service: &Arc<dyn TestService>, kind: Kind) -> Self {
        let nonce = leasehold_core::AttemptIds::new().expect("randomness").next();
        let namespace = Namespace::parse(&format!("conformance/{nonce}")).expect("a sound namespace");
        Self { service: service.clone(), namespace, kind, faults: ExpectedFaults::None }
    }

    /// For a case in which some sessions end by an administrator or with their process, and others must live.
    ///
    /// The TTL is long enough for a machine that stands still for some seconds, and short enough to wait for.
    pub(crate) fn with_session_kills(mut self) -> Self {
        self.faults = ExpectedFaults::SessionKills;
        self
    }

    /// For a case in which sessions expire.
    pub(crate) fn with_expiry(mut self) -> Self {
        self.faults = ExpectedFaults::Expiry;
        self
    }

    /// For a case in which connections are cut or the service restarts, and no session expires: the time-outs of requests end within the case.
    pub(crate) fn with_cuts(mut self) -> Self {
        self.faults = ExpectedFaults::Cuts;
        self
    }

    /// The same fixture for the sessions that no cut concerns: slow answers must not end them or their requests.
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

    /// A time after which a session that is not renewed has expired at the service.
    pub(crate) fn longer_than_the_ttl(&self) -> Duration {
        self.ttl() * 5 / 4
    }

    fn request_timeout(&self) -> Duration {
        match self.faults {
            ExpectedFaults::None | ExpectedFaults::SessionKills => TEST_TIMEOUT,
            ExpectedFaults::Cuts | ExpectedFaults::Expiry => (self.service.ttl() * 2).min(TEST_TIMEOUT / 4),
        }
    }

    /// An attempt to connect whose request is lost in a cut ends only after this time, so it is short where there are cuts.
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

    /// A coordinator with a session of its own.
    pub(crate) async fn node(&self) -> Coordinator {
        soon("a session is opened", self.builder().connect()).await.expect("the service is reached")
    }

    /// The same over a connection that cuts do not concern.
    pub(crate) async fn direct_node(&self) -> Coordinator {
        let builder = self.without_faults().builder_over(self.service.direct_backend());
        soon("a session is opened", builder.connect()).await.expect("the service is reached")
    }

    /// A coordinator, and the counts of what it asks of its backend.
    pub(crate) async fn counting_node(&self) -> (Coordinator, Arc<CallCounter>) {
        let counts = Arc::<CallCounter>::default();
        let builder = self.builder_over(HookedBackend::new(self.service.backend(), counts.clone()));
        (soon("a session is opened", builder.connect()).await.expect("the service is reached"), counts)
    }

    /// A coordinator that can die like a process: its driver's runtime is its own.
    pub(crate) async fn killable_node(&self) -> KillableNode {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        // Its death is waited for where sessions end.
        let ttl = if self.faults == ExpectedFaults::SessionKills { self.service.ttl() } else { self.ttl() };
        let builder = self.builder().ttl(ttl).runtime(runtime.handle().clone());
        let coordinator =
            soon("a session is opened", builder.connect()).await.expect("the service is reached");
        KillableNode { coordinator, runtime: Some(runtime) }
    }

    /// The path of a lock.
    pub(crate) fn path(&self, name: &str) -> KeyPath {
        self.path_of(self.kind, name)
    }

    pub(crate) fn path_of(&self, kind: Kind, name: &str) -> KeyPath {
        KeyPath::new(&self.namespace, kind, name).expect("a sound name")
    }

    pub(crate) async fn observer(&self) -> Observer {
        let session = self.session_over(self.service.backend()).await;
        Observer { session, namespace: self.namespace.clone(), kind: self.kind }
    }

    /// A session that no coordinator is over and cuts do not concern, to look at registers as they are and to write them as
    /// a stranger would.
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

    /// The entries and tombstones of this fixture at the service.
    ///
    /// Directories are left out, because they go by themselves. In a fixture with expected faults tombstones are left out too, because they stay as long as the
    /// session.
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

    /// Waits until the service keeps nothing of this fixture.
    pub(crate) async fn wait_until_empty(&self) {
        self.wait_until_empty_within(TEST_TIMEOUT).await;
    }

    /// Shuts the coordinator down, and waits until the service keeps nothing of this fixture: what keeps a withdrawn
    /// enqueue out that may still be on its way goes with the session.
    pub(crate) async fn shut_down_and_wait_until_empty(&self, node: &Coordinator) {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
        soon("the tombstones go with the session", async {
            while !self.entries_and_tombstones().await.is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }

    /// Waits until the service keeps nothing of this fixture, which an independent client can only find out by asking.
    pub(crate) async fn wait_until_empty_within(&self, acquire_timeout: Duration) {
        self.wait_for_keys_within(acquire_timeout, &[]).await;
    }

    /// Returns when the listing is `expected` again: what is withdrawn goes within a round trip, not before the answer.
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
                "there after {acquire_timeout:?}: {left:?} instead of {expected:?}"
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

/// `!` occurs in no name of an entry.
fn is_tombstone(key: &str) -> bool {
    key.contains('!')
}

/// See [`Fixture::killable_node`].
pub(crate) struct KillableNode {
    pub(crate) coordinator: Coordinator,
    runtime: Option<tokio::runtime::Runtime>,
}

impl KillableNode {
    /// Nothing of it runs any more.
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

/// Looks at queues through a session of its own.
pub(crate) struct Observer {
    session: Arc<dyn Session>,
    namespace: Namespace,
    kind: Kind,
}

impl Observer {
    /// The queue of the lock `name`, for what only another service's client would do.
    pub(crate) fn queue(&self, name: &str) -> Arc<dyn Queue> {
        self.queue_of(self.kind, name)
    }

    /// Waits until the queue of the lock `name` is seen to have exactly `count` contenders. What is seen may be older than what other
    /// sessions have done, so a count that the queue had before tells nothing.
    pub(crate) async fn wait_for_len(&self, name: &str, count: usize) {
        self.wait_for_len_of(self.kind, name, count).await;
    }

    /// A queue, to be handled by the primitives.
    pub(crate) fn queue_of(&self, kind: Kind, name: &str) -> Arc<dyn Queue> {
        self.session.queue(&KeyPath::new(&self.namespace, kind, name).expect("a sound name"))
    }

    /// The same for a queue of any kind.
    pub(crate) async fn wait_for_len_of(&self, kind: Kind, name: &str, count: usize) {
        let queue = self.queue_of(kind, name);
        soon(&format!("{name:?} has {count} contenders"), async {
            loop {
                let mut seen = (0, 0);
                let looked = queue.contenders(&mut |queue| seen = (queue.len(), queue.revision())).await;
                if looked.is_ok() && seen.0 == count {
                    return;
                }
                // An error means that the way to the service is disturbed; `changed` waits for its end.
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

/// Records who held when, and fails as soon as two do at once or a token does not rise.
#[derive(Clone, Default)]
pub(crate) struct ExclusionChecker {
    holders: Arc<AtomicUsize>,
    tokens: Arc<SyncMutex<Vec<FencingToken>>>,
}

impl ExclusionChecker {
    /// Works under `guard` for a moment.
    pub(crate) async fn hold_briefly(&self, guard: &Held) {
        self.enter(guard);
        tokio::task::yield_now().await;
        self.leave();
    }

    pub(crate) fn enter(&self, guard: &Held) {
        assert!(guard.is_held(), "a grant is held");
        assert_eq!(self.holders.fetch_add(1, Ordering::SeqCst), 0, "two hold at once");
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
