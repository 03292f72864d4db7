//! Learning the servers' tick.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Liveness, LockBackend, Session};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

use crate::fixture::*;
use crate::request_log::RequestLog;

/// Longer than the tick that the backend assumes.
const LONG_TICK: Duration = Duration::from_secs(5);

async fn server_with_long_tick() -> ZooKeeperServer {
    let limits =
        ServerOptions::default().config_line("minSessionTimeout=-1").config_line("maxSessionTimeout=-1");
    ZooKeeperServer::start(limits.tick_time(LONG_TICK)).await
}

fn default_backend(endpoint: &str) -> ZooKeeperBackend {
    ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint])).unwrap()
}

async fn open_on(backend: &ZooKeeperBackend) -> Arc<dyn Session> {
    soon(retry_transient(|| backend.open_session(options(&namespace())))).await
}

/// Waits for an extension of the deadline that lags by at least the servers' tick.
async fn until_tick_is_respected(session: &dyn Session) {
    let liveness = session.liveness();
    let mut states = liveness.subscribe();
    let mut previous = deadline_of(session);

    let respects_tick = states.wait_for(|state| {
        let (Liveness::Live { until } | Liveness::Suspect { until }) = *state else { panic!("{state:?}") };
        let is_extended = until > previous;
        previous = until;
        is_extended && until + LONG_TICK <= liveness.clock().now() + TTL
    });
    soon(respects_tick).await.unwrap();
}

#[tokio::test]
async fn a_live_session_adopts_a_long_tick_even_if_the_first_probes_fail() {
    let server = server_with_long_tick().await;
    let log = RequestLog::start(server.endpoint()).await;
    // The client tries a single server three times.
    log.refuse_longer_sessions(TTL, 4);

    let session = open_on(&default_backend(&log.endpoint)).await;

    // The second step of the probe asks for a short session.
    until(async || log.take_requested_ttls().iter().any(|ttl| *ttl < TTL)).await;
    until_tick_is_respected(&*session).await;

    let mut warnings = session.warnings().unwrap();
    let warnings = soon(warnings.wait_for(|warnings| !warnings.is_empty())).await.unwrap();
    assert!(warnings[0].description.contains("a tickTime of 5s"), "{warnings:?}");
}

#[tokio::test]
async fn only_a_backend_that_needs_the_tick_probes_and_only_once() {
    let server = server_with_long_tick().await;
    let log = RequestLog::start(server.endpoint()).await;
    let backend = default_backend(&log.endpoint);
    let first = open_on(&backend).await;
    until_tick_is_respected(&*first).await;

    // On a busy machine, the first session may still be probing.
    assert_eventually(Vec::new(), async || {
        log.take_requested_ttls();
        let _explicit = open_on(&default_backend(&log.endpoint).tick(LONG_TICK)).await;
        let reader = default_backend(&log.endpoint);
        let _reader = retry_transient(|| reader.open_read_only(options(&namespace()))).await;
        let second = open_on(&backend.clone()).await;
        until_tick_is_respected(&*second).await;

        let mut probes = log.take_requested_ttls();
        probes.retain(|ttl| *ttl != TTL);
        probes
    })
    .await;
}
