//! Closing a session whose main client can't reconnect.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AttemptIds, Liveness, LockBackend, Session, SessionOptions};
use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::{long_timeout_builder, spawn_lock, until, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::time::timeout;

use crate::fixture::*;

/// Longer than the request timeout, so that an entry can't expire while `close` is waiting.
const LONG_TTL: Duration = Duration::from_secs(60);

/// A server whose name can move to a new address. New clients follow it, while an existing one
/// stays disconnected, as if its backoff never ended.
struct MovingServer {
    records: Records,
    old: Proxy,
    new: Proxy,
}

impl MovingServer {
    async fn start() -> Self {
        let endpoint = server().await.endpoint();
        let old = Proxy::start(&endpoint).await;
        let new = Proxy::start(&endpoint).await;
        Self { records: Records::new(&[old.endpoint()]), old, new }
    }

    fn backend(&self) -> ZooKeeperBackend {
        let config = ZooKeeperConfig::new([HOST]).resolver(self.records.resolver()).tick(TICK);
        ZooKeeperBackend::new(config).unwrap()
    }

    /// Opens a session that has an entry.
    async fn open(&self, ns: &Namespace, ttl: Duration) -> Arc<dyn Session> {
        let backend = self.backend();
        let options = SessionOptions { ttl, ..options(ns) };
        let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;

        enqueue_exclusive(&*session.queue(&lock(ns, "a")), AttemptIds::new().unwrap().next()).await;
        session
    }

    async fn connect(&self, ns: &Namespace) -> Coordinator {
        long_timeout_builder(self.backend()).namespace(ns.clone()).ttl(LONG_TTL).connect().await.unwrap()
    }

    fn move_away(&self) {
        self.records.set(&[self.new.endpoint()]);
        self.old.cut();
    }
}

async fn count_entries(ns: &Namespace) -> usize {
    let observer = open(&server().await.endpoint(), ns).await;
    attempts(&*observer.queue(&lock(ns, "a"))).await.len()
}

#[tokio::test]
async fn close_does_not_wait_for_a_disconnected_client() {
    let server = MovingServer::start().await;
    let ns = namespace();
    let session = server.open(&ns, LONG_TTL).await;

    server.move_away();
    session.close().await;

    assert_eq!(count_entries(&ns).await, 0);
}

#[tokio::test]
async fn close_does_not_wait_for_a_client_that_only_appears_connected() {
    let server = MovingServer::start().await;
    let ns = namespace();
    let session = server.open(&ns, LONG_TTL).await;

    server.records.set(&[server.new.endpoint()]);
    server.old.black_hole();
    session.close().await;

    assert_eq!(count_entries(&ns).await, 0);
}

#[tokio::test]
async fn close_retries_until_the_service_is_back() {
    let server = MovingServer::start().await;
    let ns = namespace();
    let session = server.open(&ns, LONG_TTL).await;
    server.new.cut_after_request_bytes(0);
    server.move_away();

    // Each attempt tries a lone server three times.
    let heal = async {
        soon(server.new.wait_until(|counts| counts.accepted > 6)).await;
        server.new.heal();
    };
    tokio::join!(session.close(), heal);

    assert_eq!(count_entries(&ns).await, 0);
}

/// Short connections keep renewing the session, so it would outlive its deadline by a whole TTL.
#[tokio::test]
async fn a_disconnected_session_is_only_closed_after_its_deadline() {
    let server = MovingServer::start().await;
    let ns = namespace();
    let session = server.open(&ns, SHORT_TTL * 2).await;
    let observer = open(&server.new.endpoint(), &ns).await;
    let queue = observer.queue(&lock(&ns, "a"));

    server.move_away();
    let close_once_lost = async {
        soon(session.liveness().lost()).await;
        session.close().await;
        attempts(&*queue).await
    };
    let state_on_removal = async {
        until(async || attempts(&*queue).await.is_empty()).await;
        session.liveness().current()
    };
    let (left, state) = tokio::join!(close_once_lost, state_on_removal);

    assert_eq!(left, []);
    assert_eq!(state, Liveness::Lost(LossReason::DeadlinePassed));
}

#[tokio::test]
async fn a_shutdown_does_not_close_a_disconnected_session_while_its_holder_is_stopping() {
    let server = MovingServer::start().await;
    let ns = namespace();
    let holder = server.connect(&ns).await;
    let other = coordinator([server.new.endpoint()], &ns).await;
    let _guard = soon(holder.mutex("a").lock()).await.unwrap();
    let waiting = spawn_lock(other.mutex("a"));
    until_queued(&other, "a", 2).await;

    server.move_away();
    soon(holder.shutdown(Duration::ZERO)).await.unwrap_err();

    assert!(timeout(Duration::from_secs(3), waiting).await.is_err(), "the lock was handed over");
}

/// The engine ends a session if a request reports it as expired, and may then call `close` before
/// the renewal task has noticed. The report could have come from another ensemble.
#[tokio::test]
async fn no_client_closes_a_session_that_was_reported_as_expired() {
    for is_connected in [false, true] {
        let server = MovingServer::start().await;
        let ns = namespace();
        let session = server.open(&ns, LONG_TTL).await;
        if !is_connected {
            server.move_away();
            until_suspect(&*session).await;
        }

        session.liveness().end(LossReason::SessionEnded);
        session.close().await;

        assert_eq!(count_entries(&ns).await, 1, "connected: {is_connected}");
    }
}
