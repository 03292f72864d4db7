//! A subscriber that never returns from leasehold's events, on every service.
//!
//! The subscriber is global and would block other tests, so each scenario runs in its own process.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use leasehold::LossReason;
use leasehold::admin::Recipe;
use leasehold_fixtures::process::{Worker, test_arguments};
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::is_busy;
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
#[tokio::test]
#[ignore = "a worker process for the other tests"]
async fn worker_with_a_full_pipe() {
    let Some([url]) = test_arguments() else { return };
    tracing::subscriber::set_global_default(FullPipe).unwrap();

    let builder = leasehold::builder(&url).unwrap().connect_timeout(Duration::from_secs(60));
    let holder = builder.clone().connect().await.unwrap();
    let rival = builder.connect().await.unwrap();
    let broken = holder.mutex("a").lock().await.unwrap();
    let kept = holder.mutex("b").lock().await.unwrap();
    rival.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "a", "a test").await.unwrap();
    assert_matches!(broken.lost().await.reason(), LossReason::ForceReleased | LossReason::EntryRemoved);

    let ttl = holder.status().borrow().ttl.unwrap();
    sleep(ttl * 3 / 2).await;
    assert!(kept.is_held() && is_busy(rival.mutex("b").try_lock().await));
    drop(kept);
    rival.mutex("b").lock().await.unwrap().release().await.unwrap();
}

async fn assert_locks_are_kept(url: &str) {
    let mut worker = Worker::start_test("services::stuck_log::worker_with_a_full_pipe", &[url]);
    worker.expect("test result: ok. 1 passed").await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    assert_locks_are_kept(&format!("etcd://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    assert_locks_are_kept(&format!("zookeeper://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    assert_locks_are_kept(&format!("redis://{}", server.endpoint())).await;
}

#[tokio::test]
async fn locks_survive_a_blocked_logger_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    assert_locks_are_kept(&server.url("leasehold")).await;
}
