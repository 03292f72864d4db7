//! Connection settings.

use std::fmt::{self, Display};
use std::time::Duration;

use leasehold_core::{BackendError, BackendErrorKind, Secret};
#[cfg(feature = "tls")]
use leasehold_tls::Tls;

/// The upper bound of the default tick. ZooKeeper's sample configuration uses 2 s, and its
/// documentation 3 s.
const MAX_ASSUMED_TICK: Duration = Duration::from_secs(3);

/// The servers, credentials and options of a ZooKeeper backend.
///
/// ```
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_zookeeper as zookeeper; }
/// # use std::time::Duration;
/// use leasehold::zookeeper::ZooKeeperConfig;
/// let config = ZooKeeperConfig::new(["zk1:2181", "zk2:2181", "zk3:2181"])
///     .chroot("/apps")
///     .digest("locks", "secret")
///     .tick(Duration::from_secs(2));
/// assert!(!format!("{config:?}").contains("secret"));
/// ```
#[derive(Clone)]
pub struct ZooKeeperConfig {
    pub(crate) hosts: Vec<String>,
    pub(crate) chroot: Option<String>,
    pub(crate) login: Option<Login>,
    pub(crate) sharing: Sharing,
    pub(crate) tick: Option<Duration>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<Tls>,
}

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) method: AuthMethod,
    pub(crate) user: String,
    pub(crate) password: Secret,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    Digest,
    #[cfg(feature = "sasl")]
    Sasl,
}

/// The users with access to new nodes, besides the creator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// A list of users, each as scheme and ID.
    With(Vec<(String, String)>),
    WithEverybody,
}

impl ZooKeeperConfig {
    /// Creates a configuration from the ensemble's servers, each as `host:port`. The default port
    /// is 2181.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            hosts: hosts.into_iter().map(Into::into).collect(),
            chroot: None,
            login: None,
            sharing: Sharing::With(Vec::new()),
            tick: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// Stores all nodes below `path`, which must already exist.
    #[must_use]
    pub fn chroot(mut self, path: impl Into<String>) -> Self {
        self.chroot = Some(path.into());
        self
    }

    /// Authenticates with the digest scheme, and restricts new nodes to this user.
    ///
    /// The servers have no user list for this scheme. A different password counts as a different
    /// user, without access to these nodes. Without TLS, the password is sent in plain text.
    #[must_use]
    pub fn digest(self, user: impl Into<String>, password: impl Into<Secret>) -> Self {
        let (method, user, password) = (AuthMethod::Digest, user.into(), password.into());
        Self { login: Some(Login { method, user, password }), ..self }
    }

    /// Authenticates with SASL DIGEST-MD5, and restricts new nodes to this user.
    ///
    /// The servers' JAAS file defines the users. The password is never sent.
    #[cfg(feature = "sasl")]
    #[must_use]
    pub fn sasl(self, user: impl Into<String>, password: impl Into<Secret>) -> Self {
        let (method, user, password) = (AuthMethod::Sasl, user.into(), password.into());
        Self { login: Some(Login { method, user, password }), ..self }
    }

    /// Enables TLS for all connections.
    ///
    /// If the server requires a client certificate, the certificate's subject becomes an `x509`
    /// user, and new nodes are restricted to this user. Programs with different certificates must
    /// then [share](Self::share_with) their nodes.
    ///
    /// Server certificates are verified against the host names. [`Tls::server_name`] is rejected.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Gives another user full access to new nodes.
    ///
    /// Examples of `scheme` and `id` are `x509` and `CN=worker-2`, or `sasl` and `locks`. Has no
    /// effect on an unauthenticated session.
    #[must_use]
    pub fn share_with(mut self, scheme: impl Into<String>, id: impl Into<String>) -> Self {
        if let Sharing::With(others) = &mut self.sharing {
            others.push((scheme.into(), id.into()));
        }
        self
    }

    /// Gives all clients full access to new nodes, even if the session is authenticated.
    #[must_use]
    pub fn share_with_everybody(mut self) -> Self {
        self.sharing = Sharing::WithEverybody;
        self
    }

    /// Sets the assumed `tickTime` of the servers. A value below the real `tickTime` is **unsafe**.
    ///
    /// The deadline counts from about a tick before the last confirmed renewal. So a shorter tick
    /// leaves more of the TTL to survive an outage.
    ///
    /// The default is 3 s or half the granted TTL, whichever is shorter. This is safe with the
    /// default `minSessionTimeout` and `tickTime`, because a server grants a TTL of at least two
    /// ticks. Opening a session fails if the tick is too long for the granted TTL.
    #[must_use]
    pub fn tick(mut self, tick: Duration) -> Self {
        self.tick = Some(tick);
        self
    }

    /// Returns the servers for display.
    pub(crate) fn endpoint(&self) -> String {
        self.join_hosts("", &self.hosts)
    }

    /// Returns the connect string of the client crate.
    ///
    /// The client tries each listed server, then pauses for about as long as the outage has lasted.
    /// A try can fail because a concurrent [renewal](crate::session::renewal) takes over the
    /// session. So a single server is listed three times.
    pub(crate) fn connect_string(&self) -> String {
        #[cfg(feature = "tls")]
        let prefix = if self.tls.is_some() { "tcp+tls://" } else { "" };
        #[cfg(not(feature = "tls"))]
        let prefix = "";
        match &self.hosts[..] {
            [host] => self.join_hosts(prefix, &[host, host, host]),
            hosts => self.join_hosts(prefix, hosts),
        }
    }

    fn join_hosts(&self, prefix: &str, hosts: &[impl Display]) -> String {
        let hosts: Vec<_> = hosts.iter().map(|host| format!("{prefix}{host}")).collect();
        format!("{}{}", hosts.join(","), self.chroot.as_deref().unwrap_or_default())
    }

    pub(crate) fn validate(&self) -> Result<(), BackendError> {
        let bad = |why: String| Err(BackendError::new(BackendErrorKind::InvalidConfig, why));
        if self.hosts.is_empty() {
            return bad("a ZooKeeper ensemble needs at least one host".into());
        }
        if let Some(host) = self.hosts.iter().find(|host| !is_host(host)) {
            return bad(format!("{host:?} is not a ZooKeeper server: expected host:port"));
        }
        if let Some(chroot) = &self.chroot {
            let sound = chroot.strip_prefix('/').is_some_and(|path| {
                path.split('/').all(|s| !["", ".", ".."].contains(&s)) && !path.contains(['\0', ','])
            });
            if !sound {
                return bad(format!("{chroot:?} is not a chroot: expected an absolute path like /apps"));
            }
        }
        if let Some(login) = &self.login {
            login.validate()?;
        }
        if let Sharing::With(others) = &self.sharing
            && let Some((scheme, id)) = others.iter().find(|(scheme, id)| scheme.is_empty() || id.is_empty())
        {
            return bad(format!("invalid ZooKeeper user: scheme {scheme:?} and id {id:?} must not be empty"));
        }
        if self.tick.is_some_and(|tick| tick.is_zero()) {
            return bad("the tick is zero".into());
        }
        Ok(())
    }
}

impl Login {
    fn validate(&self) -> Result<(), BackendError> {
        let unsound = match self.method {
            AuthMethod::Digest => self.user.contains(':'),
            // The client puts the name between quotation marks.
            #[cfg(feature = "sasl")]
            AuthMethod::Sasl => self.user.contains(['"', '\\', ',']) || self.user.contains(char::is_control),
        };
        if self.user.is_empty() || unsound {
            return Err(invalid("the ZooKeeper user name is empty or contains an invalid character".into()));
        }
        Ok(())
    }
}

pub(crate) fn invalid(why: String) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, why)
}

/// Splits a validated host into the address, without brackets, and the port.
pub(crate) fn host_and_port(host: &str) -> (&str, u16) {
    let (name, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => (address, port),
        None => host.split_at(host.find(':').unwrap_or(host.len())),
    };
    (name, port.strip_prefix(':').and_then(|port| port.parse().ok()).unwrap_or(DEFAULT_PORT))
}

const DEFAULT_PORT: u16 = 2181;

fn is_host(text: &str) -> bool {
    // An IPv6 address is in brackets, so a colon outside them starts the port.
    let (host, port) = match text.strip_prefix('[').map(|rest| rest.split_once(']')) {
        Some(Some((address, port))) => (address, port),
        Some(None) => return false,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port_is_sound = port.is_empty()
        || port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok_and(|port| port != 0));
    let foreign = |c: char| matches!(c, '/' | ',' | '@' | '[' | ']') || c.is_whitespace() || c.is_control();
    !host.is_empty() && !host.contains(foreign) && port_is_sound
}

pub(crate) fn effective_tick(configured: Option<Duration>, ttl: Duration) -> Duration {
    configured.unwrap_or_else(|| MAX_ASSUMED_TICK.min(ttl / 2))
}

impl fmt::Debug for ZooKeeperConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeperConfig")
            .field("hosts", &self.hosts)
            .field("chroot", &self.chroot)
            .field("login", &self.login.as_ref().map(|login| (login.method, &login.user)))
            .field("sharing", &self.sharing)
            .field("tick", &self.tick)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_and_invalid_configurations() {
        let check = |config: ZooKeeperConfig| config.validate().map_err(|e| e.kind());
        for host in ["a", "a:2181", "127.0.0.1:1", "[::1]:2181", "[::1]"] {
            assert_eq!(check(ZooKeeperConfig::new([host])), Ok(()), "{host}");
        }
        for host in
            ["", ":2181", "a:", "a:0", "a:65536", "a:x", "a:1:2", "::1", "[::1", "a/b", "a,b", "u@a", "a b"]
        {
            assert_eq!(check(ZooKeeperConfig::new([host])), Err(BackendErrorKind::InvalidConfig), "{host}");
        }
        assert!(ZooKeeperConfig::new(Vec::<String>::new()).validate().is_err());
        for chroot in ["/a", "/a/b"] {
            assert_eq!(check(ZooKeeperConfig::new(["a"]).chroot(chroot)), Ok(()), "{chroot}");
        }
        for chroot in ["", "a", "/", "/a/", "//a", "/a/../b", "/."] {
            assert!(ZooKeeperConfig::new(["a"]).chroot(chroot).validate().is_err(), "{chroot}");
        }
        assert!(ZooKeeperConfig::new(["a"]).digest("a:b", "c").validate().is_err());
        assert!(ZooKeeperConfig::new(["a"]).tick(Duration::ZERO).validate().is_err());
        assert_eq!(
            ["a", "a:1", "[::1]", "[::1]:2"].map(host_and_port),
            [("a", 2181), ("a", 1), ("::1", 2181), ("::1", 2)]
        );
        let config = ZooKeeperConfig::new(["a:1", "b"]).chroot("/c").digest("u", "hidden");
        assert_eq!(config.connect_string(), "a:1,b/c");
        assert_eq!(ZooKeeperConfig::new(["a"]).connect_string(), "a,a,a");
        #[cfg(feature = "tls")]
        {
            let secure = config.clone().tls(Tls::new());
            assert_eq!(secure.connect_string(), "tcp+tls://a:1,tcp+tls://b/c");
            assert_eq!(secure.endpoint(), "a:1,b/c");
        }
        #[cfg(feature = "sasl")]
        for bad in ["", "a\"b", "a,b", "a\\"] {
            assert!(ZooKeeperConfig::new(["a"]).sasl(bad, "c").validate().is_err(), "{bad}");
        }
        assert!(ZooKeeperConfig::new(["a"]).share_with("x509", "").validate().is_err());
        assert!(format!("{config:?}").contains("\"u\"") && !format!("{config:?}").contains("hidden"));
    }

    #[test]
    fn the_assumed_tick_is_never_more_than_half_the_ttl() {
        let seconds = Duration::from_secs;
        assert_eq!(effective_tick(None, seconds(10)), seconds(3));
        assert_eq!(effective_tick(None, seconds(4)), seconds(2));
        assert_eq!(effective_tick(Some(seconds(9)), seconds(4)), seconds(9));
    }
}
