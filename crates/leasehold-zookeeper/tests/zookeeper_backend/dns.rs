//! One host name for several servers.

use std::time::Duration;

use futures::future::join_all;
use leasehold::{Coordinator, LossReason};
use leasehold_core::backend::LockBackend;
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::net::TcpListener;
use tokio::time::sleep;
use zookeeper_client::Client;

use crate::fixture::*;

/// Connects with the default connect timeout, which is as long as the client waits for a silent
/// server at this TTL.
async fn connect(records: &Records) -> Coordinator {
    let config = ZooKeeperConfig::new([HOST]).resolver(records.resolver()).tick(TICK);
    let builder = Coordinator::builder(ZooKeeperBackend::new(config).unwrap());
    builder.namespace(namespace()).ttl(TTL).connect().await.unwrap()
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn locks_survive_when_the_first_resolved_server_freezes() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let first = (cluster.leader().await + 1) % 3;
    let mut endpoints = cluster.endpoints();
    for endpoint in &endpoints {
        open(endpoint, &namespace()).await;
    }
    endpoints.rotate_left(first);
    let records = Records::new(&endpoints);
    // Each client picks a server at random.
    let lock = async |_| connect(&records).await.mutex("a").lock().await.unwrap();
    let mut guards = join_all((0..9).map(lock)).await;

    cluster.node(first).pause();
    guards.extend(join_all((0..9).map(lock)).await);
    sleep(TTL + Duration::from_secs(5)).await;
    cluster.node(first).resume();
    assert!(guards.iter().all(|guard| guard.is_held()));
}

#[tokio::test]
async fn a_new_session_resolves_host_names_again() {
    let server = server().await;
    let old = Proxy::start(&server.endpoint()).await;
    let records = Records::new(&[old.endpoint()]);
    let coordinator = connect(&records).await;
    records.set(&[server.endpoint()]);
    old.cut();
    let next = soon(coordinator.to_builder().connect()).await.unwrap();
    next.mutex("a").lock().await.unwrap().release().await.unwrap();
}

/// The short connections follow the name to the new address, but the session's client cannot.
#[tokio::test]
async fn a_session_expires_locally_if_its_main_client_cannot_reconnect() {
    let server = server().await;
    let old = Proxy::start(&server.endpoint()).await;
    let records = Records::new(&[old.endpoint()]);
    let config = ZooKeeperConfig::new([HOST]).resolver(records.resolver()).tick(TICK);
    let builder = Coordinator::builder(ZooKeeperBackend::new(config).unwrap()).namespace(namespace());
    let coordinator = builder.ttl(SHORT_TTL * 2).connect_timeout(TTL).connect().await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();

    records.set(&[server.endpoint()]);
    old.cut();
    assert_eq!(soon(guard.lost()).await.reason(), LossReason::DeadlinePassed);
}

/// Closing the session would pass its locks on while their work is stopping.
#[tokio::test]
async fn a_session_is_not_closed_if_another_ensemble_reports_it_expired() {
    let own = ZooKeeperServer::start(ServerOptions::default()).await;
    let foreign = server().await;
    // A server that is behind the client's zxid would only close the connection.
    join_all((0..5).map(async |_| open(&foreign.endpoint(), &namespace()).await)).await;

    let first_address = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let records = Records::new(&[first_address.local_addr().unwrap().to_string()]);
    let config = ZooKeeperConfig::new([HOST]).resolver(records.resolver()).tick(TICK);
    let backend = ZooKeeperBackend::new(config).unwrap();
    let ns = namespace();

    // Dropping the relays breaks the connection.
    let session = tokio::select! {
        opened = backend.open_session(options(&ns)) => opened.unwrap(),
        never = relay(&first_address, own.endpoint()) => match never {},
    };
    records.set(&[own.endpoint()]);
    let reason = tokio::select! {
        reason = soon(session.liveness().lost()) => reason,
        never = relay(&first_address, foreign.endpoint()) => match never {},
    };
    assert_eq!(reason, LossReason::SessionEnded);

    session.close().await;
    let observer = Client::connector().with_session_timeout(TTL).connect(&own.endpoint()).await.unwrap();
    let sessions = observer.list_children(&format!("/{}/!sessions", ns.as_str())).await.unwrap();
    assert_eq!(sessions.len(), 1);
}
