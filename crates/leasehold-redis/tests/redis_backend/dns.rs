//! Hostnames that resolve to several primaries, replicas, sentinels or cluster nodes.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::Coordinator;
use leasehold_core::backend::{AttemptIds, BackendErrorKind, LockBackend};
use leasehold_core::config::Resolver;
use leasehold_fixtures::servers::{RedisCluster, RedisServer, ServerOptions};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;

use crate::fixture::*;
use crate::sentinel::fake_sentinel;

const NAME: &str = "redis.test:6379";

/// Hands a lock from one task to another, which needs a subscription.
async fn hand_over(coordinator: &Coordinator) {
    let guard = soon(coordinator.mutex("handed").lock()).await.unwrap();
    let waiting = spawn_lock(coordinator.mutex("handed"));
    until_queued(coordinator, "handed", 2).await;
    guard.release().await.unwrap();
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
}

async fn channels(server: &RedisServer) -> Vec<String> {
    server.command(&["PUBSUB", "CHANNELS"]).await.texts()
}

#[tokio::test]
async fn all_connections_skip_a_frozen_server_and_a_replica() {
    let primary = server_with(&["--repl-diskless-sync-delay", "0"]).await;
    let frozen = replica_of(&primary).await;
    let replica = replica_of(&primary).await;
    frozen.pause();
    let resolver = resolving_to([&frozen, &replica, &primary].map(RedisServer::endpoint));
    let config = RedisConfig::new(NAME).resolver(resolver).replicas(1);
    let coordinator = coordinator_over(config.clone(), LONG_TTL).await;
    let _guard = soon(coordinator.mutex("a").lock()).await.unwrap();
    let _waiting = spawn_lock(coordinator.mutex("a"));
    until(async || !channels(&primary).await.is_empty()).await;
    assert_eq!(channels(&replica).await, [""; 0]);
    let settings = RedisBackend::new(config).unwrap().server_reports(Duration::from_secs(60)).await.unwrap();
    assert_eq!(settings[0].endpoint, format!("{NAME} ({})", primary.endpoint()));
}

#[tokio::test]
async fn a_server_report_is_available_when_the_only_endpoint_is_a_replica() {
    let replica = replica_of(&server().await).await;
    let backend = RedisBackend::new(RedisConfig::new(replica.endpoint())).unwrap();
    let reports = backend.server_reports(Duration::from_secs(60)).await.unwrap();
    assert_eq!(reports[0].role.as_deref(), Some("replica"));
}

#[tokio::test]
async fn a_holder_follows_a_dns_change_away_from_a_frozen_primary() {
    let primary = server_with(&["--repl-diskless-sync-delay", "0"]).await;
    let replica = replica_of(&primary).await;
    let address = Arc::new(Mutex::new(primary.endpoint()));
    let record = address.clone();
    let resolver = Resolver::new(move |_| ready(Ok(vec![record.lock().unwrap().parse().unwrap()])));
    let config = RedisConfig::new(NAME).resolver(resolver).accept_data_loss(true);
    let coordinator = coordinator_over(config, Duration::from_secs(20)).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    until(async || replica.command(&["HLEN", &key("entries")]).await.text() == "3").await;
    primary.pause();
    replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    *address.lock().unwrap() = replica.endpoint();
    hand_over(&coordinator).await;
    guard.release().await.unwrap();
}

/// The role check and a request together take longer than the request timeout.
#[tokio::test]
async fn a_session_reconnects_to_a_slow_server() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let resolver = resolving_to(["127.0.0.1:1".to_owned(), proxy.endpoint()]);
    let session = open_over(RedisConfig::new(NAME).resolver(resolver), LONG_TTL).await;
    proxy.delay(options(TTL).request_timeout.mul_f32(0.3));
    proxy.close_clients();
    soon(retry_transient(async || session.read(&register("r")).await)).await;
}

#[tokio::test]
async fn each_address_of_a_sentinel_hostname_gets_a_vote() {
    let old = server().await;
    let new = server().await;
    let mut sentinels = Vec::new();
    for primary in [&old, &new, &new] {
        sentinels.push(fake_sentinel(&primary.endpoint()).await);
    }
    let config = RedisConfig::sentinel("m", [NAME]).resolver(resolving_to(sentinels)).accept_data_loss(true);
    let _session = open_over(config, TTL).await;
    assert!(old.keys("*").await.is_empty() && !new.keys("*").await.is_empty());
}

#[tokio::test]
async fn an_advertised_hostname_may_have_several_addresses() {
    let frozen = server().await;
    let primary = server().await;
    frozen.pause();
    let resolver = resolving_to([frozen.endpoint(), primary.endpoint()]);
    let config =
        RedisConfig::sentinel("m", [fake_sentinel(NAME).await]).resolver(resolver).accept_data_loss(true);
    hand_over(&coordinator_over(config, LONG_TTL).await).await;
}

#[tokio::test]
async fn a_cluster_hostname_works_when_its_first_address_hangs() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    // A frozen member would stop the cluster, which has no Redis replicas.
    let frozen = server().await;
    frozen.pause();
    let resolver = resolving_to([vec![frozen.endpoint()], cluster.endpoints()].concat());
    hand_over(&coordinator_over(RedisConfig::cluster([NAME]).resolver(resolver), LONG_TTL).await).await;
}

#[tokio::test]
async fn concurrent_requests_share_a_failed_connection_attempt() {
    const REQUESTS: usize = 100;
    let server = server().await;
    server.command(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all"]).await;
    let session = open_over(RedisConfig::new(server.endpoint()).user("app", "pw"), LONG_TTL).await;
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    server.command(&["ACL", "DELUSER", "app"]).await;
    until(async || kind(try_enqueue(&*queue, ids.next()).await) == BackendErrorKind::Unauthenticated).await;
    let before = server.command_calls("auth").await;
    futures::future::join_all((0..REQUESTS).map(|_| try_enqueue(&*queue, ids.next()))).await;
    let logins = server.command_calls("auth").await - before;
    assert!(logins <= 10, "{logins} logins for {REQUESTS} requests");
}

/// After a failover, the old primary can restart as a primary until it is reconfigured.
#[tokio::test]
async fn a_hostname_with_two_primaries_is_rejected_even_if_one_is_slow() {
    let current = server().await;
    let restarted = server().await;
    let slow = Proxy::start(&current.endpoint()).await;
    let config = RedisConfig::new(NAME).resolver(resolving_to([slow.endpoint(), restarted.endpoint()]));
    let guard = new_coordinator(&current.endpoint(), LONG_TTL).await.mutex("a").lock().await.unwrap();
    slow.delay(Duration::from_millis(400));

    // The check only waits briefly for the slow primary, so it may miss it on a busy machine.
    let backend = RedisBackend::new(config.clone()).unwrap();
    until(async || {
        let opened = backend.open_session(session_options(LONG_TTL, LONG_TTL)).await;
        opened.is_err_and(|error| error.message().contains("are both primaries"))
    })
    .await;

    restarted.kill().await;
    slow.heal();
    let rival = coordinator_over(config, LONG_TTL).await;
    assert!(is_busy(rival.mutex("a").try_lock().await));
    assert!(guard.is_held());
}
