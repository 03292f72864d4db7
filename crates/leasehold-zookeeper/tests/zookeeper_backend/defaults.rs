//! Dead servers, with leasehold's defaults and typical ZooKeeper settings.

use std::time::Duration;

use futures::future::join_all;
use leasehold::{Coordinator, CoordinatorBuilder};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::fixture::*;

fn builder(endpoints: impl IntoIterator<Item = String>) -> CoordinatorBuilder {
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new(endpoints)).unwrap();
    Coordinator::builder(backend).namespace(namespace())
}

#[tokio::test]
async fn the_ttl_defaults_to_30_seconds_and_can_be_overridden() {
    let builder = builder([server().await.endpoint()]).connect_timeout(TTL);
    for (builder, seconds) in [(builder.clone(), 30), (builder.ttl(Duration::from_secs(15)), 15)] {
        let coordinator = builder.connect().await.unwrap();
        assert_eq!(coordinator.status().borrow().ttl, Some(Duration::from_secs(seconds)));
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn locks_survive_a_frozen_leader() {
    let usual = ServerOptions::default().tick_time(Duration::from_secs(2)).config_line("syncLimit=5");
    let cluster = ZooKeeperCluster::start(usual).await;
    let lock = async |_| {
        let coordinator = builder(cluster.endpoints()).connect_within(TTL).await.unwrap();
        coordinator.mutex("a").lock().await.unwrap()
    };
    let guards = join_all((0..9).map(lock)).await;

    let leader = cluster.node(cluster.leader().await);
    leader.pause();
    sleep(Duration::from_secs(35)).await;
    leader.resume();
    assert!(guards.iter().all(|guard| guard.is_held()));
}

/// Behind a load balancer, any attempt may reach a live server.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_single_address_is_retried_many_times_within_a_ttl() {
    let proxy = Proxy::start(&server().await.endpoint()).await;
    let coordinator = builder([proxy.endpoint()]).connect_within(TTL).await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();

    let before = proxy.counts().accepted;
    proxy.black_hole();
    soon(guard.lost()).await;

    // The client and the short connections each try once per fifth of the TTL.
    let tries = proxy.counts().accepted - before;
    assert!(tries >= 6, "{tries}");
}

/// Behind a load balancer, the first connection of a new session may reach a dead server.
#[tokio::test]
async fn connect_succeeds_even_if_the_first_connection_hangs() {
    let server = server().await;
    // A busy machine can miss the default timeout.
    until(async || {
        let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = builder([balancer.local_addr().unwrap().to_string()]).connect();
        let serve = async {
            let _ignored = balancer.accept().await.unwrap();
            relay(&balancer, server.endpoint()).await
        };
        tokio::select! {
            connected = connect => connected.is_ok(),
            never = serve => match never {},
        }
    })
    .await;
}
