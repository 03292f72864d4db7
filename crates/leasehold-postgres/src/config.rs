//! The backend's configuration.

use leasehold_core::backend::{Resolver, Secret};
#[cfg(feature = "tls")]
use leasehold_tls::{Tls, Verification};
use tokio_postgres::config::ChannelBinding;

#[cfg(feature = "tls")]
use crate::tls_settings::{TlsRequirement, TlsSettings};

/// Hosts, credentials and durability options for PostgreSQL.
///
/// Unlike a URL, a `PostgresConfig` reads neither the `PG…` environment variables nor the files in
/// `~/.postgresql`.
///
/// With the `tls` feature, connections are encrypted if the server offers TLS, but its certificate
/// isn't verified, as with `sslmode=prefer`. Call `tls` to require a verified server, or
/// [`disable_tls`](Self::disable_tls) to turn encryption off.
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
    /// Command-line arguments for the server process.
    pub(crate) options: Option<String>,
    pub(crate) database: Option<String>,
    pub(crate) application_name: String,
    pub(crate) channel_binding: ChannelBinding,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<TlsSettings>,
    synchronous_replicas: bool,
    accept_data_loss: bool,
    create_schema: bool,
}

impl PostgresConfig {
    /// Creates a configuration for a cluster with the given hosts.
    ///
    /// The backend connects to whichever host accepts writes.
    ///
    /// Each host is a host name, an IP address (in brackets for IPv6), or the absolute path of a
    /// Unix socket directory. Append `:port` to use a port other than 5432.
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
            tls: Some(TlsSettings::opportunistic()),
            synchronous_replicas: false,
            accept_data_loss: false,
            create_schema: true,
        }
    }

    /// Sets the user and password. Defaults to the operating system user, with no password.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.user = Some(name.into());
        self.password = password.into();
        self
    }

    /// Sets the database name. Defaults to the user name.
    pub fn database(mut self, name: impl Into<String>) -> Self {
        self.database = Some(name.into());
        self
    }

    /// Requires TLS and verifies server certificates, like `sslmode=verify-full`.
    ///
    /// Connections to a Unix socket are never encrypted.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(TlsSettings {
            tls,
            requirement: TlsRequirement::Required,
            verification: Verification::IssuerAndHost,
        });
        self
    }

    /// Turns TLS off even if the server offers it, like `sslmode=disable`.
    ///
    /// Depending on the server's authentication method, the password may then cross the network in
    /// clear text.
    pub fn disable_tls(self) -> Self {
        Self {
            #[cfg(feature = "tls")]
            tls: None,
            ..self
        }
    }

    /// Sets the application name shown in `pg_stat_activity`. Defaults to `leasehold`.
    pub fn application_name(mut self, name: impl Into<String>) -> Self {
        self.application_name = name.into();
        self
    }

    /// Sets the resolver used to look up host names. Defaults to the system resolver.
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = resolver;
        self
    }

    /// Tells the backend that each commit is confirmed by every standby that could become the
    /// primary (see PostgreSQL's `synchronous_standby_names` setting).
    ///
    /// If you set this to `true`, the backend rejects servers that have no synchronous standbys.
    /// The backend also reports that fencing tokens are durable, unless `fsync` or
    /// `full_page_writes` is off. Grants are still [delayed](Self::accept_data_loss) after a
    /// promotion.
    pub fn synchronous_replicas(mut self, promised: bool) -> Self {
        self.synchronous_replicas = promised;
        self
    }

    /// Sets whether to grant locks straight after a standby is promoted. Defaults to `false`.
    ///
    /// The standby may have missed the latest grants, so by default nothing is granted for one TTL.
    /// Enabling this option is safe if only a standby that has confirmed every commit can be
    /// promoted. Otherwise, a failover can give a lock two holders. Fencing tokens keep increasing
    /// either way.
    pub fn accept_data_loss(mut self, accept: bool) -> Self {
        self.accept_data_loss = accept;
        self
    }

    /// Sets whether to create the `leasehold` schema if it is missing. Defaults to `true`.
    ///
    /// Turn this off if you manage the database with migrations. You can get the SQL for the
    /// migration by running `leasehold schema`.
    pub fn create_schema(mut self, create: bool) -> Self {
        self.create_schema = create;
        self
    }

    pub(crate) fn has_synchronous_replicas(&self) -> bool {
        self.synchronous_replicas
    }

    pub(crate) fn accepts_data_loss(&self) -> bool {
        self.accept_data_loss
    }

    pub(crate) fn creates_schema(&self) -> bool {
        self.create_schema
    }
}
