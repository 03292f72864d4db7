//! Helpers for the Redis backend tests.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendError, LockBackend, Queue, Session, SessionOptions};
use leasehold_core::config::Resolver;
use leasehold_core::{Coordinator, FencingToken, MutexGuard};
pub(crate) use leasehold_fixtures::contract::*;
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_redis::{RedisBackend, RedisConfig};
pub(crate) use leasehold_testkit::soon;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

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

pub(crate) async fn replica_of(primary: &RedisServer) -> RedisServer {
    let endpoint = primary.endpoint();
    let (host, port) = endpoint.split_once(':').unwrap();
    server_with(&["--replicaof", host, port, "--repl-diskless-sync-delay", "0"]).await
}

/// Returns a resolver that gives every name these addresses.
pub(crate) fn resolving_to(addresses: impl IntoIterator<Item = String>) -> Resolver {
    let addresses: Vec<_> = addresses.into_iter().map(|address| address.parse().unwrap()).collect();
    Resolver::new(move |_| std::future::ready(Ok(addresses.clone())))
}

pub(crate) fn options(ttl: Duration) -> SessionOptions {
    session_options(ttl, Duration::from_secs(2))
}

pub(crate) async fn try_open(config: RedisConfig) -> Result<Arc<dyn Session>, BackendError> {
    RedisBackend::new(config).unwrap().open_session(options(TTL)).await
}

pub(crate) async fn open(endpoint: &str, ttl: Duration) -> Arc<dyn Session> {
    open_over(RedisConfig::new(endpoint), ttl).await
}

pub(crate) async fn open_over(config: RedisConfig, ttl: Duration) -> Arc<dyn Session> {
    RedisBackend::new(config).unwrap().open_session(options(ttl)).await.unwrap()
}

/// Opens a session, and returns it with the queue of the mutex `a` and new attempt IDs.
pub(crate) async fn open_queue(
    endpoint: &str,
    ttl: Duration,
) -> (Arc<dyn Session>, Arc<dyn Queue>, AttemptIds) {
    let session = open(endpoint, ttl).await;
    let queue = session.queue(&lock("a"));
    (session, queue, AttemptIds::new().unwrap())
}

pub(crate) async fn new_coordinator(endpoint: &str, ttl: Duration) -> Coordinator {
    coordinator_over(RedisConfig::new(endpoint), ttl).await
}

pub(crate) async fn coordinator_over(config: RedisConfig, ttl: Duration) -> Coordinator {
    Coordinator::builder(RedisBackend::new(config).unwrap()).ttl(ttl).connect().await.unwrap()
}

pub(crate) fn session_of(coordinator: &Coordinator) -> Option<String> {
    coordinator.status().borrow().session.clone()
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
        connect: impl AsyncFn() -> Coordinator,
    ) -> Self {
        let queue = session.queue(&lock("a"));
        let (granted, grants) = unbounded_channel();
        for number in 0..length {
            let coordinator = connect().await;
            let granted = granted.clone();
            tokio::spawn(async move {
                let guard = coordinator.mutex("a").lock().await.unwrap();
                granted.send((number, guard.fencing_token())).unwrap();
                guard.release().await.unwrap();
            });
            until(async || contenders(&*queue).await.len() == number + 2).await;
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

/// Returns the number of connections to the server, including this query's.
pub(crate) async fn client_count(server: &RedisServer) -> usize {
    server.command(&["CLIENT", "LIST"]).await.text().lines().count()
}

/// Returns all keys except the token counter and the format version, which are permanent.
pub(crate) async fn transient_keys(server: &RedisServer) -> Vec<String> {
    let mut keys = server.keys("*").await;
    keys.retain(|key| !key.ends_with(":seq") && !key.ends_with("!format"));
    keys
}

/// Returns the key `name` in the default namespace.
pub(crate) fn key(name: &str) -> String {
    format!("{{leasehold}}:{name}")
}
