//! Redis Cluster: slot migration, failover and redirection.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Coordinator;
use leasehold_core::backend::{AttemptIds, BackendErrorKind, LockBackend, Session};
use leasehold_fixtures::servers::{RedisClient, RedisCluster, ServerOptions};
use leasehold_fixtures::until;
use leasehold_redis::{RedisBackend, RedisConfig};
use tokio::time::sleep;

use crate::access::PERMISSIONS;
use crate::fixture::*;

/// The hash tag of the keys.
const NAMESPACE: &str = "leasehold";

/// A TTL longer than a failover in these tests.
const FAILOVER_TTL: Duration = Duration::from_secs(15);

/// A TTL longer than a slot migration, which the tests deliberately hold up.
const MIGRATION_TTL: Duration = Duration::from_secs(60);

/// Returns a configuration that doesn't wait for Redis replicas.
fn config(cluster: &RedisCluster) -> RedisConfig {
    RedisConfig::cluster(cluster.endpoints()).accept_data_loss(true)
}

async fn connect(cluster: &RedisCluster) -> Coordinator {
    coordinator_over(config(cluster), FAILOVER_TTL).await
}

async fn session(cluster: &RedisCluster) -> Arc<dyn Session> {
    open_over(config(cluster), FAILOVER_TTL).await
}

#[tokio::test]
async fn the_slot_owner_is_discovered_from_any_seed_node() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    let owner = cluster.primary_of(NAMESPACE).await.endpoint();
    for seed in cluster.endpoints() {
        let url = format!("redis+cluster://{seed}");
        let coordinator = leasehold::connect(&url).await.unwrap();
        coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
        coordinator.shutdown(Duration::from_secs(5)).await.unwrap();
    }

    for node in cluster.nodes() {
        assert_eq!(
            node.keys("*").await.len(),
            2 * usize::from(node.endpoint() == owner),
            "the counter and the format stay"
        );
    }

    let reports = RedisBackend::new(RedisConfig::cluster([&owner])).unwrap();
    let reports = reports.server_reports(Duration::from_secs(2)).await.unwrap();
    let mut reported: Vec<_> = reports.iter().map(|report| report.endpoint.clone()).collect();
    let mut all = cluster.endpoints();
    reported.sort();
    all.sort();
    assert_eq!(reported, all);
    assert!(reports.iter().all(|report| report.role.as_deref() == Some("primary")));

    // A cluster node cannot be used as a standalone server.
    let opened = try_open(RedisConfig::new(owner)).await;
    assert_fails(opened, BackendErrorKind::Unsupported, "redis+cluster://");
}

#[tokio::test]
async fn cluster_mode_rejects_a_standalone_server() {
    let server = server().await;
    let opened = try_open(RedisConfig::cluster([server.endpoint()])).await;
    assert_fails(opened, BackendErrorKind::InvalidConfig, &server.endpoint());
    assert_eq!(server.keys("*").await, [""; 0]);
}

#[tokio::test]
async fn holders_and_waiters_survive_slot_migration() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    let first = coordinator_over(config(&cluster), MIGRATION_TTL).await;
    let second = coordinator_over(config(&cluster), MIGRATION_TTL).await;
    let observer = open_over(config(&cluster), MIGRATION_TTL).await;
    let ids = AttemptIds::new().unwrap();

    let guard = first.mutex("a").lock().await.unwrap();
    let waiting = tokio::spawn(async move { second.mutex("a").lock().await });
    let queue = observer.queue(&lock("a"));
    until(async || contenders(&*queue).await.len() == 2).await;
    let before = contenders(&*queue).await;

    // This also keeps the replica in use. An idle one stops after a few seconds, and couldn't be
    // loaded again until the migration is over.
    let holder_removed = spawn_watch(queue.clone(), before[0]);

    let owner = cluster.primary_of(NAMESPACE).await.endpoint();
    let to = cluster.nodes().iter().find(|node| node.endpoint() != owner).unwrap();
    let mut tries = 0;
    cluster
        .move_slot(NAMESPACE, to, async || {
            // While the keys are split between nodes, no request is applied and no entry appears
            // removed. A request is retried until its timeout. Its outcome is indeterminate only if
            // the timeout hits while the request is in flight.
            soon(async {
                loop {
                    let error = try_enqueue(&*queue, ids.next()).await.unwrap_err();
                    match error.kind() {
                        BackendErrorKind::Unavailable => break,
                        kind => assert_eq!(kind, BackendErrorKind::Indeterminate, "{error:?}"),
                    }
                }
            })
            .await;
            assert_eq!(contenders(&*queue).await, before);
            tries += 1;
        })
        .await;

    assert!(tries >= 2, "checked with half of the keys moved, and with all");
    assert_eq!(cluster.primary_of(NAMESPACE).await.endpoint(), to.endpoint());

    // The session and its subscription move to the new node automatically.
    let own = soon(enqueue(&*queue, &ids)).await;
    assert_eq!(contenders(&*queue).await, [before.clone(), vec![own]].concat());
    assert!(guard.held().is_held());
    assert!(!holder_removed.is_finished());

    let token = guard.fencing_token();
    soon(guard.release()).await.unwrap();
    soon(holder_removed).await.unwrap().unwrap();
    let next = soon(waiting).await.unwrap().unwrap();
    assert!(next.fencing_token() > token);

    assert!(!to.keys("{leasehold}:*").await.is_empty());
    until(async || to.command(&["PUBSUB", "NUMSUB", &key("queue:locks/a")]).await.texts()[1] != "0").await;
}

#[tokio::test]
async fn a_renewal_that_falls_due_during_slot_migration_succeeds_afterwards() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    let session = open_over(config(&cluster), MIGRATION_TTL).await;
    let queue = session.queue(&lock("a"));
    let attempt = enqueue(&*queue, &AttemptIds::new().unwrap()).await;

    let owner = cluster.primary_of(NAMESPACE).await.endpoint();
    let to = cluster.nodes().iter().find(|node| node.endpoint() != owner).unwrap();
    cluster.move_slot(NAMESPACE, to, async || until_suspect(&*session).await).await;

    until_live(&*session).await;
    assert_eq!(contenders(&*queue).await, [attempt]);
}

#[tokio::test]
async fn failover_keeps_the_queue_order() {
    const WAITERS: usize = 3;
    let cluster = RedisCluster::start(ServerOptions::default(), 3).await;
    let guard = connect(&cluster).await.mutex("a").lock().await.unwrap();
    let observer = session(&cluster).await;
    let waiters = QueuedWaiters::behind_a_holder(WAITERS, &*observer, async || connect(&cluster).await).await;

    let primary = cluster.primary_of(NAMESPACE).await;
    let mut client = RedisClient::connect(&primary.endpoint()).await.unwrap();
    client.command(&["SET", "{leasehold}", "?"]).await.unwrap();
    assert_eq!(client.command(&["WAIT", "1", "5000"]).await.unwrap().text(), "1", "the replica follows");

    primary.kill().await;
    until(async || cluster.primary_of(NAMESPACE).await.endpoint() != primary.endpoint()).await;
    let next = cluster.primary_of(NAMESPACE).await;
    assert!(guard.held().is_held(), "the lock should survive a failover");
    let last = waiters.release_and_assert_order(guard).await;

    // The old primary returns as a Redis replica and redirects clients.
    primary.restart().await;
    let config = RedisConfig::cluster([primary.endpoint()]).accept_data_loss(true);
    let late = coordinator_over(config, FAILOVER_TTL).await;
    assert!(soon(late.mutex("a").lock()).await.unwrap().fencing_token() > last);
    assert!(next.is_running());
}

#[tokio::test]
async fn clusterdown_is_reported_as_unavailable() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    let session = session(&cluster).await;
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let owner = cluster.primary_of(NAMESPACE).await;

    // The last node stops serving once it notices that two of three are down.
    for node in cluster.nodes().iter().filter(|node| node.endpoint() != owner.endpoint()) {
        node.kill().await;
    }

    let error = soon(async {
        loop {
            if let Err(error) = try_enqueue(&*queue, ids.next()).await {
                return error;
            }
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert_eq!(error.kind(), BackendErrorKind::Unavailable, "{error:?}");
    assert!(error.to_string().contains("CLUSTERDOWN"), "{error}");
}

#[tokio::test]
async fn the_documented_cluster_permissions_are_sufficient() {
    let cluster = RedisCluster::start(ServerOptions::default(), 0).await;
    let with = |more: &[&'static str]| [&PERMISSIONS[..], more].concat();
    for (permissions, expected) in
        [(with(&[]), Err(BackendErrorKind::PermissionDenied)), (with(&["+cluster|slots"]), Ok(()))]
    {
        for node in cluster.nodes() {
            node.command(&[&["ACL", "SETUSER", "app", "reset", "on", ">secret"], &permissions[..]].concat())
                .await;
        }
        let opened = try_open(config(&cluster).user("app", "secret")).await;
        assert_eq!(opened.as_ref().map(drop).map_err(|error| error.kind()), expected, "{permissions:?}");
        if let Ok(session) = opened {
            session.close().await;
        }
    }
}
