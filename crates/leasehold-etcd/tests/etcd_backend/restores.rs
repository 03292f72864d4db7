//! Restores that a session cannot see: etcd's gRPC proxy keeps the connection, and skips events.

use std::collections::HashSet;
use std::time::Duration;

use etcd_client::{GetOptions, PutOptions};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use leasehold_core::backend::{AttemptIds, BackendErrorKind, Mode, UpdateEntry};
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// How long holders and waiters need to set up their watches.
const WATCH_SETUP_TIME: Duration = Duration::from_millis(1_500);

async fn restore(server: &EtcdServer) {
    server.restore().await;
    server.restart().await;
}

/// Raises the revision, as other applications would.
async fn write_elsewhere(server: &EtcdServer, writes: usize) {
    let mut admin = admin(server).await;
    for _ in 0..writes {
        admin.put("elsewhere", "", None).await.unwrap();
    }
}

/// Starts a server, and connects a coordinator through its gRPC proxy and another directly.
async fn start() -> (EtcdServer, GrpcProxy, Coordinator, Coordinator) {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let proxy = GrpcProxy::start(&server).await;
    let proxied = coordinator(&proxy.endpoint).await;
    let direct = coordinator(&server.endpoint()).await;
    (server, proxy, proxied, direct)
}

async fn wait_until_served(coordinator: &Coordinator) {
    until(async || coordinator.register("r").read().await.is_ok()).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn the_semaphore_limit_holds_when_the_proxy_drops_an_event() {
    let (server, _proxy, proxied, direct) = start().await;
    let first = proxied.semaphore("s", 2).acquire().await.unwrap();
    sleep(WATCH_SETUP_TIME).await;
    server.back_up().await;
    write_elsewhere(&server, 30).await;
    direct.semaphore("s", 2).acquire().await.unwrap().release().await.unwrap();
    sleep(WATCH_SETUP_TIME).await;
    restore(&server).await;
    wait_until_served(&proxied).await;
    let second = direct.semaphore("s", 2).acquire().await.unwrap();
    write_elsewhere(&server, 60).await;
    sleep(WATCH_SETUP_TIME).await;
    assert!(is_busy(proxied.semaphore("s", 2).try_acquire_for(TTL / 3).await));
    assert!(first.is_held() && second.is_held());
}

#[tokio::test]
async fn a_replica_that_is_ahead_of_the_server_causes_no_extra_writes() {
    let (server, _proxy, proxied, direct) = start().await;
    let _first = proxied.rw_lock("l").read().await.unwrap();
    sleep(WATCH_SETUP_TIME).await;
    server.back_up().await;
    write_elsewhere(&server, 300).await;
    direct.rw_lock("l").read().await.unwrap().release().await.unwrap();
    sleep(WATCH_SETUP_TIME).await;
    restore(&server).await;
    join_all([&proxied, &direct].map(wait_until_served)).await;
    let before = direct.register("r").write("").await.unwrap();
    let _second = soon(proxied.rw_lock("l").read()).await.unwrap();
    assert_eq!(direct.register("r").write("").await.unwrap() - before, 2, "an enqueue and this write");
}

#[tokio::test]
async fn a_restored_entry_is_removed_even_if_a_waiter_reused_its_key() {
    let (server, _proxy, proxied, direct) = start().await;
    let mutex = direct.mutex("m");
    let guard = mutex.lock().await.unwrap();
    let cancelled = spawn_lock(proxied.mutex("m"));
    until_queued(&direct, "m", 2).await;
    let next = spawn_lock(direct.mutex("m"));
    until_queued(&direct, "m", 3).await;
    server.back_up().await;
    cancelled.abort();
    until_queued(&direct, "m", 2).await;
    sleep(WATCH_SETUP_TIME).await;
    let _with_the_same_key = spawn_lock(proxied.mutex("m"));
    until_queued(&direct, "m", 3).await;
    restore(&server).await;
    drop(guard);
    drop(soon(next).await.unwrap());
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn holders_lose_their_locks_when_a_restore_reverts_their_keys() {
    let (server, _proxy, proxied, _) = start().await;
    let locks: Vec<_> = (0..100).map(|number| proxied.rw_lock(number.to_string())).collect();

    let mut readers = Vec::new();
    let mut writers = Vec::new();
    for lock in &locks {
        readers.push(lock.read().await.unwrap());
    }

    server.back_up().await;
    for (reader, lock) in readers.into_iter().zip(&locks) {
        reader.release().await.unwrap();
        writers.push(lock.write().await.unwrap());
    }
    // Let a listing verify the writers' keys.
    sleep(TTL / 2).await;

    restore(&server).await;
    wait_until_served(&proxied).await;
    let losses = timeout(TTL, join_all(writers.iter().map(|writer| writer.lost()))).await.unwrap();
    assert_eq!(losses, [LossReason::EntryRemoved; 100]);
}

/// Reading the entries one by one would take longer than the TTL.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn restored_entries_are_removed_within_a_ttl_over_a_slow_link() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let link = Proxy::start(&server.endpoint()).await;
    let coordinator = coordinator(&link.endpoint()).await;
    let empty = keys(&server).await;
    let guards =
        join_all((0..500).map(async |number| coordinator.mutex(number.to_string()).lock().await)).await;
    server.back_up().await;
    join_all(guards.into_iter().map(|guard| guard.unwrap().release())).await;
    link.delay(Duration::from_millis(20));
    restore(&server).await;
    timeout(TTL, until(async || keys(&server).await == empty)).await.unwrap();
}

/// The keys of the lease exceed the client's limit of 4 MiB for a reply.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn listing_own_entries_returns_all_despite_the_reply_size_limit() {
    const ENTRIES: usize = 6_000;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), TTL * 10).await;
    let ids = AttemptIds::new().unwrap();
    // Each byte of the name takes three in the key.
    let queues = (0..ENTRIES).map(|number| session.queue(&lock(&format!("{number}{}", "/".repeat(250)))));
    let enqueues = stream::iter(queues).map(async |queue| enqueue(&*queue, &ids).await);
    let expected: HashSet<_> = enqueues.buffer_unordered(100).collect().await;
    let listed = session.own_entries().await.unwrap();
    assert_eq!(listed.iter().map(|entry| entry.attempt).collect::<HashSet<_>>(), expected);
}

/// Keys and revisions can both repeat after a restore. We get the same effect by replacing the
/// attempt in the stored value.
#[tokio::test]
async fn an_update_does_not_overwrite_another_attempt_with_the_same_key_and_revision() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open_with_long_timeouts(backend(&server.endpoint())).await;
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let restored = ids.next();
    let attempt = enqueue(&*queue, &ids).await;

    let mut admin = admin(&server).await;
    let listed = admin.get(format!("{}/", lock("a")), Some(GetOptions::new().with_prefix())).await.unwrap();
    let stored = &listed.kvs()[0];
    let value = stored.value_str().unwrap().replace(&attempt.to_string(), &restored.to_string());
    admin.put(stored.key(), value, Some(PutOptions::new().with_ignore_lease())).await.unwrap();

    let change = UpdateEntry { attempt, mode: Mode::Shared, value: "".into(), if_version: None };
    assert_eq!(kind(queue.update_entry(change).await), BackendErrorKind::NoEntry);
    assert_eq!(contenders(&*queue).await, [restored]);
}
