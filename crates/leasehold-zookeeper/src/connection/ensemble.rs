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

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_core::backend::{ATTEMPT_DELAY, BackendError, Endpoint, Endpoints};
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
    is_single_server: bool,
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
        let connect_string = listed.join(",") + self.config.root.as_deref().unwrap_or_default();
        let connector = match self.config.login.as_ref().map(|login| (login.method, &login.user)) {
            None => Client::connector().with_fail_eagerly(),
            Some((AuthMethod::Digest, user)) => Client::connector()
                .with_fail_eagerly()
                .with_auth("digest", format!("{user}:{password}").as_bytes()),
            // A SASL login takes several messages, and the client may send a ping between them. A
            // server that requires a login then closes the connection. So allow retries on every
            // server.
            #[cfg(feature = "sasl")]
            Some((AuthMethod::Sasl, user)) => Client::connector()
                .with_sasl(zookeeper_client::SaslOptions::digest_md5(user.clone(), password)),
        };
        Ok(ClientSettings {
            connector,
            connect_string,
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
        #[cfg(feature = "tls")]
        if self.tls_settings.is_some() {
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
        // A server can have an address of each family.
        let ipv4 = resolved.iter().filter(|endpoint| endpoint.address().is_ipv4()).count();
        (entries, hosts.len() == 1 && ipv4.max(resolved.len() - ipv4) == 1)
    }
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
