//! The SQL that creates the schema.

use futures_util::future::join_all;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_postgres::schema;
use tokio_postgres::Client;

use crate::fixture::{Admin, builder, config, cycle};
use crate::service::client;

async fn value(client: &Client, expression: &str) -> String {
    client.query_one(&format!("SELECT ({expression})::text"), &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn concurrent_schema_creation_succeeds_at_every_isolation_level() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let first = client(&endpoint).await.unwrap();
    let admin = client(&endpoint).await.unwrap();
    first.batch_execute(&format!("BEGIN; {}", schema::fence_creation_sql())).await.unwrap();

    let waiters =
        ["read committed", "repeatable read", "serializable"].repeat(3).into_iter().map(async |level| {
            let waiter = client(&endpoint).await.unwrap();
            // The lookup leaves a negative entry in the catalog cache.
            let prepare =
                format!("SET default_transaction_isolation = '{level}'; SELECT to_regnamespace('leasehold')");
            waiter.batch_execute(&prepare).await.unwrap();
            waiter.batch_execute(&schema::creation_sql()).await.unwrap();
        });

    let commit = async {
        until(async || value(&admin, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "9").await;
        first.batch_execute("COMMIT").await.unwrap();
    };
    tokio::join!(join_all(waiters), commit);

    assert_eq!(value(&admin, "SELECT count(*) FROM leasehold.layout").await, "1");
}

#[tokio::test]
async fn schema_creation_preserves_the_search_path_and_can_be_rolled_back() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let admin = client(&server.endpoint()).await.unwrap();
    admin.batch_execute("BEGIN; SET LOCAL search_path = shop").await.unwrap();
    // Some tools prepare each statement.
    admin.execute(&schema::creation_sql(), &[]).await.unwrap();
    assert_eq!(value(&admin, "current_setting('search_path')").await, "shop");
    admin.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(value(&admin, "to_regnamespace('leasehold') IS NULL").await, "true");
}

/// A dump without data leaves this state, and so does a test suite that empties all tables.
#[tokio::test]
async fn locking_works_after_the_tables_are_emptied() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let emptying = "TRUNCATE leasehold.layout; ALTER SEQUENCE leasehold.revision RESTART";
    Admin::of(&server).await.run(&(schema::creation_sql() + emptying)).await;
    let coordinator = builder(config(&[server.endpoint()]).create_schema(false)).connect().await.unwrap();
    cycle(&coordinator.mutex("job"), 1).await;
}
