//! One host name for several members, and for a member that moves.

use std::time::Duration;

use futures::future::join_all;
use leasehold_core::Coordinator;
use leasehold_core::backend::{BackendErrorKind, LockBackend, SessionOptions, Severity};
use leasehold_core::config::Resolver;
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use leasehold_fixtures::{long_timeout_builder, spawn_lock, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tokio::time::sleep;

use crate::fixture::*;

fn backend_with_dns(records: &Records) -> EtcdBackend {
    EtcdBackend::new(EtcdConfig::new([HOST]).resolver(records.resolver())).unwrap()
}

async fn connect(records: &Records) -> Coordinator {
    Coordinator::builder(backend_with_dns(records)).ttl(TTL).connect().await.unwrap()
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn locks_survive_when_the_first_resolved_member_freezes() {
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
    let reports = backend_with_dns(&records).server_reports(Duration::from_secs(2)).await.unwrap();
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
        let ours = connect(&records).await;
        let theirs = coordinator(&server.endpoint()).await;
        let held = ours.mutex("held").lock().await.unwrap();
        let awaited = theirs.mutex("awaited").lock().await.unwrap();
        let waiting = spawn_lock(ours.mutex("awaited"));
        until_queued(&theirs, "awaited", 2).await;

        records.set(&[server.endpoint()]);
        leave(&old);
        awaited.release().await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
        assert!(held.is_held());
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn connect_succeeds_when_most_resolved_addresses_are_unresponsive() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let member = cluster.node(0).endpoint();
    let first = Proxy::start(&member).await;
    let second = Proxy::start(&member).await;
    first.black_hole();
    second.black_hole();
    let records = Records::new(&[first.endpoint(), second.endpoint(), member]);
    connect(&records).await.mutex("a").lock().await.unwrap().release().await.unwrap();
}

/// A member that loses its data and restarts as a new cluster knows no locks.
#[tokio::test]
async fn stalled_members_do_not_cause_a_fallback_to_the_wrong_cluster() {
    let ((server, first), (other, _)) = tokio::join!(server_behind_proxy(), server_behind_proxy());
    let second = Proxy::start(&server.endpoint()).await;
    let guard = coordinator(&server.endpoint()).await.mutex("a").lock().await.unwrap();
    let records = Records::new(&[first.endpoint(), second.endpoint(), other.endpoint()]);

    first.black_hole();
    second.black_hole();
    let short_timeout = SessionOptions { connect_timeout: Duration::from_secs(4), ..options(TTL) };
    assert_eq!(
        kind(backend_with_dns(&records).open_session(short_timeout).await),
        BackendErrorKind::Unavailable
    );

    first.heal();
    second.heal();
    let rival = long_timeout_builder(backend_with_dns(&records)).connect().await.unwrap();
    assert!(is_busy(rival.mutex("a").try_lock().await));
    assert!(guard.is_held());
}

/// The third member has lost its data, and runs as a cluster of its own.
#[tokio::test]
async fn slow_lookups_do_not_cause_a_fallback_to_the_wrong_cluster() {
    let real = EtcdServer::start(ServerOptions::default()).await;
    let stray = EtcdServer::start(ServerOptions::default()).await;
    let second = Proxy::start(&real.endpoint()).await;
    let _guard = coordinator(&real.endpoint()).await.mutex("a").lock().await.unwrap();

    let endpoints = [real.endpoint(), second.endpoint(), stray.endpoint()];
    let resolver = Resolver::new(move |host| {
        let address = endpoints[usize::from(host.port()) - 1].parse().unwrap();
        async move {
            sleep(Duration::from_secs(if host.port() == 3 { 0 } else { 3 })).await;
            Ok(vec![address])
        }
    });
    let backend = EtcdBackend::new(EtcdConfig::new(["a:1", "b:2", "c:3"]).resolver(resolver)).unwrap();
    let rival =
        long_timeout_builder(backend).request_timeout(Duration::from_secs(60)).connect().await.unwrap();
    assert!(is_busy(rival.mutex("a").try_lock().await));
}
