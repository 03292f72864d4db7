//! The servers and credentials that a new session gives to its client.
//!
//! The client reconnects by itself, and takes each entry of its connect string for one server.
//!
//! 1. A name with several addresses is replaced by the addresses, so the client can leave a frozen
//!    server. The session keeps these addresses.
//! 2. Any other name stays a name, so the client follows a server to a new address.
//! 3. With TLS, all names stay names: the client verifies a certificate against the entry.
//! 4. The client tries the entries in random order, and a silent server can use up the connect
//!    timeout. So while a server is silent and another answers, a new session races more clients.
//!    The losers are dropped. Their sessions have no nodes, and are closed or expire.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_core::backend::{
    ATTEMPT_DELAY, BackendError, Endpoint, Endpoints, Finding, Namespace, Severity,
};
use tokio::time::sleep;
use zookeeper_client::{Client, Connector, Error};

use crate::config::{AuthMethod, ZooKeeperConfig};
#[cfg(feature = "tls")]
use crate::connection::tls::{SessionCertificates, TlsSettings};
use crate::diagnostics;

/// The bounds of the silence timeout, a fifth of the TTL, after which the client tries another
/// server. With the client's default of two fifths, a frozen server would use up most of a long
/// TTL.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The limit for the racing clients. With a silent server among three, all start with this server
/// in fewer than one of a million sessions.
const MAX_CLIENTS: usize = 16;

/// A validated configuration.
#[derive(Clone)]
pub(crate) struct Ensemble {
    pub(crate) config: ZooKeeperConfig,
    pub(crate) endpoints: Endpoints,
    #[cfg(feature = "tls")]
    pub(crate) tls_settings: Option<TlsSettings>,
}

/// The settings that all clients of a session share.
#[derive(Clone)]
pub(crate) struct ClientSettings {
    /// The connector without timeouts.
    connector: Connector,
    pub(crate) connect_string: String,
    /// The servers and the root, as in the connect string.
    pub(crate) entries: Vec<String>,
    pub(crate) root: String,
    pub(crate) is_single_server: bool,
    #[cfg(feature = "tls")]
    certificates: Option<SessionCertificates>,
}

impl Ensemble {
    /// # Errors
    /// `InvalidConfig` if the configuration cannot work.
    pub(crate) fn new(config: ZooKeeperConfig) -> Result<Self, BackendError> {
        let hosts = config.validate()?;
        Ok(Self {
            #[cfg(feature = "tls")]
            tls_settings: config.tls.as_ref().map(|tls| TlsSettings::new(tls, &hosts)).transpose()?,
            endpoints: Endpoints::new(hosts, config.resolver.clone()),
            config,
        })
    }

    /// Resolves the names and reads the certificates. `password` is used if a user is configured.
    pub(crate) async fn client_settings(&self, password: String) -> Result<ClientSettings, BackendError> {
        let (entries, is_single_server) = self.entries(&self.endpoints.resolve().await?);
        // The client tries each entry, then pauses for about as long as the outage has lasted. A
        // try can fail because a concurrent renewal takes over the session. So a single server is
        // listed three times.
        let listed = vec![entries.join(","); if is_single_server { 3 } else { 1 }];
        let root = self.config.root.clone().unwrap_or_default();
        let connect_string = listed.join(",") + &root;
        let connector = match self.config.login.as_ref().map(|login| (login.method, &login.user)) {
            None => Client::connector(),
            Some((AuthMethod::Digest, user)) => {
                Client::connector().with_auth("digest", format!("{user}:{password}").as_bytes())
            }
            #[cfg(feature = "sasl")]
            Some((AuthMethod::Sasl, user)) => Client::connector()
                .with_sasl(zookeeper_client::SaslOptions::digest_md5(user.clone(), password)),
        };
        Ok(ClientSettings {
            // The core repeats a failed round over the servers, unless the cause is permanent.
            connector: connector.with_fail_eagerly(),
            connect_string,
            entries,
            root,
            is_single_server,
            #[cfg(feature = "tls")]
            certificates: match &self.tls_settings {
                Some(tls_settings) => Some(tls_settings.for_session().await?),
                None => None,
            },
        })
    }

    /// Opens a session that asks for the timeout `ttl`.
    pub(crate) async fn connect(&self, settings: &ClientSettings, ttl: Duration) -> Result<Client, Error> {
        let connect = || settings.connector(ttl).connect(&settings.connect_string);
        let mut clients = FuturesUnordered::from_iter([connect()]);
        let probe = async |endpoint| {
            sleep(ATTEMPT_DELAY).await;
            diagnostics::answers(self, endpoint).await
        };
        let endpoints = if settings.is_single_server { Vec::new() } else { self.endpoints.known() };
        let mut silent: FuturesUnordered<_> = endpoints.into_iter().map(&probe).collect();
        let mut any_answers = false;
        loop {
            tokio::select! {
                biased;
                Some(connected) = clients.next() => return connected,
                Some(answers) = silent.next() => any_answers |= answers,
                () = sleep(ATTEMPT_DELAY) => {
                    if any_answers && !silent.is_empty() && clients.len() < MAX_CLIENTS {
                        clients.push(connect());
                    }
                }
            }
        }
    }

    /// Returns the entries of the connect string, and `true` if they lead to a single server.
    fn entries(&self, resolved: &[Endpoint]) -> (Vec<String>, bool) {
        let hosts = self.endpoints.hosts();
        if self.has_tls() {
            return (hosts.iter().map(|host| format!("tcp+tls://{host}")).collect(), hosts.len() == 1);
        }
        let mut entries = Vec::new();
        for host in hosts {
            let own = resolved.iter().filter(|endpoint| endpoint.host() == host);
            if own.clone().count() <= 1 && self.config.resolver.is_system() {
                entries.push(host.to_string());
            } else {
                entries.extend(own.map(|endpoint| endpoint.address().to_string()));
            }
        }
        (entries, hosts.len() == 1 && count_servers(resolved.iter()) == 1)
    }

    pub(crate) fn has_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        return self.tls_settings.is_some();
        #[cfg(not(feature = "tls"))]
        false
    }

    /// Returns a warning if a name stands for several servers. See rules 1 and 3.
    pub(crate) async fn shared_name_warning(
        &self,
        client: &Client,
        namespace: &Namespace,
    ) -> Option<Finding> {
        let known = self.endpoints.known();
        let servers_of = |host| count_servers(known.iter().filter(|endpoint| endpoint.host() == host));
        let host = self.endpoints.hosts().iter().find(|host| servers_of(*host) > 1)?;
        let (members, _) = client.get_config().await.ok().unzip();
        let hosts: Vec<_> = match member_names(&String::from_utf8_lossy(&members.unwrap_or_default())) {
            Some(names) => names.iter().map(|name| format!("{name}:{}", host.port())).collect(),
            None => (0..servers_of(host)).map(|index| format!("zk-{index}.{host}")).collect(),
        };
        let (scheme, risk) = if self.has_tls() {
            ("zookeepers", "when its server stops answering")
        } else {
            ("zookeeper", "when a rollout has changed all these addresses")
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

/// Counts the servers behind the addresses of a name. A server can have an address of each family.
fn count_servers<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> usize {
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = endpoints.partition(|endpoint| endpoint.address().is_ipv4());
    ipv4.len().max(ipv6.len())
}

/// Returns the servers' names in an ensemble's configuration, unless a server has only an address.
fn member_names(config: &str) -> Option<Vec<&str>> {
    let members = config.lines().filter_map(|line| line.strip_prefix("server.")?.split(['=', ':']).nth(1));
    let names: Vec<_> = members.collect();
    let is_address = |name: &&str| name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok();
    (!names.is_empty() && !names.iter().any(is_address)).then_some(names)
}

impl ClientSettings {
    /// Returns the time after which the client leaves a silent server. A single server gets more
    /// time.
    pub(crate) fn silence_timeout(&self, ttl: Duration) -> Duration {
        let longest = ttl * 2 / 5;
        if self.is_single_server {
            return longest;
        }
        (ttl / 5).clamp(MIN_SILENCE_TIMEOUT, MAX_SILENCE_TIMEOUT).min(longest)
    }

    /// Returns a connector that asks for the session timeout `ttl`.
    pub(crate) fn connector(&self, ttl: Duration) -> Connector {
        let connector = self
            .connector
            .clone()
            .with_session_timeout(ttl)
            .with_connection_timeout(self.silence_timeout(ttl));
        #[cfg(feature = "tls")]
        if let Some(certificates) = &self.certificates {
            return connector.with_tls(certificates.options());
        }
        connector
    }

    /// Reads the certificates again, for the next connections of all the session's clients.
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
    use leasehold_core::backend::Resolver;

    use super::*;

    async fn connect_string(config: ZooKeeperConfig) -> String {
        Ensemble::new(config).unwrap().client_settings(String::new()).await.unwrap().connect_string
    }

    #[test]
    fn only_names_of_members_are_recommended() {
        let config = |first| {
            format!("server.1={first}:2888:3888:participant;0.0.0.0:2181\nserver.2=b.zk:2888:3888\nversion=0")
        };
        assert_eq!(member_names(&config("a.zk")), Some(vec!["a.zk", "b.zk"]));
        for unusable in [config("0.0.0.0"), config("[::1]"), String::new()] {
            assert_eq!(member_names(&unusable), None);
        }
    }

    #[tokio::test]
    async fn the_client_gets_an_entry_per_server() {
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
