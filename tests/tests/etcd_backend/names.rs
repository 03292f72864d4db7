//! One host name for several members, and for a member that moves.

use std::time::Duration;

use futures::future::join_all;
use leasehold_core::{Coordinator, LockBackend, Severity};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::servers::{EtcdCluster, ServerOptions};
use leasehold_testkit::soon;
use leasehold_tests::names::{HOST, Records};
use leasehold_tests::{spawn_lock, until_queued};
use tokio::time::sleep;

use crate::fixture::*;

fn by_name(records: &Records) -> EtcdBackend {
    EtcdBackend::new(EtcdConfig::new([HOST]).resolver(records.resolver())).unwrap()
}

async fn connect(records: &Records) -> Coordinator {
    Coordinator::builder(by_name(records)).ttl(TTL).connect().await.unwrap()
}

#[tokio::test]
async fn no_lock_is_lost_when_the_first_member_of_a_name_freezes() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let first = (cluster.leader().await + 1) % 3;
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(first);
    // The holders must start on the first member.
    let records = Records::new(&endpoints[..1]);
    let lock = async |name| connect(&records).await.mutex(name).lock().await.unwrap();
    let guards = join_all(["a", "b", "c"].map(lock)).await;
    records.set(&endpoints);

    cluster.node(first).pause();
    assert!(lock("new").await.is_held());
    sleep(TTL * 2).await;
    assert!(guards.iter().all(|guard| guard.is_held()));
    let reports = by_name(&records).server_reports(Duration::from_secs(2)).await.unwrap();
    let answering: Vec<_> = reports.iter().map(|report| report.version.is_some()).collect();
    assert_eq!(answering, [false, true, true], "{reports:#?}");
    assert_eq!(reports[0].findings[0].severity, Severity::Problem);
    cluster.node(first).resume();
}

/// The old address refuses connections, closes them, or is silent.
#[tokio::test]
async fn a_session_follows_a_member_to_a_new_address() {
    for leave in [Proxy::cut, Proxy::reset, Proxy::black_hole] {
        let (server, old) = server_behind_proxy().await;
        let records = Records::new(&[old.endpoint()]);
        let (ours, theirs) = (connect(&records).await, coordinator(&server.endpoint()).await);
        let held = ours.mutex("held").lock().await.unwrap();
        let awaited = theirs.mutex("awaited").lock().await.unwrap();
        let waiting = spawn_lock(ours.mutex("awaited"));
        until_queued(&theirs.mutex("awaited"), 2).await;

        records.set(&[server.endpoint()]);
        leave(&old);
        awaited.release().await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
        assert!(held.is_held());
    }
}

#[tokio::test]
async fn a_name_with_mostly_silent_addresses_opens_a_session() {
    let (server, first) = server_behind_proxy().await;
    let second = Proxy::start(&server.endpoint()).await;
    first.black_hole();
    second.black_hole();
    let records = Records::new(&[first.endpoint(), second.endpoint(), server.endpoint()]);
    connect(&records).await.mutex("a").lock().await.unwrap().release().await.unwrap();
}
