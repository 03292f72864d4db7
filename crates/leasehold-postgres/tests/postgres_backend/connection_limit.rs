//! Sessions near the limit of the server's connections, or of a pool.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Coordinator, Error, ErrorKind};
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio_postgres::NoTls;

use crate::fixture::{
    Admin, LONG_TTL, SHORT_TTL, builder, config, cycle, new_coordinator, server_with, session_of,
};

/// The timeout for connection attempts that are expected to fail.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Holds a lock for longer than the TTL, and then passes the lock to a waiter.
async fn hold_beyond_the_ttl(admin: &Admin, coordinator: &Coordinator) {
    let session = session_of(coordinator);
    let mutex = coordinator.mutex(&session);
    let guard = soon(mutex.lock()).await.unwrap();
    let waiter = spawn_lock(mutex.clone());
    until_queued(coordinator, &session, 2).await;
    guard.run_ignoring_stop(admin.until_outlives_ttl(&session)).await.unwrap();
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_session_needs_two_free_connections() {
    let server = server_with(&["max_connections=8", "superuser_reserved_connections=0"]).await;
    let admin = Admin::of(&server).await;
    admin.run("CREATE ROLE app LOGIN").await;
    admin.run("GRANT CREATE ON DATABASE postgres TO app").await;
    let mut application = Vec::new();
    for _ in 0..6 {
        let url = format!("postgres://app@{}/postgres", server.endpoint());
        application.push(tokio_postgres::connect(&url, NoTls).await.unwrap());
    }
    let new_builder = || builder(config(&[server.endpoint()]).user("app", "")).ttl(SHORT_TTL);
    let assert_full = |refused: Error| {
        assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
        assert!(refused.to_string().contains("max_connections"), "{refused}");
    };
    assert_full(new_builder().connect_timeout(CONNECT_TIMEOUT).connect().await.unwrap_err());

    // A closed connection keeps its place until its server process exits. No view shows this
    // moment: the process leaves `pg_stat_activity` earlier.
    application.pop();
    let mut connected = None;
    until(async || {
        connected = new_builder().connect().await.map_err(assert_full).ok();
        connected.is_some()
    })
    .await;
    hold_beyond_the_ttl(&admin, &connected.unwrap()).await;
}

#[tokio::test]
async fn a_session_needs_only_one_connection_with_session_pooling() {
    let server = server_with(&[]).await;
    let pooler = PgBouncerServer::in_front_of(&server.endpoint(), PoolMode::Session, 4).await;
    let admin = Admin::of(&server).await;
    let coordinators = soon(join_all((0..4).map(|_| new_coordinator(pooler.endpoint(), SHORT_TTL)))).await;

    let surplus = builder(config(&[pooler.endpoint()])).connect_timeout(CONNECT_TIMEOUT).connect();
    let (refused, _) = tokio::join!(
        surplus,
        join_all(coordinators.iter().map(|coordinator| hold_beyond_the_ttl(&admin, coordinator)))
    );
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_session_keeps_its_pool_slot_despite_a_slow_reply() {
    let server = server_with(&[]).await;
    let behind = Proxy::start(&server.endpoint()).await;
    let pooler = PgBouncerServer::in_front_of(&behind.endpoint(), PoolMode::Session, 1).await;
    let admin = Admin::of(&server).await;
    let in_front = Proxy::start(&pooler.endpoint()).await;
    let coordinator = new_coordinator(in_front.endpoint(), 2 * SHORT_TTL).await;
    let guard = coordinator.mutex("job").lock().await.unwrap();
    let application = async { Admin::at(&pooler.endpoint()).await.run("SELECT").await };
    let holder = async {
        let accepted = in_front.counts().accepted;
        behind.hold_replies();
        soon(in_front.wait_until(|counts| counts.accepted > accepted)).await;
        behind.heal();
        guard.run_ignoring_stop(admin.until_outlives_ttl(&session_of(&coordinator))).await.unwrap();
    };
    tokio::select! { () = application => panic!("the session lost its pool slot"), () = holder => {} }
}

#[tokio::test]
async fn a_session_at_its_connection_limit_recovers_from_a_timeout() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    admin.run("CREATE ROLE app LOGIN CONNECTION LIMIT 2; GRANT CREATE ON DATABASE postgres TO app").await;
    let coordinator =
        builder(config(&[proxy.endpoint()]).user("app", "")).ttl(LONG_TTL).connect().await.unwrap();
    proxy.hold_replies();
    coordinator.counter("visits").add(1).await.unwrap_err();
    proxy.heal();
    soon(cycle(&coordinator.mutex("job"), 1)).await;
}
