//! Connection settings.

use std::fmt;

use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoints, Host, Resolver, Secret};
#[cfg(feature = "tls")]
use leasehold_tls::Tls;

/// A session keeps a replica of a mutex or election queue that has at most this many entries for
/// each of its own. For each handoff, a replica costs etcd two events per session, whereas a
/// notification costs one extra operation.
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
/// # Ok::<(), leasehold_core::backend::BackendError>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
#[must_use]
pub struct EtcdConfig {
    endpoints: Vec<String>,
    user: Option<(String, Secret)>,
    replica_limit: usize,
    resolver: Resolver,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
}

impl EtcdConfig {
    /// Creates a configuration from the endpoints of the cluster's members.
    ///
    /// Each endpoint has the form `host:port`, `http://host:port` or, for TLS, `https://host:port`.
    /// To allow failover, list several endpoints or use a host name that resolves to several
    /// addresses. A session talks to one member at a time and switches to another if that member
    /// stops replying, rejects requests or becomes unreachable. Host names are resolved again on
    /// every failover.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            user: None,
            replica_limit: DEFAULT_REPLICA_LIMIT,
            resolver: Resolver::system(),
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// Sets the resolver used to look up host names.
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = resolver;
        self
    }

    /// Sets the user name and password to authenticate with.
    ///
    /// The user needs read and write access to all keys under `<namespace>/`. You can set
    /// credentials even while authentication is disabled in etcd. All of a backend's sessions share
    /// one auth token.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<Secret>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Overrides the threshold for treating a queue as long. When a queue is long, a session waits
    /// to be notified instead of keeping a local copy of the queue. Tests use this to force either
    /// behaviour.
    #[doc(hidden)]
    pub fn with_replica_limit(mut self, entries: usize) -> Self {
        self.replica_limit = entries;
        self
    }

    pub(crate) fn replica_limit(&self) -> usize {
        self.replica_limit
    }

    /// Enables TLS for all connections.
    ///
    /// If etcd requires a client certificate, it uses the certificate's common name as the user
    /// name unless you also set [`user`](Self::user).
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Returns the TLS settings if TLS is enabled.
    #[cfg(feature = "tls")]
    pub(crate) fn tls_config(&self) -> Option<Tls> {
        match &self.tls {
            Some(tls) => Some(tls.clone()),
            None if self.has_secure_endpoint() => Some(Tls::new()),
            None => None,
        }
    }

    fn has_secure_endpoint(&self) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.starts_with(HTTPS_PREFIX))
    }

    pub(crate) fn credentials(&self) -> Option<(&str, &Secret)> {
        self.user.as_ref().map(|(name, password)| (&**name, password))
    }

    /// Checks the settings without connecting, and returns the endpoints.
    pub(crate) fn validate(&self) -> Result<Endpoints, BackendError> {
        let invalid = |message: String| Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        if self.endpoints.is_empty() {
            return invalid("no etcd endpoint was specified".into());
        }

        let hosts = self.endpoints.iter().map(|endpoint| Host::parse("etcd", authority(endpoint)));
        let hosts = hosts.collect::<Result<Vec<_>, _>>()?;

        if cfg!(not(feature = "tls")) && self.has_secure_endpoint() {
            return invalid(
                "an endpoint needs TLS, which this build lacks; enable the etcd-tls feature".into(),
            );
        }
        #[cfg(feature = "tls")]
        if let Some(plain) = self.endpoints.iter().find(|endpoint| endpoint.starts_with(HTTP_PREFIX))
            && self.tls_config().is_some()
        {
            return invalid(format!("TLS is enabled, but the endpoint {plain:?} does not use TLS"));
        }

        if self.user.as_ref().is_some_and(|(name, _)| name.is_empty()) {
            return invalid("the etcd user name is empty".into());
        }

        Ok(Endpoints::new(hosts, self.resolver.clone()))
    }
}

impl fmt::Debug for EtcdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("EtcdConfig");
        debug.field("endpoints", &self.endpoints).field("user", &self.user.as_ref().map(|(name, _)| name));
        #[cfg(feature = "tls")]
        debug.field("tls", &self.tls);
        debug.finish()
    }
}

const HTTP_PREFIX: &str = "http://";
const HTTPS_PREFIX: &str = "https://";

fn authority(endpoint: &str) -> &str {
    endpoint.strip_prefix(HTTP_PREFIX).or_else(|| endpoint.strip_prefix(HTTPS_PREFIX)).unwrap_or(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_validated_without_connecting() {
        for good in ["localhost:2379", "http://10.0.0.1:2379", "[::1]:2379"] {
            assert!(EtcdConfig::new([good]).validate().is_ok(), "{good}");
        }

        let bad = ["localhost", "http://a:1/x", "ftp://a:1", "https://a"];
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
        }
    }

    #[test]
    fn debug_output_and_errors_omit_passwords() {
        let config = EtcdConfig::new(["a:1"]).user("app", "hunter2");
        assert!(!format!("{config:?}").contains("hunter2"));
        let error = EtcdConfig::new(["app:hunter2@a:1"]).validate().unwrap_err();
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}
