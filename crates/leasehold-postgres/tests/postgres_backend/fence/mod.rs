//! The fence that the database enforces.

mod paused_holder;
mod stopped_processes;
mod token_checks;
mod trigger;

use leasehold::FencingToken;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_postgres::schema;
use tokio_postgres::{Client, Error, NoTls};

const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];

/// A database with the fence alone, the table `ledger`, and the roles `app` and `colleague`.
struct Database {
    server: PostgresServer,
    admin: Client,
}

impl Database {
    async fn start() -> Self {
        Self::start_with(ServerOptions::default()).await
    }

    async fn start_with(options: ServerOptions) -> Self {
        let server = PostgresServer::start(options).await;
        let admin = connect(&server.endpoint(), "leasehold").await;
        // By default, the administrator's tables would go to the schema of the same name.
        run(&admin, "SET search_path = public").await;
        run(&admin, &schema::fence_creation_sql()).await;
        run(&admin, "CREATE TABLE ledger (entry text); GRANT ALL ON ledger TO PUBLIC").await;
        for role in ["app", "colleague"] {
            run(&admin, &format!("CREATE ROLE {role} LOGIN; {}", schema::fence_grant_sql(role).unwrap()))
                .await;
        }
        Self { server, admin }
    }

    async fn connect(&self) -> Client {
        connect(&self.server.endpoint(), "app").await
    }

    /// Waits until a session has started waiting for a gate `times` times, which means that every
    /// attempt but the last has timed out.
    async fn until_gate_waits(&self, times: usize) {
        let waits =
            "SELECT waitstart::text FROM pg_locks WHERE locktype = 'advisory' AND waitstart IS NOT NULL";
        let mut starts = std::collections::HashSet::<String>::new();
        until(async || {
            starts.extend(self.admin.query(waits, &[]).await.unwrap().iter().map(|row| row.get(0)));
            starts.len() >= times
        })
        .await;
    }
}

async fn connect(endpoint: &str, role: &str) -> Client {
    let url = format!("postgres://{role}@{endpoint}/postgres");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

fn token(order: u64) -> FencingToken {
    FencingToken::new(0, order, 0)
}

fn claim(name: &str, token: FencingToken, shared: bool) -> String {
    format!("CALL leasehold.claim('{name}', '{token}', shared => {shared})")
}

fn fence(name: &str, token: FencingToken, shared: bool) -> String {
    format!("SELECT leasehold.fence('{name}', '{token}', shared => {shared})")
}

fn begin(level: &str, name: &str, token: FencingToken, shared: bool) -> String {
    format!("BEGIN ISOLATION LEVEL {level}; {}", fence(name, token, shared))
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

/// Returns the SQLSTATE of a statement that must fail, and rolls back.
async fn failure(client: &Client, sql: &str) -> String {
    let error = client.batch_execute(sql).await.expect_err(sql);
    run(client, "ROLLBACK").await;
    sqlstate(&error).to_owned()
}

fn sqlstate(error: &Error) -> &str {
    error.code().map_or("closed", |state| state.code())
}

/// Counts rows without a named statement, which a pooler would not keep.
async fn count(client: &Client, rows: &str) -> i64 {
    client.query_typed_one(&format!("SELECT pg_catalog.count(*) FROM {rows}"), &[]).await.unwrap().get(0)
}
