//! Servers, coordinators and an administrator's connection, for the tests of this program.

use std::time::Duration;

use leasehold_core::{Coordinator, CoordinatorBuilder, FencingToken, Mutex};
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_postgres::schema::{creation_sql, grant_sql};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_testkit::{TEST_TIMEOUT, soon};
use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::service::client;

/// A TTL that neither expires nor needs renewing during a test.
pub(crate) const LONG_TTL: Duration = Duration::from_hours(1);

/// A TTL for tests that wait for renewals. A session survives a busy machine.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(9);

/// The rows of `pg_stat_activity` that belong to the backend.
pub(crate) const CONNECTIONS: &str = "pg_stat_activity WHERE application_name = 'leasehold'";

/// Starts a server with settings of the form `name=value`.
pub(crate) async fn server_with(settings: &[&str]) -> PostgresServer {
    let add = |options: ServerOptions, setting: &&str| options.arg(format!("--{setting}"));
    PostgresServer::start(settings.iter().fold(ServerOptions::default(), add)).await
}

/// Starts a primary and its synchronous standby, in this order.
pub(crate) async fn synchronous_pair() -> (PostgresServer, PostgresServer) {
    let (primary, standby) = tokio::join!(server_with(&[]), server_with(&[]));
    let admin = Admin::of(&primary).await;
    // The primary keeps the log for a standby that is down. Version 12 has no `wal_keep_size`.
    admin.run("SELECT pg_create_physical_replication_slot('keep_log', true)").await;
    standby.follow(&primary.endpoint()).await;
    admin.run("ALTER SYSTEM SET synchronous_standby_names = '*'").await;
    admin.run("SELECT pg_reload_conf()").await;
    admin.until_count("pg_stat_replication WHERE sync_state = 'sync'", 1).await;
    (primary, standby)
}

pub(crate) fn config(hosts: &[String]) -> PostgresConfig {
    PostgresConfig::new(hosts).user("leasehold", "").database("postgres")
}

pub(crate) fn builder(config: PostgresConfig) -> CoordinatorBuilder {
    Coordinator::builder(PostgresBackend::new(config).unwrap()).connect_timeout(TEST_TIMEOUT)
}

pub(crate) async fn new_coordinator(endpoint: String, ttl: Duration) -> Coordinator {
    builder(config(&[endpoint])).ttl(ttl).connect().await.unwrap()
}

pub(crate) fn session_of(coordinator: &Coordinator) -> String {
    coordinator.status().borrow().session.clone().expect("the coordinator has a session")
}

/// Acquires and releases a mutex, and returns its token.
pub(crate) async fn next_token(coordinator: &Coordinator) -> FencingToken {
    let guard = soon(coordinator.mutex("tokens").lock()).await.unwrap();
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    token
}

/// Acquires and releases the mutex `count` times.
pub(crate) async fn cycle(mutex: &Mutex, count: usize) {
    for _ in 0..count {
        mutex.lock().await.unwrap().release().await.unwrap();
    }
}

/// A connection that bypasses the backend. The statements are unprepared, as a pooler requires.
pub(crate) struct Admin(Client);

impl Admin {
    pub(crate) async fn of(server: &PostgresServer) -> Self {
        Self::at(&server.endpoint()).await
    }

    pub(crate) async fn at(endpoint: &str) -> Self {
        Self(client(endpoint).await.unwrap())
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.0.batch_execute(statements).await.unwrap_or_else(|error| panic!("{statements}: {error:?}"));
    }

    /// Returns the first value of the result. `NULL` and a missing row give an empty text.
    pub(crate) async fn try_text(&self, query: &str) -> Result<String, Error> {
        let first = self.0.simple_query(query).await?.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        });
        Ok(first.unwrap_or_default())
    }

    pub(crate) async fn text(&self, query: &str) -> String {
        self.try_text(query).await.unwrap_or_else(|error| panic!("{query}: {error:?}"))
    }

    pub(crate) async fn number(&self, query: &str) -> u64 {
        self.text(query).await.parse().unwrap_or_else(|error| panic!("{query}: {error}"))
    }

    /// Counts `rows`, which is a table with an optional condition.
    pub(crate) async fn count(&self, rows: &str) -> u64 {
        self.number(&format!("SELECT count(*) FROM {rows}")).await
    }

    #[track_caller]
    pub(crate) fn until_count(&self, rows: &str, count: u64) -> impl Future<Output = ()> {
        until(async move || self.count(rows).await == count)
    }

    /// Creates the schema if it is missing, and a role that may use it.
    pub(crate) async fn create_role(&self, role: &str) {
        self.run(&format!("CREATE ROLE {role} LOGIN; {}{}", creation_sql(), grant_sql(role).unwrap())).await;
    }

    /// Creates a role with the grants that version 0.5 printed, which can't advance the sequence.
    pub(crate) async fn create_role_without_advance(&self, role: &str) {
        self.create_role(role).await;
        self.run(&format!("REVOKE UPDATE ON SEQUENCE leasehold.revision FROM {role}")).await;
    }

    /// Stops the coordinator and waits until its connections have closed. A server process
    /// publishes its final statistics before it exits.
    pub(crate) async fn disconnect(&self, coordinators: impl IntoIterator<Item = Coordinator>) {
        for coordinator in coordinators {
            coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
        }
        self.until_count(CONNECTIONS, 0).await;
    }

    /// Waits until the session has lived for a whole TTL from now on, which needs renewals.
    pub(crate) async fn until_outlives_ttl(&self, session: &str) {
        let now = self.text("SELECT clock_timestamp()").await;
        let renewed = format!("leasehold.sessions WHERE id = '{session}' AND expires_at - 2 * ttl > '{now}'");
        self.until_count(&renewed, 1).await;
    }
}
