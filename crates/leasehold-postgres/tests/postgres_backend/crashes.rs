//! Crashes and a synchronous failover under load.
//!
//! The operating system survives these crashes, so the server loses only the log in its own memory.
//! A slow WAL writer leaves asynchronous commits there for as long as possible.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::Coordinator;
use leasehold_core::admin::Recipe;
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode, PostgresServer};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};
use tokio::time::sleep;

use crate::contention::ContendedMutex;
use crate::fixture::{
    Admin, LONG_TTL, builder, config, new_coordinator, server_with, session_of, synchronous_pair,
};

const SLOW_WAL_WRITER: [&str; 2] = ["wal_writer_delay=10s", "bgwriter_lru_maxpages=0"];

/// Starts a server and an optional pooler. Also returns the address for clients.
async fn start(mode: Option<PoolMode>) -> (PostgresServer, Option<PgBouncerServer>, String) {
    let server = server_with(&SLOW_WAL_WRITER).await;
    let mut pooler = None;
    if let Some(mode) = mode {
        pooler = Some(PgBouncerServer::in_front_of(&server.endpoint(), mode, 20).await);
    }
    let endpoint = pooler.as_ref().map_or_else(|| server.endpoint(), PgBouncerServer::endpoint);
    (server, pooler, endpoint)
}

/// Runs `fault` `count` times, while six coordinators contend for three mutexes. The first mutex
/// has a holder during each fault. The second mutex has no waiters, and the third has many.
async fn under_load(connect: impl AsyncFn() -> Coordinator, count: usize, fault: impl AsyncFn(usize)) {
    let coordinators = join_all((0..6).map(|_| connect())).await;
    let rival = connect().await;
    let [held, uncontended, busy] = ["held", "lonely", "busy"].map(ContendedMutex::new);
    let load = join_all([
        held.load(&coordinators[..3]),
        uncontended.load(&coordinators[3..4]),
        busy.load(&coordinators),
    ]);
    let progress = || join_all([held.until_held(5), uncontended.until_held(5), busy.until_held(20)]);
    let faults = async {
        for round in 0..count {
            progress().await;
            held.hold_through(&rival, fault(round)).await;
        }
        progress().await;
    };
    tokio::select! { _ = load => {} () = faults => {} }
}

async fn survives_15_crashes(mode: Option<PoolMode>) {
    let (server, _pooler, endpoint) = start(mode).await;
    let crash = async |round| {
        if round % 2 == 0 {
            server.restart().await;
        } else {
            let admin = Admin::of(&server).await;
            server.kill_process(admin.number("SELECT pg_backend_pid()").await.try_into().unwrap()).await;
        }
    };
    under_load(async || new_coordinator(endpoint.clone(), TEST_TIMEOUT).await, 15, crash).await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn crashes_preserve_exclusion_and_token_order() {
    survives_15_crashes(None).await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn crashes_behind_a_pooler_preserve_exclusion_and_token_order() {
    survives_15_crashes(Some(PoolMode::Transaction)).await;
}

#[tokio::test]
async fn a_synchronous_failover_preserves_exclusion_and_token_order() {
    let (primary, standby) = synchronous_pair().await;
    let hosts = [primary.endpoint(), standby.endpoint()];
    let connect = async || {
        // The only standby confirms every commit, so there is no need to wait after its promotion.
        let config = config(&hosts).synchronous_replicas(true).accept_data_loss(true);
        builder(config).ttl(TEST_TIMEOUT).connect().await.unwrap()
    };
    let fail_over = async |_| {
        primary.kill().await;
        Admin::of(&standby).await.run("SELECT pg_promote()").await;
    };
    under_load(connect, 1, fail_over).await;
}

/// The released entry returns ahead of its successor, which already holds the lock.
async fn check_lost_release_is_retried(mode: Option<PoolMode>) {
    let (server, _pooler, endpoint) = start(mode).await;
    let proxy = Proxy::start(&endpoint).await;
    let owner = new_coordinator(proxy.endpoint(), TEST_TIMEOUT / 2).await;
    let coordinator = new_coordinator(endpoint, LONG_TTL).await;
    let session = session_of(&owner);
    let mutex = coordinator.mutex("job");

    let mut successor = None;
    // Any durable commit before the crash also saves the release.
    until(async || {
        successor = None;
        proxy.heal();
        let guard = owner.mutex("job").lock().await.unwrap();
        let waiter = spawn_lock(mutex.clone());
        until_queued(&coordinator, "job", 2).await;
        guard.release().await.unwrap();
        successor = Some(waiter.await.unwrap().unwrap());

        // Behind a pooler, the owner's connection survives the crash.
        if mode.is_some() {
            proxy.hold_requests()
        } else {
            proxy.cut()
        }

        server.restart().await;
        Admin::of(&server).await.count("leasehold.entries").await == 2
    })
    .await;

    let successor = successor.unwrap();
    let waiter = spawn_lock(mutex.clone());
    let token = successor.fencing_token();
    let behind = format!("leasehold.entries WHERE entry_order > {}", token.order());
    Admin::of(&server).await.until_count(&behind, 1).await;

    proxy.heal();
    until(async || {
        coordinator
            .admin()
            .contenders(Recipe::Mutex, "job")
            .await
            .is_ok_and(|contenders| contenders.len() == 2)
    })
    .await;
    assert!(successor.is_held() && !waiter.is_finished());

    successor.release().await.unwrap();
    assert!(soon(waiter).await.unwrap().unwrap().fencing_token() > token);
    assert_eq!(session_of(&owner), session, "the owner has repeated the release");
}

#[tokio::test]
async fn a_release_lost_in_a_crash_is_retried() {
    check_lost_release_is_retried(None).await;
}

#[tokio::test]
async fn a_release_lost_in_a_crash_is_retried_behind_a_pooler() {
    check_lost_release_is_retried(Some(PoolMode::Transaction)).await;
}

/// The release starts while grant verification is waiting for a new connection.
#[tokio::test]
async fn releasing_during_grant_verification_does_not_block_the_session() {
    let server = server_with(&[]).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let direct_coordinator = new_coordinator(server.endpoint(), LONG_TTL).await;
    let direct = direct_coordinator.mutex("a");
    let partitioned = new_coordinator(proxy.endpoint(), LONG_TTL).await.mutex("a");
    let guard = direct.lock().await.unwrap();
    let waiting = spawn_lock(partitioned.clone());
    until_queued(&direct_coordinator, "a", 2).await;
    drop(guard);
    let guard = soon(waiting).await.unwrap().unwrap();
    proxy.black_hole();
    proxy.close_clients();
    // The check starts after half a second. The server cannot see it, because no request arrives.
    sleep(Duration::from_secs(1)).await;
    drop(guard);
    proxy.heal();
    soon(partitioned.lock()).await.unwrap().release().await.unwrap();
}
