//! A holder with a watch on a silent endpoint, while hedged renewals keep its session alive.
//!
//! The second endpoint is so far away that a hedged renewal returns before a failover check
//! completes.

use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::{Coordinator, LossReason};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;

use crate::fixture::*;

#[tokio::test]
async fn a_holder_is_notified_of_a_forced_release_despite_hedged_renewals() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    assert_holder_is_notified(&server, |config| config, Duration::from_millis(250)).await;
}

/// Authentication slows down the failover check, so less latency is needed.
#[tokio::test]
async fn an_authenticated_holder_sees_a_forced_release_despite_hedging() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut admin = admin(&server).await;
    admin.user_add("root", "secret", None).await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();
    assert_holder_is_notified(&server, |config| config.user("root", "secret"), Duration::from_millis(75))
        .await;
}

/// `latency` is the delay of the second endpoint in each direction.
async fn assert_holder_is_notified(
    server: &EtcdServer,
    adjust: fn(EtcdConfig) -> EtcdConfig,
    latency: Duration,
) {
    let connect = async |endpoints: Vec<String>| {
        let backend = EtcdBackend::new(adjust(EtcdConfig::new(endpoints))).unwrap();
        Coordinator::builder(backend).ttl(TTL).connect_timeout(TTL * 4).connect().await.unwrap()
    };
    let first = Proxy::start(&server.endpoint()).await;
    let second = Proxy::start(&server.endpoint()).await;
    let operator = connect(vec![server.endpoint()]).await;
    // The session must start on the first endpoint.
    second.cut();
    let holder = connect(vec![first.endpoint(), second.endpoint()]).await;
    let session = holder.status().borrow().session.clone();
    second.heal();
    second.delay(latency);
    let guard = holder.mutex("a").lock().await.unwrap();
    // Each session watches its key, and the holder also watches its entry.
    until(async || watchers(server).await >= 3).await;

    first.black_hole();
    operator.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "a", "a test").await.unwrap();
    let next = soon(operator.mutex("a").lock()).await.unwrap();
    let reason = soon(guard.lost()).await.reason();
    assert!(matches!(reason, LossReason::EntryRemoved | LossReason::ForceReleased), "{reason}");
    assert!(next.is_held());
    assert_eq!(holder.status().borrow().session, session, "the session survives");
}
