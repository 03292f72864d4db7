//! Manual changes to the rows of sessions, entries and registers.

use std::assert_matches;
use std::time::Duration;

use crate::service::{client, connect};
use leasehold_core::admin::Recipe;
use leasehold_core::{Coordinator, ErrorKind, LossReason};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_testkit::soon;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

const TTL: Duration = Duration::from_secs(1);

async fn new_coordinator(server: &PostgresServer) -> Coordinator {
    let builder = long_timeout_builder(connect(&server.endpoint())).ttl(TTL);
    builder.connect().await.unwrap()
}

#[tokio::test]
async fn rejects_infinite_session_expiry() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let holder = new_coordinator(&server).await;
    let coordinator = new_coordinator(&server).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let mutex = coordinator.mutex("a");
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
#[ignore = "needs an idle machine"]
async fn a_renewal_corrects_a_far_future_session_expiry() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let holder = new_coordinator(&server).await;
    let coordinator = new_coordinator(&server).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let mutex = coordinator.mutex("a");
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

    // Setting the expiry time to the past terminates the session.
    let began = Instant::now();
    let id = holder.status().borrow().session.clone().unwrap();
    let end = "UPDATE leasehold.sessions SET expires_at = clock_timestamp() WHERE id = $1";
    admin.execute(end, &[&id]).await.unwrap();

    let lost = soon(guard.lost()).await.reason();
    assert_matches!(lost, LossReason::SessionEnded | LossReason::EntryRemoved);
    assert!(began.elapsed() < TTL, "the server reports the loss within the TTL");
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn sessions_survive_corrupted_order_and_version_columns() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let start = async || {
        let builder = long_timeout_builder(connect(&server.endpoint())).ttl(Duration::from_secs(60));
        builder.connect().await.unwrap()
    };
    let holder = start().await;
    let coordinator = start().await;
    let admin = client(&server.endpoint()).await.unwrap();
    let witness = coordinator.mutex("witness").lock().await.unwrap();

    for number in [i64::MAX, i64::MIN, -1, 0] {
        for column in ["entry_order", "version"] {
            let name = format!("{column}{number}");
            let guard = holder.mutex(&name).lock().await.unwrap();
            let mutex = coordinator.mutex(&name);
            let waiting = tokio::spawn(async move { mutex.lock().await });
            soon(async {
                while coordinator.admin().contenders(Recipe::Mutex, &name).await.unwrap().len() < 2 {}
            })
            .await;

            let edit = format!(
                "UPDATE leasehold.entries SET {column} = $1 WHERE entry_order =
                    (SELECT min(entry_order) FROM leasehold.entries WHERE queue LIKE '%/{name}')"
            );
            assert_eq!(admin.execute(&edit, &[&number]).await.unwrap(), 1);
            if let Err(error) = coordinator.admin().contenders(Recipe::Mutex, &name).await {
                assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            }

            drop(guard);
            // A slow waiter reads the damaged entry.
            if let Err(error) = soon(waiting).await.unwrap() {
                assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            }

            let left = format!("SELECT FROM leasehold.entries WHERE queue LIKE '%/{name}'");
            soon(async { while admin.execute(&left, &[]).await.unwrap() > 0 {} }).await;
            soon(coordinator.mutex(&name).lock()).await.unwrap().release().await.unwrap();
        }

        let counter = coordinator.counter(number.to_string());
        counter.add(1).await.unwrap();
        let edit = "UPDATE leasehold.registers SET version = $1 WHERE path LIKE '%registers/%'";
        assert!(admin.execute(edit, &[&number]).await.unwrap() > 0);
        match soon(counter.add(1)).await {
            Ok(sum) => assert_eq!(sum, 2),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}"),
        }
    }

    witness.release().await.unwrap();
}
