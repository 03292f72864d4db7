//! A primary that keeps running after its synchronous standby was promoted.

use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::soon;

use crate::fixture::{
    Admin, CONNECTIONS, LONG_TTL, SHORT_TTL, builder, config, new_coordinator, session_of, synchronous_pair,
};

/// A restart or a cancelled wait makes a sweep visible on the old primary alone. The holder may
/// still renew its session on the new primary.
#[tokio::test]
async fn an_unreplicated_removal_does_not_grant_the_lock() {
    let (primary, standby) = synchronous_pair().await;
    let admin = Admin::of(&primary).await;
    let holder = new_coordinator(primary.endpoint(), LONG_TTL).await;
    let _guard = holder.mutex("job").lock().await.unwrap();
    let coordinator = new_coordinator(primary.endpoint(), LONG_TTL).await;
    let mutex = coordinator.mutex("job");
    let waiter = spawn_lock(mutex.clone());
    until_queued(&coordinator, "job", 2).await;
    Admin::of(&standby).await.run("SELECT pg_promote()").await;

    let close = format!("SELECT leasehold.close_session('{}')", session_of(&holder));
    admin.run(&format!("{close}; SET LOCAL synchronous_commit = local")).await;
    let confirming = format!("{CONNECTIONS} AND wait_event = 'SyncRep' AND query LIKE '%confirm_grant%'");
    // The second round shows that a cancelled confirmation is repeated.
    let mut cancelled_at = "epoch".to_owned();
    for _ in 0..2 {
        until(async || {
            assert!(!waiter.is_finished(), "the old primary has granted the lock");
            admin.count(&format!("{confirming} AND query_start > '{cancelled_at}'")).await > 0
        })
        .await;
        cancelled_at =
            admin.text(&format!("SELECT now(), count(pg_cancel_backend(pid)) FROM {confirming}")).await;
    }
}

async fn a_holder_and_a_waiter_move_to_the_new_primary(ttl: Duration) {
    let (primary, standby) = synchronous_pair().await;
    let connect = || builder(config(&[primary.endpoint(), standby.endpoint()])).ttl(ttl).connect();
    let holder = connect().await.unwrap();
    let reader = connect().await.unwrap();
    let guard = holder.rw_lock("job").write().await.unwrap();
    let lock = reader.rw_lock("job");
    let waiter = tokio::spawn(async move { lock.read().await });
    let promoted = Admin::of(&standby).await;
    promoted.until_count("leasehold.entries", 2).await;
    promoted.run("SELECT pg_promote()").await;

    guard.run_ignoring_stop(promoted.until_outlives_ttl(&session_of(&holder))).await.unwrap();
    assert!(!waiter.is_finished());
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    // The old primary cannot compete, because its commits are stalled.
    connect().await.unwrap();
}

#[tokio::test]
async fn holders_and_waiters_move_to_the_new_primary() {
    a_holder_and_a_waiter_move_to_the_new_primary(2 * SHORT_TTL).await;
}

/// With this TTL, the first reconnection is too early to find the stalled renewal.
#[tokio::test]
async fn sessions_move_to_the_new_primary_after_a_refused_renewal() {
    a_holder_and_a_waiter_move_to_the_new_primary(Duration::from_secs(11)).await;
}

#[tokio::test]
async fn connecting_fails_while_there_are_two_primaries() {
    let (primary, standby) = synchronous_pair().await;
    drop(new_coordinator(primary.endpoint(), LONG_TTL).await);
    let admin = Admin::of(&primary).await;
    admin.run("ALTER SYSTEM RESET synchronous_standby_names").await;
    admin.run("SELECT pg_reload_conf()").await;
    Admin::of(&standby).await.run("SELECT pg_promote()").await;

    let new_builder = || builder(config(&[primary.endpoint(), standby.endpoint()]));
    // A busy machine can hide the second primary from an attempt.
    until(async || {
        let connected = new_builder().connect_timeout(Duration::from_secs(5)).connect().await;
        connected.is_err_and(|error| {
            error.kind() == ErrorKind::Unavailable && error.to_string().contains("both primaries")
        })
    })
    .await;
    primary.kill().await;
    new_builder().connect().await.unwrap();
}
