//! Helpers for the Redis backend tests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::{
    AttemptId, AttemptIds, BackendError, BackendErrorKind, Clock, Coordinator, EnqueueOutcome, FencingToken,
    KeyPath, Kind, Liveness, LockBackend, Mode, MutexGuard, Namespace, NewEntry, Queue, RegisterWrite,
    Session, SessionOptions, WatchTarget,
};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::servers::{RedisServer, ServerOptions};
pub(crate) use leasehold_testkit::soon;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

pub(crate) const TTL: Duration = Duration::from_secs(5);

/// A TTL long enough to keep renewals out of request counts.
pub(crate) const LONG_TTL: Duration = Duration::from_secs(600);

pub(crate) async fn server() -> RedisServer {
    RedisServer::start(ServerOptions::default()).await
}

pub(crate) async fn server_with(args: &[&str]) -> RedisServer {
    let options = args.iter().fold(ServerOptions::default(), |options, arg| options.arg(arg));
    RedisServer::start(options).await
}

pub(crate) fn options(ttl: Duration) -> SessionOptions {
    SessionOptions {
        namespace: Namespace::default(),
        ttl,
        connect_timeout: Duration::from_secs(30),
        request_timeout: Duration::from_secs(2),
        clock: Clock::system(),
    }
}

pub(crate) async fn try_open(config: RedisConfig) -> Result<Arc<dyn Session>, BackendError> {
    RedisBackend::new(config).unwrap().open_session(options(TTL)).await
}

pub(crate) async fn open(endpoint: &str, ttl: Duration) -> Arc<dyn Session> {
    let backend = RedisBackend::new(RedisConfig::new(endpoint)).unwrap();
    backend.open_session(options(ttl)).await.unwrap()
}

pub(crate) async fn coordinator(endpoint: &str, ttl: Duration) -> Coordinator {
    coordinator_over(RedisConfig::new(endpoint), ttl).await
}

pub(crate) async fn coordinator_over(config: RedisConfig, ttl: Duration) -> Coordinator {
    Coordinator::builder(RedisBackend::new(config).unwrap()).ttl(ttl).connect().await.unwrap()
}

pub(crate) fn lock(name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), Kind::Lock, name).unwrap()
}

pub(crate) fn register(name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), Kind::Register, name).unwrap()
}

pub(crate) fn write(value: &'static str) -> RegisterWrite {
    RegisterWrite { value: value.into(), if_version: None, if_held: None }
}

pub(crate) fn entry(attempt: AttemptId) -> NewEntry {
    NewEntry { attempt, mode: Mode::Exclusive, value: Bytes::from_static(b"value"), only_if_free: false }
}

pub(crate) async fn try_enqueue(queue: &dyn Queue, attempt: AttemptId) -> Result<u64, BackendError> {
    match queue.enqueue(entry(attempt)).await? {
        EnqueueOutcome::Placed { order, .. } => Ok(order),
        EnqueueOutcome::Busy { .. } => panic!("busy without `only_if_free`"),
    }
}

pub(crate) async fn enqueue(queue: &dyn Queue, ids: &AttemptIds) -> AttemptId {
    let attempt = ids.next();
    try_enqueue(queue, attempt).await.unwrap();
    attempt
}

pub(crate) fn entry_interest(attempt: AttemptId) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None }
}

pub(crate) async fn contenders(queue: &dyn Queue) -> Vec<AttemptId> {
    let mut seen = Vec::new();
    queue.contenders(&mut |contenders| seen = contenders.iter().map(|c| c.attempt).collect()).await.unwrap();
    seen
}

/// Coordinators queued for the mutex `a`. Each releases as soon as it is granted.
pub(crate) struct QueuedWaiters {
    length: usize,
    grants: UnboundedReceiver<(usize, FencingToken)>,
}

impl QueuedWaiters {
    /// Enqueues the waiters in order behind the holder.
    pub(crate) async fn behind_a_holder(
        length: usize,
        session: &dyn Session,
        node: impl AsyncFn() -> Coordinator,
    ) -> Self {
        let queue = session.queue(&lock("a"));
        let (granted, grants) = unbounded_channel();
        for number in 0..length {
            let (node, granted) = (node().await, granted.clone());
            tokio::spawn(async move {
                let guard = node.mutex("a").lock().await.unwrap();
                granted.send((number, guard.fencing_token())).unwrap();
                guard.release().await.unwrap();
            });
            soon(async {
                while contenders(&*queue).await.len() != number + 2 {
                    sleep(Duration::from_millis(5)).await;
                }
            })
            .await;
        }
        Self { length, grants }
    }

    /// Releases the holder's guard and returns the last token. Panics unless the waiters are
    /// granted in order, with increasing tokens.
    pub(crate) async fn release_and_assert_order(mut self, guard: MutexGuard) -> FencingToken {
        let mut last = guard.fencing_token();
        soon(guard.release()).await.unwrap();
        for expected in 0..self.length {
            let (number, token) = soon(self.grants.recv()).await.unwrap();
            assert_eq!(number, expected, "first come, first served");
            assert!(token > last, "{token} after {last}");
            last = token;
        }
        last
    }
}

pub(crate) fn kind<T>(outcome: Result<T, BackendError>) -> BackendErrorKind {
    outcome.map(drop).unwrap_err().kind()
}

pub(crate) async fn until_suspect(session: &dyn Session) {
    let mut states = session.liveness().subscribe();
    soon(states.wait_for(|state| matches!(state, Liveness::Suspect { .. }))).await.unwrap();
}

/// Returns all keys except the permanent token counter.
pub(crate) async fn transient_keys(server: &RedisServer) -> Vec<String> {
    let mut keys = server.keys("*").await;
    keys.retain(|key| !key.ends_with(":seq"));
    keys
}

/// Returns the key `name` in the default namespace.
pub(crate) fn key(name: &str) -> String {
    format!("{{leasehold}}:{name}")
}
