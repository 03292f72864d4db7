//! The local deadline of a lease, and the checks that a renewal makes.
//!
//! The sessions use a manual clock, so a busy machine can't make them miss a deadline.

use std::time::Duration;

use leasehold_core::LossReason;
use leasehold_core::backend::{Clock, LockBackend, SessionOptions};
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
        let (clock, hand) = Clock::manual();
        let requested_at = clock.now();

        proxy.black_hole();
        let opening = backend.open_session(SessionOptions { clock, ..options(LONG_TTL) });
        let (opened, ()) = tokio::join!(opening, async {
            proxy.wait_until(|counts| counts.accepted > 0).await;
            hand.advance(LONG_TTL / 10);
            proxy.heal();
        });

        opened.is_ok_and(|session| deadline_of(&*session) < requested_at + LONG_TTL)
    })
    .await;
}

/// etcd can confirm the renewal of a lease whose keys it has already deleted (issue 20590).
#[tokio::test]
async fn a_renewal_ends_the_session_if_the_session_key_is_missing() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let backend = backend(&server.endpoint());
    let (clock, _hand) = Clock::manual();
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
