//! The backend's configuration.

use std::fmt;

use leasehold_core::backend::{BackendError, BackendErrorKind, Secret};
use tokio_postgres::Config;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};

const DEFAULT_PORT: u16 = 5432;

/// Hosts, credentials and durability options for PostgreSQL.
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
#[derive(Clone, PartialEq, Eq)]
#[must_use]
pub struct PostgresConfig {
    hosts: Vec<String>,
    user: Option<(String, Secret)>,
    database: Option<String>,
    synchronous_replicas: bool,
}

impl PostgresConfig {
    /// Configures the hosts of a cluster, each as `host`, `host:port`, `[v6]` or `[v6]:port`. The
    /// backend connects to the host that accepts writes.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let hosts = hosts.into_iter().map(Into::into).collect();
        Self { hosts, user: None, database: None, synchronous_replicas: false }
    }

    /// Sets the user and password. Defaults to the operating system's user, without a password.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Sets the database. Defaults to the user's name.
    pub fn database(mut self, name: impl Into<String>) -> Self {
        self.database = Some(name.into());
        self
    }

    /// Declares that every promotable standby confirms each commit (`synchronous_standby_names`).
    ///
    /// If `true`, tokens are reported as durable, and a server without synchronous standbys is
    /// rejected.
    pub fn synchronous_replicas(mut self, promised: bool) -> Self {
        self.synchronous_replicas = promised;
        self
    }

    pub(crate) fn has_synchronous_replicas(&self) -> bool {
        self.synchronous_replicas
    }

    /// Returns the description of the service for error messages.
    pub(crate) fn endpoint(&self) -> String {
        self.hosts.join(",")
    }

    /// Returns the password, which is empty if none is set.
    pub(crate) fn password(&self) -> Secret {
        self.user.as_ref().map(|(_, password)| password.clone()).unwrap_or_default()
    }

    /// Validates the configuration and converts it for `tokio-postgres`, without the password.
    pub(crate) fn client_config(&self) -> Result<Config, BackendError> {
        let mut config = Config::new();
        if self.hosts.is_empty() {
            return Err(invalid("there is no host of PostgreSQL to connect to".to_owned()));
        }
        for host in &self.hosts {
            let (name, port) = host_and_port(host)
                .ok_or_else(|| invalid(format!("{host:?} is not a valid PostgreSQL host or host:port")))?;
            config.host(name).port(port);
        }
        if let Some((name, _)) = &self.user {
            config.user(name);
        }
        if let Some(database) = &self.database {
            config.dbname(database);
        }
        config
            .application_name("leasehold")
            .ssl_mode(SslMode::Disable)
            .target_session_attrs(TargetSessionAttrs::ReadWrite);
        Ok(config)
    }
}

fn invalid(message: String) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}

fn host_and_port(host: &str) -> Option<(&str, u16)> {
    let (name, port) = match host.strip_prefix('[') {
        Some(rest) => {
            let (name, port) = rest.split_once(']')?;
            (name, if port.is_empty() { None } else { Some(port.strip_prefix(':')?) })
        }
        None => match host.split_once(':') {
            Some((name, port)) => (name, Some(port)),
            None => (host, None),
        },
    };
    // The client would treat a path as a Unix socket.
    if name.is_empty() || name.contains(['/', '@', ' ']) {
        return None;
    }
    Some((name, port.map_or(Some(DEFAULT_PORT), |port| port.parse().ok().filter(|port| *port > 0))?))
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("hosts", &self.hosts)
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .field("database", &self.database)
            .field("synchronous_replicas", &self.synchronous_replicas)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read() {
        for (host, read) in [
            ("db", Some(("db", 5432))),
            ("db:1", Some(("db", 1))),
            ("[::1]:7", Some(("::1", 7))),
            ("[::1]", Some(("::1", 5432))),
            ("", None),
            (":1", None),
            ("db:", None),
            ("db:0", None),
            ("db:x", None),
            ("[::1", None),
            ("[::1]7", None),
            ("/run/postgresql", None),
            ("me:secret@db", None),
        ] {
            assert_eq!(host_and_port(host), read, "{host}");
        }
    }

    #[test]
    fn no_secret_is_shown() {
        let config = PostgresConfig::new(["db"]).user("me", "hush").database("app");
        assert!(format!("{config:?}").contains("me") && !format!("{config:?}").contains("hush"));
        assert!(!format!("{:?}", config.client_config().unwrap()).contains("hush"));
    }

    #[test]
    fn missing_or_invalid_hosts_are_rejected() {
        for hosts in [vec![], vec!["db", "no host"]] {
            let refused = PostgresConfig::new(hosts).client_config().unwrap_err();
            assert_eq!(refused.kind(), BackendErrorKind::InvalidConfig);
        }
    }
}
