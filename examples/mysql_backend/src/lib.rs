//! A small leasehold backend for MariaDB, which the backend guide in `leasehold-testkit` walks
//! through.
//!
//! This is an example, not a supported backend: it has no TLS, failover, notifications or read-only
//! connections. Start with this file, then read `schema.sql`, `store.rs` and `connection.rs`.
//! Comments such as "`Queue` 5" cite the numbered contract in that trait's documentation.

mod connection;
mod store;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::backend::store::open_session;
use leasehold::backend::{
    BackendError, BackendErrorKind, Capabilities, Clock, Endpoints, Host, LockBackend, Resolver, Scheme,
    Secret, ServiceUrl, Session, SessionOptions, async_trait,
};

use crate::store::MySqlStore;

type Result<T> = std::result::Result<T, BackendError>;

const DEFAULT_PORT: u16 = 3306;
const MIN_TTL: Duration = Duration::from_millis(500);
const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The version of the stored data. Builds with different versions refuse to share a namespace.
const FORMAT_VERSION: u32 = 1;

/// Lets a [`Connector`](leasehold::Connector) open `mysql://USER:PASSWORD@HOST/DATABASE/NAMESPACE`.
#[derive(Debug)]
pub struct MySqlScheme;

impl Scheme for MySqlScheme {
    fn names(&self) -> &'static [&'static str] {
        &["mysql"]
    }

    // The connector rejects any option that we don't take, so a URL that asks for TLS fails instead
    // of connecting in plain text.
    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>> {
        // Clients that ended up on different servers wouldn't see each other's locks.
        let hosts = url.hosts_with_port(DEFAULT_PORT)?;
        let [host] = hosts.as_slice() else {
            return Err(invalid_config("the URL must have exactly one host"));
        };
        let host = Host::parse("mysql", host)?;
        let endpoints = Endpoints::new([host], Resolver::system());

        let database = url.take_segment("database")?;
        if database.is_empty() {
            return Err(invalid_config("the URL must specify a database"));
        }

        let (user, password) = url.user_and_password()?.unwrap_or_default();
        Ok(Arc::new(MySqlBackend { endpoints, user: user.to_owned(), password, database }))
    }
}

/// A backend that keeps its locks in a MariaDB database.
#[derive(Debug, Clone)]
pub struct MySqlBackend {
    /// The addresses to try, all of which must lead to the same server.
    pub endpoints: Endpoints,
    /// A user with `CREATE`, `SELECT`, `INSERT`, `UPDATE` and `DELETE` permissions on the database.
    pub user: String,
    /// The user's password. `Secret` keeps it out of `Debug` output (`LockBackend` 4).
    pub password: Secret,
    /// An existing database, in which the backend creates its tables.
    pub database: String,
}

#[async_trait]
impl LockBackend for MySqlBackend {
    fn name(&self) -> &'static str {
        "mysql"
    }

    fn endpoint(&self) -> String {
        self.endpoints.to_string()
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);

        // Sessions expire by the server's wall clock. If it jumps forward, a lock can be reassigned
        // before its holder's deadline.
        capabilities.safe_deadline = false;

        // Tokens survive a crash, but we can't tell if an operator has promoted a lagging replica.
        capabilities.durable_tokens = false;

        capabilities
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>> {
        let connect = |session| async {
            let store = MySqlStore::connect(self, &options, session).await?;

            // A backend with notifications would listen for them in this task. Ours has nothing to
            // do, but it must not return, because that would stop the renewals.
            let background_task = pending();
            Ok((store, background_task))
        };

        open_session(self, &options, FORMAT_VERSION, connect).await
    }
}

fn invalid_config(message: impl Into<String>) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}
