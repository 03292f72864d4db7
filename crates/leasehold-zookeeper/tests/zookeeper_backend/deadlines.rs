//! Where the local deadline is measured from.
//!
//! The sessions use a manual clock. It takes a tick to prove a renewal, so the deadline is only
//! extended if the test advances the clock.

use std::time::Duration;

use leasehold_core::backend::{Clock, LockBackend, SessionOptions};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::time::sleep;

use crate::fixture::*;
use crate::request_log::{Request, RequestLog};

const LONG_TTL: Duration = Duration::from_secs(60);

fn options_with(clock: Clock) -> SessionOptions {
    SessionOptions { clock, ttl: LONG_TTL, connect_timeout: TEST_TIMEOUT, ..options(&namespace()) }
}

#[tokio::test]
async fn the_first_deadline_is_measured_from_before_the_client_connected() {
    let proxy = Proxy::start(&server().await.endpoint()).await;
    let backend = backend(&proxy.endpoint());
    let (clock, clock_handle) = Clock::manual();
    let requested_at = clock.now();

    proxy.black_hole();
    let (opened, ()) = tokio::join!(backend.open_session(options_with(clock)), async {
        proxy.wait_until(|counts| counts.accepted > 0).await;
        clock_handle.advance(LONG_TTL / 10);
        proxy.heal();
    });

    assert!(deadline_of(&*opened.unwrap()) < requested_at + LONG_TTL);
}

/// The server that accepted the connection may be following a deposed leader.
#[tokio::test]
async fn renewal_over_a_temporary_connection_needs_a_transaction_and_counts_a_tick_later() {
    let server = server().await;
    let new = RequestLog::start(server.endpoint()).await;
    let old = Proxy::start(&server.endpoint()).await;
    let records = Records::new(&[old.endpoint()]);
    let config = ZooKeeperConfig::new([HOST]).resolver(records.resolver()).tick(TICK);
    let (clock, clock_handle) = Clock::manual();
    let session = ZooKeeperBackend::new(config).unwrap().open_session(options_with(clock)).await.unwrap();
    let first_deadline = deadline_of(&*session);

    // Only the short connections follow the name to its new address.
    old.cut();
    until_suspect(&*session).await;
    clock_handle.advance(TICK * 4);
    records.set(std::slice::from_ref(&new.endpoint));
    until_live(&*session).await;
    assert!(new.take().contains(&Request::Check));
    assert_eq!(deadline_of(&*session), first_deadline);

    clock_handle.advance(TICK);
    until(async || deadline_of(&*session) == first_deadline + TICK * 4).await;
}

#[tokio::test]
async fn a_restart_with_a_lower_max_ttl_permanently_shortens_the_deadline() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let (clock, _clock_handle) = Clock::manual();
    let shorter_ttl = LONG_TTL * 3 / 4;
    let expiry = clock.now() + shorter_ttl;

    // With the short tick, a short connection finds the new TTL. With the long one, the client
    // reconnects first and has to ask for it.
    let mut sessions = Vec::new();
    for tick in [TICK, LONG_TTL / 6] {
        let backend = ZooKeeperBackend::new(ZooKeeperConfig::new([server.endpoint()]).tick(tick)).unwrap();
        let session = soon(retry_transient(|| backend.open_session(options_with(clock.clone())))).await;
        assert!(deadline_of(&*session) > expiry);
        sessions.push(session);
    }
    let are_all_shortened = || sessions.iter().all(|session| deadline_of(&**session) < expiry);

    server.restart_with(&format!("maxSessionTimeout={}", shorter_ttl.as_millis())).await;
    until(async || are_all_shortened()).await;

    sleep(TICK * 3).await;
    assert!(are_all_shortened(), "a renewal assumed the original TTL");
}
