//! The local deadline of a lease, and the checks that a renewal makes.
//!
//! The sessions use a manual clock, so a busy machine can't make them miss a deadline.

use std::time::Duration;

use etcd_client::LeaseGrantOptions;
use leasehold_core::LossReason;
use leasehold_core::backend::{Clock, LockBackend, SessionOptions};
use leasehold_etcd::EtcdBackend;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio::time::sleep;

use crate::fixture::*;

#[tokio::test]
async fn the_first_deadline_is_measured_from_before_the_lease_was_requested() {
    let server = EtcdServer::start(ServerOptions::default()).await;

    // On a busy machine, the backend may resend the request and rightly measure from that instead.
    until(async || {
        let proxy = Proxy::start(&server.endpoint()).await;
        let backend = backend(&proxy.endpoint());
        let (clock, clock_handle) = Clock::manual();
        let requested_at = clock.now();

        proxy.black_hole();
        let opening = backend.open_session(SessionOptions { clock, ..options(LONG_TTL) });
        let (opened, ()) = tokio::join!(opening, async {
            proxy.wait_until(|counts| counts.accepted > 0).await;
            clock_handle.advance(LONG_TTL / 10);
            proxy.heal();
        });

        opened.is_ok_and(|session| deadline_of(&*session) < requested_at + LONG_TTL)
    })
    .await;
}

/// etcd can confirm the renewal of a lease whose keys it has already deleted (issue 20590).
#[tokio::test]
async fn renewal_detects_a_deleted_session_key() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let backend = backend(&server.endpoint());
    let (clock, _clock_handle) = Clock::manual();
    let options = SessionOptions { clock, ..options(TTL) };
    let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;
    let key = format!("{}/!sessions/{}", options.namespace.as_str(), session.id());
    let mut admin = admin(&server).await;

    // The session stops watching its key once it sees that the key was overwritten.
    admin.put(key.as_str(), "", None).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    admin.delete(key, None).await.unwrap();

    assert_eq!(soon(session.liveness().lost()).await, LossReason::SessionEnded);
}

/// A client supplied by the application takes a different code path to renew the lease, and etcd's
/// proxy builds its own replies.
#[tokio::test]
async fn renewals_extend_the_deadline_until_the_lease_is_revoked() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let check = async |backend: EtcdBackend| {
        let (clock, clock_handle) = Clock::manual();
        let options = SessionOptions { clock, ..options(TTL) };
        let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;
        let first_deadline = deadline_of(&*session);

        // Detach the session key from the lease, so that only a keep-alive reveals the revocation.
        let key = format!("{}/!sessions/{}", options.namespace.as_str(), session.id());
        admin(&server).await.put(key, "", None).await.unwrap();

        let elapsed = Duration::from_secs(1);
        clock_handle.advance(elapsed);
        until(async || deadline_of(&*session) > first_deadline).await;
        assert_eq!(deadline_of(&*session), first_deadline + elapsed);

        revoke(&server, &*session).await;
        assert_eq!(soon(session.liveness().lost()).await, LossReason::SessionEnded);
    };

    let provided = EtcdBackend::from_client(admin(&server).await);
    let proxy = GrpcProxy::start(&server).await;
    tokio::join!(check(backend(&server.endpoint())), check(provided), check(backend(&proxy.endpoint)));
}

/// etcd's proxy replies with the remaining time if it can't renew the lease. We get the same kind
/// of reply by replacing the lease with a shorter one.
#[tokio::test]
async fn the_deadline_uses_the_ttl_in_the_reply() {
    const REQUESTED_TTL: Duration = Duration::from_secs(40);
    const SHORTER_TTL: Duration = Duration::from_secs(35);
    let (server, proxy) = server_behind_proxy().await;
    let backend = backend(&proxy.endpoint());
    let (clock, clock_handle) = Clock::manual();
    let options = SessionOptions { clock, ..options(REQUESTED_TTL) };
    let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;
    let first_deadline = deadline_of(&*session);
    let key = format!("{}/!sessions/{}", options.namespace.as_str(), session.id());
    let same_id = LeaseGrantOptions::new().with_id(i64::from_str_radix(&session.id(), 16).unwrap());
    let mut admin = admin(&server).await;

    // Overwriting the session key detaches it from the lease.
    proxy.black_hole();
    admin.put(key, "", None).await.unwrap();
    revoke(&server, &*session).await;
    admin.lease_grant(SHORTER_TTL.as_secs() as i64, Some(same_id)).await.unwrap();
    clock_handle.advance(REQUESTED_TTL / 4);
    proxy.heal();

    until(async || deadline_of(&*session) > first_deadline).await;
    assert!(deadline_of(&*session) < options.clock.now() + SHORTER_TTL);
}
