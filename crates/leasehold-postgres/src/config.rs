//! The backend's configuration.

use leasehold_core::backend::{Resolver, Secret};
#[cfg(feature = "tls")]
use leasehold_tls::{Tls, Verification};
use tokio_postgres::config::ChannelBinding;

#[cfg(feature = "tls")]
use crate::connection::encryption::{Demand, TlsSettings};

/// Hosts, credentials and durability options for PostgreSQL.
///
/// Unlike a URL, a configuration takes nothing from the `PG…` variables.
///
/// ```
/// use leasehold_postgres::{PostgresBackend, PostgresConfig};
///
/// let hosts = ["10.0.0.1:5432", "10.0.0.2"];
/// let config = PostgresConfig::new(hosts).user("app", "secret").database("locks");
/// assert!(!format!("{config:?}").contains("secret"));
/// let backend = PostgresBackend::new(config)?;
/// # Ok::<(), leasehold_core::backend::BackendError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct PostgresConfig {
    pub(crate) hosts: Vec<String>,
    pub(crate) resolver: Resolver,
    pub(crate) user: Option<String>,
    pub(crate) password: Secret,
    /// The arguments for the server's process.
    pub(crate) options: Option<String>,
    pub(crate) database: Option<String>,
    pub(crate) application_name: String,
    pub(crate) channel_binding: ChannelBinding,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<TlsSettings>,
    synchronous_replicas: bool,
    create_schema: bool,
}

impl PostgresConfig {
    /// Configures the hosts of a cluster. The backend connects to the host that accepts writes.
    ///
    /// A host is a name, an IP address (IPv6 in brackets), or the absolute path of the directory
    /// with a Unix socket. `:port` may follow; the default is 5432.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            hosts: hosts.into_iter().map(Into::into).collect(),
            resolver: Resolver::system(),
            user: None,
            password: Secret::default(),
            options: None,
            database: None,
            application_name: "leasehold".to_owned(),
            channel_binding: ChannelBinding::Prefer,
            #[cfg(feature = "tls")]
            tls: None,
            synchronous_replicas: false,
            create_schema: true,
        }
    }

    /// Sets the user and password. Defaults to the operating system's user, without a password.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.user = Some(name.into());
        self.password = password.into();
        self
    }

    /// Sets the database. Defaults to the user's name.
    pub fn database(mut self, name: impl Into<String>) -> Self {
        self.database = Some(name.into());
        self
    }

    /// Requires TLS and verifies the servers, like `sslmode=verify-full`. The default is no TLS.
    ///
    /// Connections to a Unix socket are never encrypted.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls =
            Some(TlsSettings { tls, demand: Demand::Required, verification: Verification::IssuerAndHost });
        self
    }

    /// Sets the name of the connections in `pg_stat_activity`. Defaults to `leasehold`.
    pub fn application_name(mut self, name: impl Into<String>) -> Self {
        self.application_name = name.into();
        self
    }

    /// Sets the source of the hosts' addresses. Defaults to the operating system's resolver.
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = resolver;
        self
    }

    /// Declares that every promotable standby confirms each commit (`synchronous_standby_names`).
    ///
    /// If `true`, a server without synchronous standbys is rejected. Tokens are then reported as
    /// durable, unless `fsync` or `full_page_writes` is off.
    pub fn synchronous_replicas(mut self, promised: bool) -> Self {
        self.synchronous_replicas = promised;
        self
    }

    /// Sets whether a session creates a missing schema `leasehold`. Defaults to `true`.
    ///
    /// Turn this off if migrations manage the database. `leasehold schema` prints the SQL.
    pub fn create_schema(mut self, create: bool) -> Self {
        self.create_schema = create;
        self
    }

    pub(crate) fn has_synchronous_replicas(&self) -> bool {
        self.synchronous_replicas
    }

    pub(crate) fn creates_schema(&self) -> bool {
        self.create_schema
    }
}
