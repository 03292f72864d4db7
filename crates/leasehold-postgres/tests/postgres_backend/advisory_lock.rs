//! The effect of an administrator's open transaction on sweeps and renewals.

use leasehold_core::backend::{AttemptIds, WithdrawOutcome};
use leasehold_fixtures::contract::{enqueue, lock, session_options, withdraw};
use leasehold_fixtures::until;
use leasehold_testkit::TEST_TIMEOUT;

use crate::fixture::{Admin, LONG_TTL, SHORT_TTL, server_with};
use crate::service::connect;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advisory_lock_of_a_queue_does_not_block_renewals() {
    let server = server_with(&[]).await;
    let backend = connect(&server.endpoint());
    // A request may wait for a queue's lock for longer than the TTL.
    let open = async |ttl| backend.open_session(session_options(ttl, 4 * TEST_TIMEOUT)).await.unwrap();
    let dead = open(LONG_TTL).await;
    let alive = open(SHORT_TTL).await;
    let path = lock("locked");
    let attempt = enqueue(&*dead.queue(&path), &AttemptIds::new().unwrap()).await;

    let admin = Admin::of(&server).await;
    let culprit = Admin::of(&server).await;
    culprit.run(&format!("BEGIN; SELECT pg_advisory_xact_lock(leasehold.path_key('{path}'))")).await;
    admin.run(&format!("UPDATE leasehold.sessions SET expires_at = now() WHERE id = '{}'", dead.id())).await;
    until(async || server.log().contains("cannot remove the expired session")).await;

    let queue = alive.queue(&path);
    let blocker = async {
        admin.until_outlives_ttl(&alive.id()).await;
        assert_eq!(admin.count("pg_locks WHERE locktype = 'advisory' AND NOT granted").await, 1);
        culprit.run("COMMIT").await;
    };
    assert_eq!(tokio::join!(withdraw(&*queue, attempt), blocker).0, WithdrawOutcome::Removed);
    assert!(alive.liveness().is_alive(), "{:?}", alive.liveness().current());
    admin.until_count("leasehold.sessions", 1).await;
}
