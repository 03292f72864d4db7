//! The servers and credentials that a new session gives to its client.
//!
//! The client reconnects automatically and treats each entry in its connect string as one server.
//!
//! 1. If several servers share a name, we list their addresses instead, so that the client can move
//!    away from a frozen server. They stay fixed for the life of the session.
//! 2. Any other name is passed as it is, so that the client can follow a server to a new address.
//!    However, the client resolves the name for every connection and gives up after its silence
//!    timeout. We therefore list the address as well, and short-lived connections use only the
//!    latest known addresses.
//! 3. With TLS, names are never replaced, because the client verifies the certificate against the
//!    entry.
//! 4. The client tries the entries in random order, so an unresponsive server or a slow lookup can
//!    use up the connect timeout. To avoid this, a new session races additional clients, starting
//!    them in quick succession if another entry is known to be better, and slowly otherwise. The
//!    losers are dropped, and their sessions, which own no nodes, are closed or expire.
//! 5. A name with one IPv4 and one IPv6 address follows rule 2, but surveys still probe each
//!    address, since nothing proves that they lead to the same server. The client tries a name's
//!    addresses in order and never gets past one that drops packets. If the IPv6 address comes
//!    first, we therefore list the name *instead of* that address. Listing both would double the
//!    time that the client wastes on a network with broken IPv6.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use leasehold_core::backend::{
    ATTEMPT_DELAY, BackendError, BackendErrorKind, Endpoint, Endpoints, Finding, Host, Namespace, Resolver,
    Severity,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zookeeper_client::{Client, Connector, Error};

use super::spawner::connect_on_tokio;
use crate::client::probe;
#[cfg(feature = "tls")]
use crate::client::tls::{SessionCertificates, TlsSettings};
use crate::config::{AuthMethod, Login, ZooKeeperConfig};
use crate::error::login_error;

/// The bounds of the silence timeout, after which the client tries another server. We use a fifth
/// of the TTL, because with the client's default of two fifths, a frozen server would use up most
/// of a long TTL. This applies even to a single address, which may lead to several servers. The
/// upper bound allows for a DNS lookup that takes 5 s.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_SILENCE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long to wait before racing another client when we don't know why the first is slow. It may
/// have lost a DNS query or hit a dead server behind a load balancer.
const RACE_DELAY: Duration = Duration::from_millis(1_500);

/// The maximum number of clients to race. If one of three servers is unresponsive, the chance that
/// they all try it first is less than one in a million.
const MAX_CLIENTS: usize = 16;

/// How many times to repeat the server in the connect string if there is only one.
const SINGLE_SERVER_REPEATS: usize = 3;

/// The prefix for entries that use TLS.
pub(crate) const TLS_PREFIX: &str = "tcp+tls://";

/// A validated configuration.
#[derive(Clone)]
pub(crate) struct Ensemble {
    pub(crate) config: ZooKeeperConfig,
    pub(crate) endpoints: Endpoints,
    #[cfg(feature = "tls")]
    pub(crate) tls_settings: Option<TlsSettings>,
}

/// How a session refers to a server.
#[derive(Clone)]
pub(crate) enum Server {
    /// A fixed address.
    Address(SocketAddr),
    /// A name whose address may change.
    Name(Host),
    /// One of the two addresses of a dual-stack name. The address may change.
    DualStack(Host, Family),
    /// A name that the client must look up and verify.
    TlsName(Host),
}

/// An address family.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    fn of(address: SocketAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }
}

/// The settings that all clients of a session share.
#[derive(Clone)]
pub(crate) struct ClientSettings {
    /// The connector without timeouts.
    connector: Connector,
    endpoints: Endpoints,
    pub(crate) servers: Vec<Server>,
    root: String,
    /// `true` if there is a single host, with at most one address of each family.
    pub(crate) is_single_server: bool,
    pub(crate) uses_sasl: bool,
    #[cfg(feature = "tls")]
    certificates: Option<SessionCertificates>,
}

impl Ensemble {
    /// # Errors
    /// Returns `InvalidConfig` if the configuration is invalid.
    pub(crate) fn new(config: ZooKeeperConfig) -> Result<Self, BackendError> {
        let hosts = config.validate()?;
        #[cfg(feature = "tls")]
        let tls_settings = match &config.tls {
            Some(tls) => Some(TlsSettings::new(tls, &hosts)?),
            None => None,
        };

        Ok(Self {
            #[cfg(feature = "tls")]
            tls_settings,
            endpoints: Endpoints::new(hosts, config.resolver.clone()),
            config,
        })
    }

    /// Resolves the names and reads the certificates. `password` is used if a user is configured.
    pub(crate) async fn client_settings(&self, password: String) -> Result<ClientSettings, BackendError> {
        let resolved = self.endpoints.resolve().await?;
        let servers = self.servers(&resolved);
        let is_single_server = self.is_single_server(&resolved);

        let connector = match &self.config.login {
            None => Client::connector(),
            Some(Login { method: AuthMethod::Digest, user, .. }) => {
                Client::connector().with_auth("digest", format!("{user}:{password}").as_bytes())
            }
            #[cfg(feature = "sasl")]
            Some(Login { method: AuthMethod::Sasl, user, .. }) => Client::connector()
                .with_sasl(zookeeper_client::SaslOptions::digest_md5(user.clone(), password)),
        };

        Ok(ClientSettings {
            // If every server fails, the core retries unless the error is permanent.
            connector: connector.with_fail_eagerly(),
            endpoints: self.endpoints.clone(),
            servers,
            root: self.config.root.clone().unwrap_or_default(),
            is_single_server,
            uses_sasl: self.config.login.as_ref().is_some_and(|login| login.method != AuthMethod::Digest),
            #[cfg(feature = "tls")]
            certificates: match &self.tls_settings {
                Some(tls_settings) => Some(tls_settings.for_session().await?),
                None => None,
            },
        })
    }

    /// Opens a session, requesting `ttl` as its timeout.
    pub(crate) async fn connect(&self, settings: &ClientSettings, ttl: Duration) -> Result<Client, Error> {
        let connect_string = settings.main_connect_string();
        let connect = || connect_on_tokio(settings.connector(ttl), &connect_string);
        let mut clients = FuturesUnordered::from_iter([connect()]);
        let mut last_start = Instant::now();

        let probe = async |endpoint| {
            sleep(ATTEMPT_DELAY).await;
            probe::is_responsive(self, endpoint).await
        };
        let mut pending_probes: FuturesUnordered<_> =
            self.endpoints.known().into_iter().map(&probe).collect();
        let mut is_any_responsive = false;

        let is_slow = |host| self.endpoints.lookup_time(host) >= ATTEMPT_DELAY;
        let is_dns_slow = !self.has_tls() && self.endpoints.hosts().iter().any(is_slow);

        loop {
            let has_better_entry = is_any_responsive && (is_dns_slow || !pending_probes.is_empty());
            let delay = if has_better_entry { ATTEMPT_DELAY } else { RACE_DELAY };

            tokio::select! {
                biased;
                Some(connected) = clients.next() => match connected {
                    // One of our earlier clients may have taken the server's last available
                    // connection.
                    Err(Error::NoHosts) if !clients.is_empty() => {}
                    connected => return connected,
                },
                Some(is_responsive) = pending_probes.next() => {
                    is_any_responsive |= is_responsive;
                    // Give the client as much time as the probes, since it may be about to finish
                    // too.
                    last_start = Instant::now();
                }
                () = sleep_until(last_start + delay), if clients.len() < MAX_CLIENTS => {
                    clients.push(connect());
                    last_start = Instant::now();
                }
            }
        }
    }

    /// Returns the servers of a new session.
    fn servers(&self, resolved: &[Endpoint]) -> Vec<Server> {
        let hosts = self.endpoints.hosts();
        if self.has_tls() {
            return hosts.iter().cloned().map(Server::TlsName).collect();
        }

        let mut servers = Vec::new();
        for host in hosts {
            let own = resolved.iter().filter(|endpoint| endpoint.host() == host);
            if count_servers(own.clone()) > 1 || !self.config.resolver.is_system() {
                servers.extend(own.map(|endpoint| Server::Address(endpoint.address())));
            } else if own.count() > 1 {
                servers.push(Server::DualStack(host.clone(), Family::Ipv4));
                servers.push(Server::DualStack(host.clone(), Family::Ipv6));
            } else {
                servers.push(Server::Name(host.clone()));
            }
        }
        servers
    }

    /// Returns `true` if a new session has a single server. With TLS, a name counts as one server.
    fn is_single_server(&self, resolved: &[Endpoint]) -> bool {
        let is_single_host = self.endpoints.hosts().len() == 1;
        is_single_host && (self.has_tls() || count_servers(resolved.iter()) == 1)
    }

    pub(crate) fn has_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        return self.tls_settings.is_some();
        #[cfg(not(feature = "tls"))]
        false
    }

    /// Returns a warning if a name resolves to several servers. See rules 1 and 3.
    pub(crate) async fn shared_name_warning(
        &self,
        client: &Client,
        namespace: &Namespace,
    ) -> Option<Finding> {
        let known = self.endpoints.known();
        let servers_of = |host| count_servers(known.iter().filter(|endpoint| endpoint.host() == host));
        let host = self.endpoints.hosts().iter().find(|host| servers_of(*host) > 1)?;

        let members = match client.get_config().await {
            Ok((members, _)) => members,
            Err(_) => Vec::new(),
        };
        let members = String::from_utf8_lossy(&members);
        let hosts: Vec<_> = match member_names(&members) {
            Some(names) => names.iter().map(|name| format!("{name}:{}", host.port())).collect(),
            None => (0..servers_of(host)).map(|index| format!("zk-{index}.{host}")).collect(),
        };

        let (scheme, risk) = if self.has_tls() {
            ("zookeepers", "if its server stops responding")
        } else {
            ("zookeeper", "if a rollout changes all of their addresses")
        };
        Some(Finding::new(
            Severity::Warning,
            format!("{host} is one name for several servers, so a session can lose its locks {risk}"),
            format!(
                "list each server by its own name, as in {scheme}://{}/{}, and keep the user and the options",
                hosts.join(","),
                namespace.as_str()
            ),
        ))
    }
}

/// Counts the servers behind a name, allowing for each to have both an IPv4 and an IPv6 address.
fn count_servers<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> usize {
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = endpoints.partition(|endpoint| endpoint.address().is_ipv4());
    ipv4.len().max(ipv6.len())
}

/// Returns the servers' names in an ensemble's configuration, unless a server has only an address.
fn member_names(config: &str) -> Option<Vec<&str>> {
    let members = config.lines().filter_map(|line| line.strip_prefix("server.")?.split(['=', ':']).nth(1));
    let names: Vec<_> = members.collect();

    let is_address = |name: &&str| name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok();
    if names.is_empty() || names.iter().any(is_address) {
        return None;
    }
    Some(names)
}

/// Returns how long the client waits before giving up on an unresponsive server.
pub(crate) fn silence_timeout(ttl: Duration) -> Duration {
    (ttl / 5).clamp(MIN_SILENCE_TIMEOUT, MAX_SILENCE_TIMEOUT).min(ttl * 2 / 5)
}

fn slow_lookup_error(time_limit: Duration) -> BackendError {
    let kind = BackendErrorKind::Unavailable;
    let message = format!(
        "a DNS lookup takes longer than the {time_limit:?} that the ZooKeeper client allows with TLS"
    );
    let remedy =
        "fix the first nameserver, or set `options timeout:1` in resolv.conf; a TTL of 30s allows 6s";
    BackendError::new(kind, message).with_remedy(kind, remedy)
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Server::Address(address) => address.fmt(f),
            Server::Name(host) | Server::TlsName(host) => host.fmt(f),
            Server::DualStack(host, Family::Ipv4) => write!(f, "{host} (IPv4)"),
            Server::DualStack(host, Family::Ipv6) => write!(f, "{host} (IPv6)"),
        }
    }
}

impl ClientSettings {
    /// Returns the connect string that the main client uses for the life of the session.
    pub(crate) fn main_connect_string(&self) -> String {
        let mut entries = Vec::new();
        for server in &self.servers {
            let direct = self.direct_entries(server);
            match server {
                // See rule 5.
                Server::DualStack(host, Family::Ipv6) if self.prefers_ipv6(host) => continue,
                Server::Name(host) | Server::DualStack(host, Family::Ipv4)
                    if !direct.contains(&host.to_string()) =>
                {
                    entries.push(host.to_string());
                }
                _ => {}
            }
            entries.extend(direct);
        }

        self.connect_string(&entries)
    }

    fn prefers_ipv6(&self, host: &Host) -> bool {
        self.endpoints.first_address(host).is_some_and(|address| address.is_ipv6())
    }

    /// Calls `connect` with the latest connect string for each server until one succeeds. An
    /// unresponsive server does not delay the others.
    ///
    /// # Errors
    /// Returns the error from one of the attempts, preferring `SessionExpired` and `AuthFailed`.
    pub(crate) async fn connect_to_any<F>(&self, connect: impl Fn(String) -> F) -> Result<Client, Error>
    where
        F: Future<Output = Result<Client, Error>>,
    {
        let try_endpoint = |endpoint: Endpoint| {
            let entry = match self.servers[..] {
                [Server::TlsName(_), ..] => format!("{TLS_PREFIX}{}", endpoint.host()),
                _ => endpoint.address().to_string(),
            };
            let connecting = connect(self.connect_string(&[entry]));
            connecting.map_err(|error| login_error("connection", error))
        };

        match self.endpoints.connect(try_endpoint).await {
            Ok((_, client)) => Ok(client),
            Err(error) => {
                let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref());
                Err(cause.cloned().unwrap_or(Error::NoHosts))
            }
        }
    }

    /// Returns the connect string for a short-lived connection to `server`.
    pub(crate) fn connect_string_of(&self, server: &Server) -> String {
        self.direct_entries(server).join(",") + &self.root
    }

    fn connect_string(&self, entries: &[String]) -> String {
        // The client tries each entry and then backs off for about as long as the outage has
        // lasted. Since an attempt can fail just because a concurrent renewal takes over the
        // session, we list a lone server several times.
        let repeats = if self.is_single_server { SINGLE_SERVER_REPEATS } else { 1 };
        let listed = vec![entries.join(","); repeats];
        listed.join(",") + &self.root
    }

    /// Returns the connect string entries for `server`, preferring ones that the client doesn't
    /// have to resolve.
    pub(crate) fn direct_entries(&self, server: &Server) -> Vec<String> {
        match server {
            Server::Address(address) => vec![address.to_string()],
            Server::TlsName(host) => vec![format!("{TLS_PREFIX}{host}")],
            Server::Name(host) => self.known_entries(host, &[Family::Ipv4, Family::Ipv6]),
            Server::DualStack(host, family) => self.known_entries(host, &[*family]),
        }
    }

    /// Returns the latest addresses of `host` in these families, or its name if there are none.
    fn known_entries(&self, host: &Host, families: &[Family]) -> Vec<String> {
        let own = self.endpoints.known().into_iter().filter(|endpoint| endpoint.host() == host);
        let wanted = own.filter(|endpoint| families.contains(&Family::of(endpoint.address())));

        let addresses: Vec<_> = wanted.map(|endpoint| endpoint.address().to_string()).collect();
        if addresses.is_empty() { vec![host.to_string()] } else { addresses }
    }

    /// Resolves the names again, waiting only briefly for the results. Until they arrive, each name
    /// keeps its previous address.
    pub(crate) async fn refresh_addresses(&self) {
        if self.servers.iter().any(|server| matches!(server, Server::Name(_) | Server::DualStack(..))) {
            // Cannot fail, because the session was opened with an address.
            let _ = self.endpoints.resolve().await;
        }
    }

    /// Checks that DNS is fast enough for a TLS client, which resolves the names itself.
    ///
    /// # Errors
    /// Returns `Unavailable` if the last lookup of every name took longer than the silence timeout.
    pub(crate) fn check_lookup_time(&self, ttl: Duration) -> Result<(), BackendError> {
        let lookup_time = |server: &Server| match server {
            Server::TlsName(host) => self.endpoints.lookup_time(host),
            Server::Address(_) | Server::Name(_) | Server::DualStack(..) => Duration::ZERO,
        };
        let fastest = self.servers.iter().map(lookup_time).min().unwrap_or_default();

        let time_limit = silence_timeout(ttl);
        if fastest < time_limit { Ok(()) } else { Err(slow_lookup_error(time_limit)) }
    }

    /// Returns an error if DNS problems prevent a TLS client from reaching any server.
    pub(crate) async fn find_dns_failure(&self, ttl: Duration) -> Option<BackendError> {
        if !matches!(self.servers[..], [Server::TlsName(_), ..]) {
            return None;
        }

        // Start without any cached addresses, just as the client does.
        let fresh = Endpoints::new(self.endpoints.hosts().iter().cloned(), Resolver::system());
        let time_limit = silence_timeout(ttl);
        match timeout(time_limit, fresh.resolve()).await {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(error.reworded(error.kind(), format!("DNS: {}", error.message()))),
            Err(_) => Some(slow_lookup_error(time_limit)),
        }
    }

    /// Returns a connector that requests `ttl` as the session timeout.
    pub(crate) fn connector(&self, ttl: Duration) -> Connector {
        let connector =
            self.connector.clone().with_session_timeout(ttl).with_connection_timeout(silence_timeout(ttl));

        #[cfg(feature = "tls")]
        if let Some(certificates) = &self.certificates {
            return connector.with_tls(certificates.options());
        }
        connector
    }

    /// Reloads the certificates, so that all the session's clients use them for future connections.
    #[cfg_attr(not(feature = "tls"), allow(clippy::unused_async, reason = "only TLS has files"))]
    pub(crate) async fn refresh_certificates(&self) {
        #[cfg(feature = "tls")]
        if let Some(certificates) = &self.certificates {
            certificates.refresh().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;

    async fn connect_string(config: ZooKeeperConfig) -> String {
        Ensemble::new(config).unwrap().client_settings(String::new()).await.unwrap().main_connect_string()
    }

    #[test]
    fn host_names_are_suggested_only_if_every_server_has_one() {
        let config = |first| {
            format!("server.1={first}:2888:3888:participant;0.0.0.0:2181\nserver.2=b.zk:2888:3888\nversion=0")
        };
        assert_eq!(member_names(&config("a.zk")), Some(vec!["a.zk", "b.zk"]));
        for unusable in [config("0.0.0.0"), config("[::1]"), String::new()] {
            assert_eq!(member_names(&unusable), None);
        }
    }

    #[tokio::test]
    async fn main_client_uses_host_names_and_extra_clients_use_fresh_addresses() {
        let next = Arc::new(AtomicU8::new(1));
        let resolver = Resolver::new(move |host| {
            let last = next.fetch_add(1, Ordering::Relaxed);
            async move { Ok(vec![([10, 0, 0, last], host.port()).into()]) }
        });
        let ensemble = Ensemble::new(ZooKeeperConfig::new(["a:1", "b:2"]).resolver(resolver)).unwrap();
        let mut settings = ensemble.client_settings(String::new()).await.unwrap();
        // As with the system's resolver.
        settings.servers = ensemble.endpoints.hosts().iter().cloned().map(Server::Name).collect();

        assert_eq!(settings.main_connect_string(), "a:1,10.0.0.1:1,b:2,10.0.0.2:2");

        let tried = RefCell::new(Vec::new());
        let refuse = async |connect_string| {
            tried.borrow_mut().push(connect_string);
            Err(Error::SessionExpired)
        };
        assert_eq!(settings.connect_to_any(&refuse).await.err(), Some(Error::SessionExpired));
        assert_eq!(tried.take(), ["10.0.0.3:1", "10.0.0.4:2"]);
    }

    #[tokio::test]
    async fn only_the_main_client_replaces_a_leading_ipv6_address_with_its_name() {
        for (addresses, expected) in [
            (["[fd00::1]:1", "10.0.0.1:1"], "a:1,10.0.0.1:1,10.0.0.2:2"),
            (["10.0.0.1:1", "[fd00::1]:1"], "a:1,10.0.0.1:1,[fd00::1]:1,10.0.0.2:2"),
        ] {
            let addresses = addresses.map(|address| address.parse().unwrap());
            let resolver = Resolver::new(move |_| async move { Ok(addresses.to_vec()) });
            let mut ensemble = Ensemble::new(ZooKeeperConfig::new(["a:1", "10.0.0.2:2"])).unwrap();
            ensemble.endpoints = Endpoints::new(ensemble.endpoints.hosts().to_vec(), resolver);

            // The client doesn't know which address worked for us last time.
            for last_good in ensemble.endpoints.resolve_all().await.unwrap() {
                ensemble.endpoints.mark_good(&last_good);
                let settings = ensemble.client_settings(String::new()).await.unwrap();
                let surveyed = settings.servers.iter().map(|server| settings.connect_string_of(server));

                assert_eq!(settings.main_connect_string(), expected);
                assert_eq!(Vec::from_iter(surveyed), ["10.0.0.1:1", "[fd00::1]:1", "10.0.0.2:2"]);
            }
        }
    }

    #[tokio::test]
    async fn the_connect_string_lists_every_server() {
        let two = ZooKeeperConfig::new(["10.0.0.1:1", "[::1]"]).root("/c");
        assert_eq!(connect_string(two).await, "10.0.0.1:1,[::1]:2181/c");
        assert_eq!(connect_string(ZooKeeperConfig::new(["[::1]:1"])).await, "[::1]:1,[::1]:1,[::1]:1");

        let resolver =
            Resolver::new(async |_| Ok(vec![([10, 0, 0, 1], 1).into(), ([10, 0, 0, 2], 1).into()]));
        let name = ZooKeeperConfig::new(["svc"]).resolver(resolver);
        assert_eq!(connect_string(name.clone()).await, "10.0.0.1:1,10.0.0.2:1");
        #[cfg(feature = "tls")]
        assert!(connect_string(name.tls(leasehold_tls::Tls::new())).await.starts_with("tcp+tls://svc:2181,"));
    }
}
