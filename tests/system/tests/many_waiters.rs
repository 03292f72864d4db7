//! Many tasks of a process waiting for the same lock on a real service.
//!
//! This is a separate test program because all coordinators of a process share the driver thread.
//! In debug builds, these tests keep the thread busy for seconds and would delay other tests'
//! timeouts.

#![cfg(target_os = "linux")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures::future::try_join_all;
use leasehold::admin::Recipe;
use leasehold::{ErrorKind, RwLock};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tokio::task::JoinSet;

/// Spawns 1,000 waiters on the same coordinator, which acquire the lock in turn.
async fn spawn_a_thousand_waiters(url: &str) -> JoinSet<()> {
    const WAITERS: usize = 1_000;
    let coordinator = leasehold::connect(url).await.unwrap();
    let held = coordinator.mutex("one").lock().await.unwrap();

    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        let mutex = coordinator.mutex("one");
        waiters.spawn(async move { mutex.lock().await.unwrap().release().await.unwrap() });
    }

    // Let all waiters start watching: their requests precede these on the shared connection.
    let other = coordinator.mutex("another");
    for _ in 0..10 {
        other.lock().await.unwrap().release().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(waiters.try_join_next().is_none(), "a waiter was granted a held lock");

    waiters.spawn(async move {
        held.release().await.unwrap();
        drop(coordinator);
    });
    waiters
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn a_thousand_tasks_share_one_etcd_connection_and_watch_stream() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let waiters = spawn_a_thousand_waiters(&format!("etcd://{}", proxy.endpoint())).await;
    assert_eq!(proxy.connections(), 1);
    assert_eq!(server.metrics().await.sum("etcd_debugging_mvcc_watch_stream_total"), 1.0);
    waiters.join_all().await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn a_thousand_tasks_share_one_connection_to_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let waiters = spawn_a_thousand_waiters(&format!("zookeeper://{}", proxy.endpoint())).await;
    assert_eq!(proxy.connections(), 1);
    waiters.join_all().await;
}

/// Spawns `tasks` tasks that each take one of four permits. Returns the bytes from the server per
/// permit.
async fn bytes_per_permit(url: &str, proxy: &Proxy, tasks: usize) -> usize {
    const PERMITS: u32 = 4;
    const PLACES: usize = 128;
    let coordinator = leasehold::connect(url).await.unwrap();
    let admin = coordinator.admin();
    let semaphore = coordinator.semaphore("uploads", PERMITS);
    let all = semaphore.acquire_many(PERMITS).await.unwrap();

    let mut waiters = JoinSet::new();
    for item in 0..tasks {
        let semaphore = semaphore.clone();
        let work = Duration::from_millis(5 + item as u64 % 20);
        waiters.spawn(async move { semaphore.with(|_held| tokio::time::sleep(work)).await.unwrap() });
    }
    until(async || admin.contenders(Recipe::Semaphore, "uploads").await.unwrap().len() > tasks.min(PLACES))
        .await;
    assert!(!is_busy(coordinator.mutex("unrelated").try_lock().await));

    let before = proxy.counts().reply_bytes;
    drop(all);
    waiters.join_all().await;
    (proxy.counts().reply_bytes - before) / tasks
}

/// A busy client handles several changes with one listing, so the measurements are only comparable
/// if they are taken under the same load.
async fn check_traffic_per_permit(scheme: &str, endpoint: &str) {
    let proxy = Proxy::start(endpoint).await;
    let url = format!("{scheme}://{}?connect_timeout=60s&request_timeout=60s", proxy.endpoint());

    let few = bytes_per_permit(&url, &proxy, 100).await;
    for tasks in [1_600, 4_000] {
        let many = bytes_per_permit(&url, &proxy, tasks).await;

        println!("{scheme}: {few} bytes per permit with 100 tasks, {many} with {tasks}");
        assert!(many <= 4 * few);
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn traffic_per_permit_stays_bounded_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_traffic_per_permit("etcd", &server.endpoint()).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn traffic_per_permit_stays_bounded_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default().tick_time(Duration::from_secs(2))).await;
    check_traffic_per_permit("zookeeper", &server.endpoint()).await;
}

/// Takes and releases a read lock. `holders` counts the readers whose release hasn't completed.
///
/// Only waiters are limited, so holders can fill the session if they get the lock faster than the
/// server processes their releases. That is the only excuse for a failure.
async fn read_unless_holders_fill_the_session(lock: RwLock, holders: Arc<AtomicUsize>) {
    // Even with the longest name, the waiters leave room for about 300 other entries.
    const MIN_ROOM_FOR_HOLDERS: usize = 250;

    match lock.read().await {
        Ok(guard) => {
            holders.fetch_add(1, SeqCst);
            guard.release().await.unwrap();
            holders.fetch_sub(1, SeqCst);
        }
        Err(error) => {
            let holders = holders.load(SeqCst);
            println!("with {holders} holders: {error}");
            assert_eq!(error.kind(), ErrorKind::TooLarge);
            assert!(holders >= MIN_ROOM_FOR_HOLDERS);
        }
    }
}

/// Starts 4,000 short reads behind a writer on each of `names`. Checks that they leave room in the
/// session while they wait, and that they all finish.
async fn check_a_backlog_of_reads(url: &str, names: &[&str], other_locks: usize) {
    const READS: usize = 4_000;
    const PLACES: usize = 128;
    let coordinator = leasehold::connect(url).await.unwrap();
    let admin = coordinator.admin();
    let locking = (0..other_locks).map(async |index| coordinator.mutex(index.to_string()).lock().await);
    let _other_guards = try_join_all(locking).await.unwrap();
    let locks: Vec<_> = names.iter().map(|name| coordinator.rw_lock(name)).collect();
    let writers = try_join_all(locks.iter().map(|lock| lock.write())).await.unwrap();

    let holders = Arc::new(AtomicUsize::new(0));
    let mut readers = JoinSet::new();
    for lock in locks.into_iter().cycle().take(READS) {
        readers.spawn(read_unless_holders_fill_the_session(lock, holders.clone()));
    }

    // Every lock has its own places, but the first locks may take all the extra ones.
    let mut previous_lengths = Vec::new();
    until(async || {
        let listings = names.iter().map(|name| admin.contenders(Recipe::RwLock, name));
        let lengths: Vec<_> = try_join_all(listings).await.unwrap().iter().map(Vec::len).collect();
        let uses_own_places = lengths.iter().all(|length| *length > PLACES);
        let uses_extra_places = lengths.iter().any(|length| *length > 1 + PLACES);
        let has_settled = lengths == previous_lengths;

        previous_lengths = lengths;
        uses_own_places && uses_extra_places && has_settled
    })
    .await;
    assert!(readers.try_join_next().is_none(), "a reader stopped waiting");
    assert!(!is_busy(coordinator.mutex("unrelated").try_lock().await));

    drop(writers);
    soon(readers.join_all()).await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn reader_backlog_stays_within_the_zookeeper_session_limit() {
    let server = ZooKeeperServer::start(ServerOptions::default().tick_time(Duration::from_secs(2))).await;
    let url = format!("zookeeper://{}?connect_timeout=60s&request_timeout=60s", server.endpoint());

    check_a_backlog_of_reads(&url, &["one"], 0).await;
    check_a_backlog_of_reads(&url, &["a", "b", "c", "d", "e"], 0).await;
    check_a_backlog_of_reads(&url, &[&"n".repeat(255)], 0).await;
    check_a_backlog_of_reads(&url, &["crowded"], 1_500).await;
}
