//! Connection settings.

use std::fmt;
use std::time::Duration;

use etcd_client::ConnectOptions;
use leasehold_core::{BackendError, BackendErrorKind, Secret};
#[cfg(feature = "tls")]
use leasehold_tls::Tls;

use crate::connection::endpoint::User;

/// The interval of the HTTP/2 pings that detect a dead connection. etcd disconnects clients that
/// ping more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// See [`EtcdConfig::copies_up_to`].
pub(crate) const DEFAULT_REPLICA_LIMIT: usize = 4;

/// The endpoints, credentials and options of an etcd backend.
///
/// ```
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_etcd as etcd; }
/// use leasehold::etcd::{EtcdBackend, EtcdConfig};
///
/// let config = EtcdConfig::new(["10.0.0.1:2379", "10.0.0.2:2379"]).user("app", "secret");
/// assert!(!format!("{config:?}").contains("secret"));
/// let backend = EtcdBackend::new(config)?;
/// # Ok::<(), leasehold_core::BackendError>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
#[must_use]
pub struct EtcdConfig {
    endpoints: Vec<String>,
    user: Option<(String, Secret)>,
    replica_limit: usize,
    /// `true` if a member without a leader must reject all requests.
    needs_leader: bool,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
}

impl EtcdConfig {
    /// Creates a configuration from the endpoints of the cluster's members.
    ///
    /// An endpoint is `host:port`, `http://host:port` or, for TLS, `https://host:port`. List
    /// several: a session uses one endpoint at a time, and fails over when the endpoint stops
    /// replying, rejects requests or is unreachable.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            user: None,
            replica_limit: DEFAULT_REPLICA_LIMIT,
            needs_leader: true,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// Sets the user name and password for etcd's authentication.
    ///
    /// The user needs read and write access to all keys under `<namespace>/`. The configuration
    /// also works while authentication is disabled.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Sets the queue length up to which a session keeps a replica (a local copy) of the queue of a
    /// mutex or election. The limit is multiplied by the number of the session's own entries in the
    /// queue. The default is 4.
    ///
    /// In a longer queue, a waiter is notified directly when it reaches the head. For each handoff,
    /// a replica costs etcd two events per session, and a notification costs one extra operation.
    ///
    /// Without a replica, a waiter takes up to half a second longer to detect that an entry was
    /// deleted without a release. This happens when its predecessor crashes, or when its own entry
    /// is deleted manually.
    pub fn copies_up_to(mut self, entries: usize) -> Self {
        self.replica_limit = entries;
        self
    }

    pub(crate) fn replica_limit(&self) -> usize {
        self.replica_limit
    }

    /// Enables TLS for all connections.
    ///
    /// If the member requires a client certificate, the certificate's common name is the user name,
    /// unless [`user`](Self::user) is set.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Returns the TLS settings if TLS is enabled.
    #[cfg(feature = "tls")]
    pub(crate) fn tls_config(&self) -> Option<Tls> {
        let by_scheme = || self.endpoints.iter().any(|endpoint| endpoint.starts_with(SECURE));
        self.tls.clone().or_else(|| by_scheme().then(Tls::new))
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Allows a member without a leader to reply.
    pub(crate) fn without_leader(self) -> Self {
        Self { needs_leader: false, ..self }
    }

    /// Returns one configuration per endpoint.
    pub(crate) fn per_endpoint(&self) -> impl Iterator<Item = Self> {
        self.endpoints.iter().map(|endpoint| Self { endpoints: vec![endpoint.clone()], ..self.clone() })
    }

    /// Checks the settings without connecting. Errors never quote an endpoint that may contain a
    /// secret.
    pub(crate) fn validate(&self) -> Result<(), BackendError> {
        let invalid = |why: String| Err(BackendError::new(BackendErrorKind::InvalidConfig, why));
        if self.endpoints.is_empty() {
            return invalid("no endpoint of etcd is given".into());
        }
        for endpoint in &self.endpoints {
            if endpoint.contains('@') {
                return invalid("an etcd endpoint contains a user name; set the user separately".into());
            }
            if let Err(why) = check_endpoint(endpoint) {
                return invalid(format!("invalid etcd endpoint {endpoint:?}: {why}"));
            }
        }
        #[cfg(feature = "tls")]
        if let Some(plain) = self.endpoints.iter().find(|endpoint| endpoint.starts_with(PLAIN))
            && self.tls_config().is_some()
        {
            return invalid(format!("TLS is enabled, but the endpoint {plain:?} does not use TLS"));
        }
        if self.user.as_ref().is_some_and(|(name, _)| name.is_empty()) {
            return invalid("the name of etcd's user is empty".into());
        }
        Ok(())
    }

    pub(crate) fn connect_options(
        &self,
        connect_timeout: Duration,
        request_timeout: Duration,
    ) -> ConnectOptions {
        ConnectOptions::new()
            .with_require_leader(self.needs_leader)
            .with_keep_alive(PING_INTERVAL, PING_TIMEOUT)
            .with_keep_alive_while_idle(false)
            // Leave time to try another endpoint.
            .with_connect_timeout(connect_timeout.min(request_timeout) / 2)
    }

    /// Returns the user that [`ServerConnection`](crate::connection::endpoint::ServerConnection)
    /// authenticates.
    pub(crate) fn request_user(&self) -> User {
        match &self.user {
            Some((name, password)) => User::Named(name.clone(), password.clone()),
            None => User::None,
        }
    }
}

impl fmt::Debug for EtcdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("EtcdConfig");
        shown.field("endpoints", &self.endpoints).field("user", &self.user.as_ref().map(|(name, _)| name));
        #[cfg(feature = "tls")]
        shown.field("tls", &self.tls);
        shown.finish()
    }
}

const PLAIN: &str = "http://";
const SECURE: &str = "https://";

fn authority(endpoint: &str) -> &str {
    endpoint.strip_prefix(PLAIN).or_else(|| endpoint.strip_prefix(SECURE)).unwrap_or(endpoint)
}

/// Splits an endpoint into the host, without brackets, and the port.
#[cfg(feature = "tls")]
pub(crate) fn host_and_port(endpoint: &str) -> Option<(&str, u16)> {
    let (host, port) = authority(endpoint).rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    Some((host, port.parse().ok()?))
}

fn check_endpoint(endpoint: &str) -> Result<(), &'static str> {
    if cfg!(not(feature = "tls")) && endpoint.starts_with(SECURE) {
        return Err("this build has no TLS: enable the feature etcd-tls");
    }
    let authority = authority(endpoint);
    let Some((host, port)) = authority.rsplit_once(':') else { return Err("the port is missing") };
    if !port.bytes().all(|b| b.is_ascii_digit()) || !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return Err("the port is not a number from 1 to 65535");
    }
    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let sound = match in_brackets {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
            !host.is_empty() && host.bytes().all(allowed)
        }
    };
    if sound { Ok(()) } else { Err("the host is neither a name nor an address; put IPv6 in brackets") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_checked_without_a_connection() {
        for good in
            ["localhost:2379", "http://10.0.0.1:2379", "[::1]:2379", "etcd-0.etcd.svc:1", "my_etcd:65535"]
        {
            assert!(EtcdConfig::new([good]).validate().is_ok(), "{good}");
        }
        let bad = [
            "",
            "localhost",
            "localhost:",
            "localhost:0",
            "localhost:65536",
            "localhost:+1",
            ":2379",
            "::1:2379",
            "a b:1",
            "http://a:1/x",
            "ftp://a:1",
            "a:1,b:2",
            "https://a",
        ];
        for bad in bad {
            let error = EtcdConfig::new([bad]).validate().unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{bad}");
        }
        assert!(EtcdConfig::new([""; 0]).validate().is_err());
        assert!(EtcdConfig::new(["a:1"]).user("", "x").validate().is_err());
    }

    #[test]
    fn tls_applies_to_all_endpoints_or_none() {
        let valid = |endpoints: &[&str]| EtcdConfig::new(endpoints.iter().copied()).validate().is_ok();
        assert_eq!(valid(&["https://a:1", "b:1"]), cfg!(feature = "tls"));
        #[cfg(feature = "tls")]
        {
            assert!(!valid(&["https://a:1", "http://b:1"]));
            let plain = EtcdConfig::new(["http://a:1"]);
            assert!(plain.tls_config().is_none() && plain.tls(Tls::new()).validate().is_err());
            assert!(EtcdConfig::new(["https://a:1"]).tls_config().is_some());
            assert_eq!(host_and_port("https://[::1]:7"), Some(("::1", 7)));
            assert_eq!(host_and_port("a:1"), Some(("a", 1)));
        }
    }

    #[test]
    fn no_secret_is_shown() {
        let config = EtcdConfig::new(["a:1"]).user("app", "hunter2");
        assert!(!format!("{config:?}").contains("hunter2"));
        let error = EtcdConfig::new(["app:hunter2@a:1"]).validate().unwrap_err();
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}
