//! Manual changes to a session's row.

use std::time::Duration;

use crate::service::{client, connect};
use leasehold_core::{Coordinator, LossReason};
use leasehold_testkit::servers::{PostgresServer, ServerOptions};
use leasehold_testkit::soon;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

const TTL: Duration = Duration::from_secs(1);

async fn coordinator(server: &PostgresServer) -> Coordinator {
    let builder = Coordinator::builder(connect(&server.endpoint())).ttl(TTL);
    builder.connect().await.unwrap()
}

#[tokio::test]
async fn rejects_infinite_session_expiry() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let (holder, node) = (coordinator(&server).await, coordinator(&server).await);
    let guard = holder.mutex("a").lock().await.unwrap();
    let mutex = node.mutex("a");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    let admin = client(&server.endpoint()).await.unwrap();
    for end in ["infinity", "-infinity"] {
        let statement = format!("UPDATE leasehold.sessions SET expires_at = '{end}'");
        let refused = admin.execute(&statement, &[]).await.unwrap_err();
        let refused = refused.as_db_error().unwrap();
        assert_eq!(refused.code(), &SqlState::CHECK_VIOLATION, "{refused}");
        assert_eq!(refused.constraint(), Some("sessions_end"));
    }
    assert!(guard.held().is_held());
    soon(guard.release()).await.unwrap();
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
}

/// The next renewal corrects any future expiry of a live session.
#[tokio::test]
async fn a_renewal_corrects_a_distant_session_expiry() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let (holder, node) = (coordinator(&server).await, coordinator(&server).await);
    let guard = holder.mutex("a").lock().await.unwrap();
    let mutex = node.mutex("a");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    let admin = client(&server.endpoint()).await.unwrap();
    // The largest finite timestamp.
    let set = "UPDATE leasehold.sessions SET expires_at = '294276-12-31 23:59:59.999999+00'";
    assert_eq!(admin.execute(set, &[]).await.unwrap(), 2);
    soon(async {
        let far = "SELECT count(*) FROM leasehold.sessions WHERE expires_at > clock_timestamp() + 2 * ttl";
        while admin.query_one(far, &[]).await.unwrap().get::<_, i64>(0) > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    assert!(guard.held().is_held());
    // An expiry in the past ends the session.
    let began = Instant::now();
    let id = holder.status().borrow().session.clone().unwrap();
    let end = "UPDATE leasehold.sessions SET expires_at = clock_timestamp() WHERE id = $1";
    admin.execute(end, &[&id]).await.unwrap();
    let lost = soon(guard.lost()).await;
    assert!(matches!(lost, LossReason::SessionEnded | LossReason::EntryRemoved), "{lost:?}");
    assert!(began.elapsed() < TTL, "the server reports the loss within the TTL");
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
}
