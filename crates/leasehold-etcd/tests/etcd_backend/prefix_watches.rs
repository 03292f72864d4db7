//! Watching the registers under a prefix.

use std::assert_matches;

use leasehold::register::{RegisterEvent, RegisterMapStream};
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::*;

/// A register's content, as the recipe stores it.
const STORED: &[u8] = b"leasehold/1\nvalue";

async fn fill(server: &EtcdServer, prefix: &str, count: usize, value: &[u8]) {
    let keys = (0..count).map(|number| register(&format!("{prefix}{number:04}")).as_str().into());
    put_all(server, keys, value).await;
}

async fn watch(coordinator: &Coordinator, prefix: &str, count: usize) -> RegisterMapStream {
    let mut stream = coordinator.registers(prefix).watch().unwrap();
    assert_eq!(soon(stream.next()).await.unwrap().len(), count);
    stream
}

#[tokio::test]
async fn many_registers_take_a_few_reads_and_one_watch_and_a_change_takes_none() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    fill(&server, "a", 3_000, STORED).await;
    let builder = long_timeout_builder(backend(&server.endpoint())).ttl(LONG_TTL);
    let coordinator = builder.connect().await.unwrap();
    let reads_before = handled_requests(&server, "Range").await;

    let mut stream = watch(&coordinator, "a", 3_000).await;
    for _ in 0..20 {
        fill(&server, "a", 1, STORED).await;
        assert_eq!(soon(stream.next()).await.unwrap().len(), 1);
    }

    let reads = handled_requests(&server, "Range").await - reads_before;
    assert!(reads < 15, "{reads} reads");
    // The session also watches its own key.
    until(async || watchers(&server).await == 2).await;

    drop(stream);
    until(async || watchers(&server).await == 1).await;
}

#[tokio::test]
async fn a_permission_for_the_prefix_is_enough_and_a_denied_prefix_waits() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    fill(&server, "a", 1, STORED).await;
    let mut admin = admin(&server).await;
    admin.role_add("app").await.unwrap();
    admin.user_add("app", "pw", None).await.unwrap();
    admin.user_grant_role("app", "app").await.unwrap();
    for prefix in ["leasehold/!", "leasehold/registers/a"] {
        let permission = etcd_client::Permission::read_write(prefix).with_prefix();
        admin.role_grant_permission("app", permission).await.unwrap();
    }
    admin.role_add("root").await.unwrap();
    admin.user_add("root", "root", None).await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();
    let builder = leasehold::builder(format!("etcd://app:pw@{}", server.endpoint())).unwrap();
    let builder = builder.ttl(LONG_TTL).connect_timeout(TEST_TIMEOUT).request_timeout(TEST_TIMEOUT);
    let coordinator = builder.connect().await.unwrap();

    let mut allowed = watch(&coordinator, "a", 1).await;
    let _denied = coordinator.registers("b").watch().unwrap();

    assert_eq!(coordinator.registers("b").list().await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    until(async || coordinator.status().borrow().stalled_loops == 1).await;
    coordinator.register("a0000").delete().await.unwrap();
    assert_matches!(&soon(allowed.next()).await.unwrap()[..], [RegisterEvent::Deleted(_)]);
}
