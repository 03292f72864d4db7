//! A primary without its synchronous standby. Each durable commit then blocks indefinitely.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Coordinator, ErrorKind};
use leasehold_fixtures::contract::session_options;
use leasehold_fixtures::{spawn_lock, until};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::{
    Admin, CONNECTIONS, LONG_TTL, SHORT_TTL, builder, config, new_coordinator, synchronous_pair,
};

const WAITING: &str = "pg_stat_activity WHERE wait_event = 'SyncRep'";

#[tokio::test]
async fn a_standby_outage_blocks_grants_without_leaking_connections() {
    const COORDINATORS: u64 = 3;
    let (primary, standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    let proxy = Proxy::start(&primary.endpoint()).await;
    let new_builder = || {
        let config = config(&[proxy.endpoint()]).synchronous_replicas(true);
        builder(config).ttl(SHORT_TTL).request_timeout(Duration::from_secs(3))
    };
    let coordinators =
        join_all((0..COORDINATORS).map(async |_| new_builder().connect().await.unwrap())).await;
    standby.kill().await;

    let lock = |(index, coordinator): (usize, &Coordinator)| spawn_lock(coordinator.mutex(index.to_string()));
    let waiters: Vec<_> = coordinators.iter().enumerate().map(lock).collect();
    // Each coordinator abandons its connections and its session, and then keeps retrying.
    let attempts = proxy.counts().accepted + 20 * COORDINATORS as usize;
    let blocked = format!("{CONNECTIONS} AND (wait_event = 'SyncRep' OR wait_event_type = 'Lock')");
    until(async || {
        let abandoned = admin.count(&blocked).await;
        assert!(abandoned <= 4 * COORDINATORS, "{abandoned} connections are blocked");
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()), "a call returned without the standby");
        proxy.counts().accepted >= attempts
    })
    .await;
    let refused = new_builder().connect_timeout(Duration::from_secs(5)).connect().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    assert!(refused.to_string().contains("standby"), "{refused}");

    standby.restart().await;
    for waiter in waiters {
        drop(soon(waiter).await.unwrap().unwrap());
    }
    admin.disconnect(coordinators).await;
}

/// The session survives the outage, and each request that times out uses up a connection.
async fn connections_stay_bounded_with_a_long_ttl_after(setting: &str) {
    let (primary, standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    admin.run("CREATE ROLE shop; GRANT CREATE ON DATABASE postgres TO shop").await;
    admin.run(&format!("CREATE ROLE app LOGIN IN ROLE shop; ALTER ROLE app {setting}")).await;
    let builder = builder(config(&[primary.endpoint()]).user("app", "")).ttl(LONG_TTL);
    let coordinator = builder.request_timeout(Duration::from_secs(3)).connect().await.unwrap();
    standby.kill().await;
    for index in 0..8 {
        coordinator.counter(index.to_string()).add(1).await.unwrap_err();
    }
    let abandoned = admin.count(WAITING).await;
    assert!(abandoned <= 3, "{abandoned} connections are blocked");
}

#[tokio::test]
async fn connections_stay_bounded_with_a_long_ttl() {
    connections_stay_bounded_with_a_long_ttl_after("RESET role").await;
}

#[tokio::test]
async fn connections_stay_bounded_when_the_user_switches_role() {
    connections_stay_bounded_with_a_long_ttl_after("SET role = shop").await;
}

/// Such a statement is old, and waits for the standby most of the time.
#[tokio::test]
async fn a_fenced_batch_job_is_not_mistaken_for_a_stalled_commit() {
    let (primary, _standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    let application = Admin::of(&primary).await;
    admin.run(&(leasehold_postgres::schema::creation_sql() + "CREATE TABLE batch ()")).await;

    let job = application.run(
        "DO $$ BEGIN LOOP
            PERFORM leasehold.fence('job', repeat('1', 32)); INSERT INTO batch DEFAULT VALUES; COMMIT;
        END LOOP; END $$",
    );

    let sessions = async {
        admin
            .until_count(
                "pg_stat_activity WHERE query LIKE 'DO%' AND query_start < now() - interval '3 s'",
                1,
            )
            .await;
        let backend = crate::service::connect(&primary.endpoint());
        for _ in 0..10 {
            backend.open_session(session_options(SHORT_TTL, TEST_TIMEOUT)).await.unwrap().close().await;
        }
    };
    tokio::select! { () = job => unreachable!("the job loops forever"), () = sessions => {} }
}

/// After an interruption, the entry is visible on the primary alone. The repeated request finds the
/// entry, and must still wait for the standby.
async fn check_interrupted_wait_does_not_grant(interrupt: &str, has_predecessor: bool) {
    let (primary, standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    let holder = new_coordinator(primary.endpoint(), LONG_TTL).await;
    let coordinator = new_coordinator(primary.endpoint(), LONG_TTL).await;
    let mut predecessor = None;
    if has_predecessor {
        predecessor = Some(holder.mutex("job").lock().await.unwrap());
    }
    standby.kill().await;

    let waiter = spawn_lock(coordinator.mutex("job"));
    let mut last = String::new();
    for _ in 0..4 {
        until(async || {
            assert!(!waiter.is_finished(), "the call returned without the standby");
            let statement = admin.text(&format!("SELECT max(query_start) FROM {WAITING}")).await;
            !statement.is_empty() && std::mem::replace(&mut last, statement) != last
        })
        .await;
        drop(predecessor.take());
        admin.run(&format!("SELECT {interrupt}(pid) FROM {WAITING}")).await;
    }
    admin
        .until_count(&format!("(SELECT FROM {WAITING} AND query_start > '{last}' LIMIT 1) AS next"), 1)
        .await;
    assert!(!waiter.is_finished(), "the call returned without the standby");

    standby.restart().await;
    let _guard = soon(waiter).await.unwrap().unwrap();
    Admin::of(&standby).await.until_count("leasehold.entries", 1).await;
}

#[tokio::test]
async fn cancelling_the_replication_wait_does_not_grant_the_lock() {
    check_interrupted_wait_does_not_grant("pg_cancel_backend", false).await;
}

#[tokio::test]
async fn cancelling_the_replication_wait_does_not_complete_a_handoff() {
    check_interrupted_wait_does_not_grant("pg_cancel_backend", true).await;
}

#[tokio::test]
async fn terminating_the_replication_wait_does_not_grant_the_lock() {
    check_interrupted_wait_does_not_grant("pg_terminate_backend", false).await;
}

#[tokio::test]
async fn a_claim_waits_for_the_standby_despite_synchronous_commit_local() {
    let (primary, standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    let holder = Admin::of(&primary).await;
    admin.run(&leasehold_postgres::schema::fence_creation_sql()).await;
    holder.run("SET synchronous_commit = local").await;
    standby.kill().await;
    tokio::select! {
        () = holder.run("CALL leasehold.claim('job', repeat('1', 32))") => panic!("the standby lacks the claim"),
        () = admin.until_count(WAITING, 1) => {}
    }
}

#[tokio::test]
async fn tokens_are_not_reported_as_durable_without_fsync() {
    let (primary, _standby) = synchronous_pair().await;
    let is_durable = async || {
        let coordinator =
            builder(config(&[primary.endpoint()]).synchronous_replicas(true)).connect().await.unwrap();
        coordinator.capabilities().durable_tokens
    };
    assert!(is_durable().await);
    let admin = Admin::of(&primary).await;
    admin.run("ALTER SYSTEM SET fsync = off").await;
    admin.run("SELECT pg_reload_conf()").await;
    until(async || !is_durable().await).await;
}
