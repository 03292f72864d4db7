//! The promotion of a standby that lacks the primary's last writes.

use std::time::Duration;

use crate::service::client;
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio::time::sleep;

/// Longer than the failover, even on a busy machine.
const TTL: Duration = Duration::from_secs(30);

async fn new_coordinator(servers: [&PostgresServer; 2]) -> Coordinator {
    let hosts = servers.map(PostgresServer::endpoint);
    let config = PostgresConfig::new(hosts).user("leasehold", "").database("postgres");
    let backend = PostgresBackend::new(config.accept_data_loss(true)).unwrap();
    long_timeout_builder(backend).ttl(TTL).connect().await.unwrap()
}

#[tokio::test]
async fn an_unreplicated_release_is_retried_and_an_unreplicated_lock_is_lost() {
    let start = || PostgresServer::start(ServerOptions::default());
    let (primary, standby) = tokio::join!(start(), start());
    let replication = Proxy::start(&primary.endpoint()).await;
    standby.follow(&replication.endpoint()).await;
    let coordinator = new_coordinator([&primary, &standby]).await;
    let session = coordinator.status().borrow().session.clone();
    let released = coordinator.mutex("released").lock().await.unwrap();
    let admin = client(&standby.endpoint()).await.unwrap();
    let entries = async || admin.query("SELECT FROM leasehold.entries", &[]).await.map(|rows| rows.len());
    // The query fails until the tables are replicated.
    soon(async {
        while entries().await.ok() != Some(1) {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;

    replication.cut();
    released.release().await.unwrap();
    let forgotten = coordinator.mutex("forgotten").lock().await.unwrap();
    primary.kill().await;
    assert_eq!(entries().await.unwrap(), 1, "the standby has missed the release");
    admin.execute("SELECT pg_promote()", &[]).await.unwrap();

    assert_eq!(soon(forgotten.lost()).await, LossReason::EntryRemoved);
    let rival = new_coordinator([&primary, &standby]).await;
    for coordinator in [&rival, &coordinator] {
        soon(coordinator.mutex("released").lock()).await.unwrap().release().await.unwrap();
    }
    assert_eq!(coordinator.status().borrow().session, session, "the session survives");
}
