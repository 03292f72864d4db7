//! The effect of an administrator's open transaction on sweeps and renewals.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{client, connect};
use leasehold_core::backend::{
    AttemptIds, EnqueueOutcome, EnqueueStatus, KeyKind, KeyPath, LockBackend, Mode, NewEntry, Session,
    SessionOptions, WithdrawOutcome,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(1);

async fn session(backend: &Arc<dyn LockBackend>) -> Arc<dyn Session> {
    let options = SessionOptions {
        namespace: Namespace::default(),
        ttl: TTL,
        connect_timeout: Duration::from_secs(30),
        request_timeout: TTL * 10,
        clock: backend.clock(),
    };
    backend.open_session(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advisory_lock_of_a_queue_does_not_block_renewals() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let backend = connect(&server.endpoint());
    let (dead, alive) = (session(&backend).await, session(&backend).await);
    let path = KeyPath::new(&Namespace::default(), KeyKind::Mutex, "locked").unwrap();
    let attempt = AttemptIds::new().unwrap().next();
    let entry = NewEntry { attempt, mode: Mode::Exclusive, value: "".into(), only_if_free: false };
    assert!(matches!(dead.queue(&path).enqueue(entry).await, Ok(EnqueueOutcome::Placed { .. })));

    // The removal of the dead session waits for this transaction.
    let mut admin = client(&server.endpoint()).await.unwrap();
    let open = admin.transaction().await.unwrap();
    open.execute("SELECT leasehold.lock_exclusive($1)", &[&path.as_str()]).await.unwrap();
    let (other, id) = (client(&server.endpoint()).await.unwrap(), dead.id());
    drop(dead);
    other
        .execute("UPDATE leasehold.sessions SET expires_at = clock_timestamp() WHERE id = $1", &[&id])
        .await
        .unwrap();
    sleep(TTL * 3).await;
    let waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let waiting: i64 = other.query_one(waiting, &[]).await.unwrap().get(0);
    assert!(waiting > 0, "a sweep waits");
    assert!(alive.liveness().is_alive(), "{:?}", alive.liveness().current());

    open.commit().await.unwrap();
    let withdrawn = alive.queue(&path).withdraw(attempt, EnqueueStatus::Confirmed).await.unwrap();
    assert_eq!(withdrawn, WithdrawOutcome::NotFound, "the sweep came first");
}
