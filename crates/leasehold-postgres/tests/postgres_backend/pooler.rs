//! The backend behind PgBouncer, beyond `conformance_postgres_pooled`.

use futures_util::future::join_all;
use leasehold_fixtures::servers::{PgBouncerServer, PgpoolServer, PoolMode};
use leasehold_fixtures::{spawn_lock, until_queued};
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::contention::ContendedMutex;
use crate::fixture::{Admin, LONG_TTL, new_coordinator, server_with, synchronous_pair};
use crate::service::command_pooler;

/// Describes the connection's process and its state. The pooler itself sets the name and the
/// encoding for each client, and the server sets the isolation level for each transaction.
const STATE: &str = "SELECT concat_ws(' | ', pg_backend_pid(), current_setting('transaction_isolation'),
    array(SELECT name || '=' || setting FROM pg_settings
        WHERE source = 'session'
            AND name NOT IN ('application_name', 'client_encoding', 'transaction_isolation')),
    array(SELECT pg_listening_channels()),
    array(SELECT statement FROM pg_prepared_statements),
    array(SELECT name FROM pg_cursors),
    array(SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()))";

async fn holds_never_overlap(mode: PoolMode) {
    let server = server_with(&[]).await;
    let pooler = PgBouncerServer::in_front_of(&server.endpoint(), mode, 20).await;
    let admin = Admin::of(&server).await;

    for level in ["repeatable read", "serializable", "read committed"] {
        admin.run(&format!("ALTER DATABASE postgres SET default_transaction_isolation = '{level}'")).await;
        command_pooler(&pooler, "RECONNECT").await;
        let coordinators = join_all((0..6).map(|_| new_coordinator(pooler.endpoint(), LONG_TTL))).await;
        let mutex = ContendedMutex::new(&level.replace(' ', "-"));

        let test = async {
            mutex.until_held(50).await;
            // The pooler replaces its connections, as after `server_lifetime`.
            command_pooler(&pooler, "RECONNECT").await;
            mutex.until_held(150).await;
        };
        tokio::select! { () = mutex.load(&coordinators) => {} () = test => {} }

        for coordinator in coordinators {
            coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
        }
    }

    assert!(!server.log().contains("could not serialize"), "{}", server.log());
}

#[tokio::test]
async fn transaction_pooling_preserves_exclusion_at_every_isolation_level() {
    holds_never_overlap(PoolMode::Transaction).await;
}

#[tokio::test]
async fn session_pooling_preserves_exclusion_at_every_isolation_level() {
    holds_never_overlap(PoolMode::Session).await;
}

/// The pool has a single connection, and the pooler does not reset the connection between clients.
#[tokio::test]
async fn no_state_is_left_on_a_pooled_connection() {
    for mode in [PoolMode::Transaction, PoolMode::Session] {
        let server = server_with(&["default_transaction_isolation=serializable"]).await;
        let pooler = PgBouncerServer::in_front_of(&server.endpoint(), mode, 1).await;
        command_pooler(&pooler, "SET server_reset_query = ''").await;
        let state = async || soon(async { Admin::at(&pooler.endpoint()).await.text(STATE).await }).await;
        let before = state().await;

        let coordinator = new_coordinator(pooler.endpoint(), LONG_TTL).await;
        let mut leaders = coordinator.election("watched").watch().unwrap();
        assert!(soon(leaders.next()).await.unwrap().is_none());
        coordinator.counter("count").add(1).await.unwrap();
        let guard = coordinator.mutex("job").lock().await.unwrap();
        let waiter = spawn_lock(coordinator.mutex("job"));
        until_queued(&coordinator, "job", 2).await;
        if mode == PoolMode::Transaction {
            assert_eq!(state().await, before, "while the session lives");
        }
        guard.release().await.unwrap();
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
        coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
        drop((leaders, coordinator));
        assert_eq!(state().await, before, "{mode:?}");
    }
}

#[tokio::test]
#[ignore = "needs Pgpool-II"]
async fn requests_reach_the_primary_behind_pgpool() {
    let (primary, standby) = synchronous_pair().await;
    let pgpool = PgpoolServer::in_front_of(&primary.endpoint(), &standby.endpoint()).await;
    assert_eq!(Admin::at(&pgpool.endpoint()).await.text("SELECT pg_is_in_recovery()").await, "t");
    let first = new_coordinator(pgpool.endpoint(), LONG_TTL).await;
    let second = new_coordinator(pgpool.endpoint(), LONG_TTL).await;
    let guard = soon(first.mutex("a").lock()).await.unwrap();
    let waiting = spawn_lock(second.mutex("a"));
    until_queued(&first, "a", 2).await;
    first.register("r").write_held(&guard, "v").await.unwrap();
    guard.release().await.unwrap();
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(second.register("r").read().await.unwrap().unwrap().value, "v");
}
