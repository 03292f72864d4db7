//! The source of a backend's connections: its configuration, or the application's client.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Channel, Client, ConnectOptions, Error};
use hyper_util::rt::TokioIo;
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Endpoints};
#[cfg(feature = "tls")]
use leasehold_tls::TlsClient;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{self, Uri};
use tower::{BoxError, service_fn};

use crate::config::EtcdConfig;
use crate::connection::coalescing::Coalescing;
use crate::connection::endpoint::{ClusterId, ServerConnection};
use crate::connection::login::Login;

/// How often to send HTTP/2 pings to detect a dead connection. etcd disconnects clients that ping
/// more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// The HTTP/2 client preface with empty settings. The server replies with its own settings.
#[cfg(feature = "tls")]
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Cheap to clone. Clones share the addresses and the auth token.
#[derive(Clone)]
pub(crate) enum ClientSource {
    Config(Arc<Members>),
    Provided(Box<Client>, Login),
}

/// A validated configuration.
pub(crate) struct Members {
    pub(crate) config: EtcdConfig,
    pub(crate) endpoints: Endpoints,
    login: Option<Login>,
    #[cfg(feature = "tls")]
    tls: Option<TlsClient>,
}

/// The settings that depend on what a connection is used for.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) cluster: ClusterId,
    /// `true` if the member doesn't need to have a leader or belong to a particular cluster. Such a
    /// connection logs in separately, because a request that carries another cluster's token can
    /// hang forever.
    pub(crate) is_for_status: bool,
}

impl Settings {
    pub(crate) fn new(connect_timeout: Duration, request_timeout: Duration) -> Self {
        Self { connect_timeout, request_timeout, cluster: ClusterId::default(), is_for_status: false }
    }

    /// Returns settings for a status request, which any member of any cluster answers.
    pub(crate) fn for_status(&self) -> Self {
        Self { is_for_status: true, ..Self::new(self.connect_timeout, self.request_timeout) }
    }
}

impl ClientSource {
    /// # Errors
    /// Returns `InvalidConfig` if the configuration is invalid.
    pub(crate) fn new(config: EtcdConfig) -> Result<Self, BackendError> {
        let endpoints = config.validate()?;
        let login = new_login(&config);
        #[cfg(feature = "tls")]
        let tls = match config.tls_config() {
            Some(tls) => Some(TlsClient::new(&tls, &["h2"])?),
            None => None,
        };

        Ok(Self::Config(Arc::new(Members {
            endpoints,
            login,
            #[cfg(feature = "tls")]
            tls,
            config,
        })))
    }

    pub(crate) fn from_client(client: Client) -> Self {
        Self::Provided(Box::new(client), Login::for_client())
    }

    /// Creates the clients for `endpoint`, which is `None` only for the application's client.
    pub(crate) async fn connect(
        &self,
        endpoint: Option<Endpoint>,
        settings: &Settings,
    ) -> Result<ServerConnection, Error> {
        match self {
            Self::Config(members) => {
                let endpoint = endpoint.ok_or(Error::EndpointsNotManaged)?;
                members.connect(endpoint, settings).await
            }
            Self::Provided(client, login) => {
                let clients = (Client::clone(client), Client::clone(client));
                Ok(ServerConnection::new(clients, None, Some(login.clone()), settings))
            }
        }
    }

    /// Returns the endpoints as of the last lookup. The application's client has none.
    pub(crate) fn known_endpoints(&self) -> Vec<Endpoint> {
        match self {
            Self::Config(members) => members.endpoints.known(),
            Self::Provided(..) => Vec::new(),
        }
    }

    /// Replaces a connection error with the underlying TLS error, if there is one.
    #[cfg_attr(not(feature = "tls"), allow(clippy::unused_async, unused_variables, reason = "only TLS"))]
    pub(crate) async fn diagnose_tls(
        &self,
        what: &str,
        endpoints: &[Endpoint],
        error: BackendError,
        time_limit: Duration,
    ) -> BackendError {
        if error.kind() != BackendErrorKind::Unavailable {
            return error;
        }

        #[cfg(feature = "tls")]
        if let Self::Config(members) = self
            && let Some(tls) = &members.tls
        {
            let cause = tls.diagnose(&format!("{what}: etcd"), endpoints, HTTP2_PREFACE, time_limit).await;
            return cause.unwrap_or(error);
        }
        error
    }

    /// Returns `true` if there is no password or certificate that could identify a user.
    pub(crate) fn is_anonymous(&self) -> bool {
        let Self::Config(members) = self else { return false };
        #[cfg(feature = "tls")]
        if members.tls.is_some() {
            return false;
        }
        members.login.is_none()
    }

    /// Returns the hosts for display, without secrets.
    pub(crate) fn endpoint(&self) -> String {
        match self {
            Self::Config(members) => members.endpoints.to_string(),
            Self::Provided(..) => "the application's client".to_owned(),
        }
    }
}

fn new_login(config: &EtcdConfig) -> Option<Login> {
    config.credentials().map(|(name, password)| Login::for_user(name, password))
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Members {
    /// Creates the clients for `endpoint`. They connect on the first request.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        endpoint: Endpoint,
        settings: &Settings,
    ) -> Result<ServerConnection, Error> {
        #[cfg(feature = "tls")]
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        #[cfg(not(feature = "tls"))]
        let scheme = "http";
        let host = endpoint.host();

        let members = self.clone();
        let target = endpoint.clone();
        // Leave time to try another endpoint.
        let time_limit = settings.connect_timeout.min(settings.request_timeout) / 2;
        let dial = service_fn(move |_: Uri| members.clone().dial(target.clone(), time_limit));

        // With `https` in the first URI, tonic would start its own handshake.
        let channel = transport::Endpoint::from_shared(format!("http://{host}"))?
            .origin(format!("{scheme}://{host}").parse()?)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(false)
            .connect_with_connector_lazy(dial);

        let options = ConnectOptions::new().with_require_leader(!settings.is_for_status);
        let anonymous = Client::from_channel(Channel::Tonic(channel.clone()), Some(options.clone())).await?;

        let login = if settings.is_for_status { new_login(&self.config) } else { self.login.clone() };
        let channel = match &login {
            Some(login) => login.attach_token(channel),
            None => Channel::Tonic(channel),
        };
        let client = Client::from_channel(channel.clone(), Some(options)).await?;

        Ok(ServerConnection::new((client, anonymous), Some((endpoint, channel)), login, settings))
    }

    /// Opens a socket. The channel calls this again after each disconnection.
    async fn dial(
        self: Arc<Self>,
        endpoint: Endpoint,
        time_limit: Duration,
    ) -> Result<TokioIo<Box<dyn Socket>>, BoxError> {
        let socket = timeout(time_limit, TcpStream::connect(endpoint.address())).await;
        let socket = socket.map_err(|_| format!("no connection within {time_limit:?}"))??;
        socket.set_nodelay(true)?;

        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let stream = tls.connect("TLS", endpoint.host().name(), socket).await?;
            return Ok(TokioIo::new(Box::new(Coalescing::new(stream))));
        }
        Ok(TokioIo::new(Box::new(Coalescing::new(socket))))
    }
}
