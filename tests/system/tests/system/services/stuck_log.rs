//! A subscriber that never returns from leasehold's events, on every service.

use std::assert_matches;
use std::sync::{Once, mpsc};
use std::thread;
use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::backend::{Scheme, ServiceUrl};
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::is_busy;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// A log on a full pipe.
struct FullPipe;

impl Subscriber for FullPipe {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "leasehold" && *metadata.level() <= Level::WARN
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {
        loop {
            thread::park();
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The loss of a lock causes a warning. A second lock must stay held for longer than the TTL.
async fn locks_are_kept(scheme: impl Scheme, url: String) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(FullPipe).unwrap());
    let backend = scheme.backend(&mut ServiceUrl::parse(&url).unwrap()).unwrap();
    let builder = Coordinator::builder(backend).connect_timeout(Duration::from_secs(60));
    let test = async move {
        let holder = builder.clone().connect().await.unwrap();
        let rival = builder.connect().await.unwrap();
        let broken = holder.mutex("a").lock().await.unwrap();
        let kept = holder.mutex("b").lock().await.unwrap();
        rival.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "a", "a test").await.unwrap();
        assert_matches!(broken.lost().await.reason(), LossReason::ForceReleased | LossReason::EntryRemoved);

        sleep(holder.status().borrow().ttl.unwrap() * 3 / 2).await;
        assert!(kept.is_held() && is_busy(rival.mutex("b").try_lock().await));
        drop(kept);
        rival.mutex("b").lock().await.unwrap().release().await.unwrap();
    };
    // A failure can block the test's thread.
    let (passed, outcome) = mpsc::channel();
    let runtime = Handle::current();
    thread::spawn(move || {
        runtime.block_on(test);
        passed.send(())
    });
    spawn_blocking(move || outcome.recv_timeout(Duration::from_secs(120))).await.unwrap().unwrap();
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    locks_are_kept(leasehold_etcd::EtcdScheme, format!("etcd://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    locks_are_kept(leasehold_zookeeper::ZooKeeperScheme, format!("zookeeper://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    locks_are_kept(leasehold_redis::RedisScheme, format!("redis://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    locks_are_kept(leasehold_postgres::PostgresScheme, server.url("leasehold")).await;
}
