//! The removal of large sessions, and of sessions with rows that cannot be removed.

use std::assert_matches;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_core::backend::{AttemptIds, EnqueueOutcome, NewEntry};
use leasehold_core::{Coordinator, MutexGuard};
use leasehold_fixtures::contract::{enqueue, entry, lock, session_options};
use leasehold_fixtures::servers::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::{Admin, LONG_TTL, SHORT_TTL, cycle, new_coordinator, server_with, session_of};
use crate::service::connect;

const MANY: usize = 20_000;

/// With this setting, the server's lock table has room for far fewer than [`MANY`] locks.
const SMALL_LOCK_TABLE: &str = "max_connections=20";

async fn lock_all(coordinator: &Coordinator, prefix: &str, count: usize) -> Vec<MutexGuard> {
    let lock = async |index| coordinator.mutex(format!("{prefix}{index}")).lock().await.unwrap();
    stream::iter(0..count).map(lock).buffer_unordered(500).collect().await
}

/// A session with locks, which has lost its connections for good.
struct DeadSession {
    id: String,
    _parts: (Vec<MutexGuard>, Coordinator, Proxy),
}

impl DeadSession {
    async fn with_locks(server: &PostgresServer, prefix: &str, count: usize) -> Self {
        let proxy = Proxy::start(&server.endpoint()).await;
        let coordinator = new_coordinator(proxy.endpoint(), LONG_TTL).await;
        let guards = lock_all(&coordinator, prefix, count).await;
        let id = session_of(&coordinator);
        proxy.cut();
        Self { id, _parts: (guards, coordinator, proxy) }
    }
}

/// Lets the sessions expire at the same moment, with expiry times in the given order.
async fn expire(admin: &Admin, sessions: [&DeadSession; 2]) {
    let [first, second] = sessions.map(|session| &session.id);
    let update = format!(
        "UPDATE leasehold.sessions SET expires_at = now() - (id = '{first}')::int * interval '1 s'
            WHERE id IN ('{first}', '{second}')"
    );
    admin.run(&update).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_session_with_20_000_locks_leaves_no_rows() {
    let server = server_with(&[SMALL_LOCK_TABLE]).await;
    let options = session_options(LONG_TTL, TEST_TIMEOUT);
    let session = connect(&server.endpoint()).open_session(options).await.unwrap();
    let ids = AttemptIds::new().unwrap();
    let place = async |index: usize| enqueue(&*session.queue(&lock(&index.to_string())), &ids).await;
    stream::iter(0..MANY).map(place).buffer_unordered(500).count().await;
    session.close().await;
    let admin = Admin::of(&server).await;
    assert_eq!(admin.count("leasehold.entries").await, 0);
    assert_eq!(admin.count("leasehold.sessions").await, 0);
    assert!(!server.log().contains("out of shared memory"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "too slow for the regular CI checks"]
async fn a_dead_session_with_20_000_locks_does_not_stall_cleanup() {
    let server = server_with(&[SMALL_LOCK_TABLE]).await;
    let big = DeadSession::with_locks(&server, "big", MANY).await;
    let small = DeadSession::with_locks(&server, "small", 1).await;
    let admin = Admin::of(&server).await;
    expire(&admin, [&big, &small]).await;

    let coordinator = new_coordinator(server.endpoint(), SHORT_TTL).await;
    for name in ["small0".to_owned(), format!("big{}", MANY - 1)] {
        let guard = soon(coordinator.mutex(&name).try_lock()).await;
        guard.unwrap_or_else(|error| panic!("{name} must be free: {error}")).release().await.unwrap();
    }
    admin.until_count("leasehold.entries", 0).await;
    admin.until_count("leasehold.sessions", 1).await;
    assert!(!server.log().contains("out of shared memory"));
}

/// Runs `obstacle` against the older of two dead sessions, which is `$stuck` in the statements. The
/// newer session must be removed meanwhile, and the older session after `repair`.
async fn check_other_sessions_are_not_blocked(obstacle: &str, repair: &str) {
    let server = server_with(&["log_lock_waits=on", "deadlock_timeout=50ms"]).await;
    let stuck = DeadSession::with_locks(&server, "stuck", 1).await;
    let later = DeadSession::with_locks(&server, "later", 2).await;
    let admin = Admin::of(&server).await;
    let culprit = Admin::of(&server).await;
    expire(&admin, [&stuck, &later]).await;
    culprit.run(&obstacle.replace("$stuck", &format!("'{}'", stuck.id))).await;

    let coordinator = new_coordinator(server.endpoint(), SHORT_TTL).await;
    let session = session_of(&coordinator);
    let kept = coordinator.mutex("kept").lock().await.unwrap();
    let blocked = coordinator.mutex("stuck0");

    let unrelated = async {
        soon(cycle(&coordinator.mutex("later0"), 1)).await;
        // No contender asks for the second lock.
        admin.until_count(&format!("leasehold.sessions WHERE id = '{}'", later.id), 0).await;
        admin.until_outlives_ttl(&session).await;
        soon(cycle(&coordinator.mutex("free"), 10)).await;
        culprit.run(repair).await;
    };
    // The obstacle may also fail the acquisitions of its own lock.
    tokio::join!(unrelated, soon(async { while blocked.lock().await.is_err() {} }));

    admin.until_count("leasehold.sessions", 1).await;
    kept.release().await.unwrap();
    // Behind a pooler, waiting like this would tie up a connection that the application needs.
    assert!(!server.log().contains("waiting for ShareLock on transaction"), "{}", server.log());
}

#[tokio::test]
async fn a_locked_entry_row_does_not_block_other_sessions() {
    let lock = "BEGIN; SELECT FROM leasehold.entries WHERE session = $stuck FOR UPDATE";
    check_other_sessions_are_not_blocked(lock, "COMMIT").await;
}

#[tokio::test]
async fn a_locked_session_row_does_not_block_other_sessions() {
    let lock = "BEGIN; SELECT FROM leasehold.sessions WHERE id = $stuck FOR UPDATE";
    check_other_sessions_are_not_blocked(lock, "COMMIT").await;
}

#[tokio::test]
async fn a_damaged_entry_does_not_block_other_sessions() {
    let damage = "CREATE FUNCTION damaged() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN RAISE data_corrupted; END';
        CREATE TRIGGER damaged BEFORE DELETE ON leasehold.entries
            FOR EACH ROW WHEN (OLD.session = $stuck) EXECUTE FUNCTION damaged()";
    let repair = "CREATE OR REPLACE FUNCTION damaged() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN RETURN OLD; END'";
    check_other_sessions_are_not_blocked(damage, repair).await;
}

/// Together, the first attempt, the removal and the second attempt take longer than the timeout.
#[tokio::test]
#[ignore = "needs a machine that is not overloaded"]
async fn each_request_gets_its_own_timeout_when_try_lock_evicts_a_dead_holder() {
    let server = server_with(&[]).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let dead = DeadSession::with_locks(&server, "a", 1).await;
    let options = session_options(LONG_TTL, Duration::from_secs(8));
    let session = connect(&proxy.endpoint()).open_session(options).await.unwrap();
    expire(&Admin::of(&server).await, [&dead, &dead]).await;
    proxy.delay(Duration::from_millis(1500));
    let entry = NewEntry { only_if_free: true, ..entry(AttemptIds::new().unwrap().next()) };
    let outcome = session.queue(&lock("a0")).enqueue(entry).await;
    assert_matches!(outcome, Ok(EnqueueOutcome::Placed { .. }));
}
