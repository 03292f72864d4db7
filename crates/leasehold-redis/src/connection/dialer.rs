//! Opens connections to servers, and sends single requests.
//!
//! # Implementation
//!
//! This module opens the sockets itself, because the `redis` crate drops the server's message for a
//! rejected password. Callers set the timeouts. Dropping a future closes its socket.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Endpoints, Host};
#[cfg(feature = "tls")]
use leasehold_tls::{TlsClient, TlsErrorKind};
use redis::aio::{MultiplexedConnection, PubSub};
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo, RedisError, Script, Value};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{RedisConfig, User};
use crate::connection::read_after_write::ReadAfterWrite;
use crate::error::{Idempotency, backend_error, login_error};

/// The maximum number of advertised hosts to keep. Their known addresses outlast a DNS outage.
const MAX_ADVERTISED_HOSTS: usize = 256;

/// The longest reply line during the handshake.
const MAX_LINE_BYTES: u64 = 4096;

/// Returns the client's settings, without credentials: the socket is already authenticated.
fn connection_info() -> RedisConnectionInfo {
    RedisConnectionInfo::default().set_skip_set_lib_name()
}

/// A multiplexed connection, usable until its task ends. Dropping it closes the socket.
pub(crate) struct OpenClient {
    pub(crate) client: MultiplexedConnection,
    task: AbortOnDropHandle<()>,
    /// When each script last finished loading, by hash. Locked during a load.
    loaded_at: tokio::sync::Mutex<HashMap<String, Instant>>,
}

impl OpenClient {
    async fn new(socket: Box<dyn Socket>) -> Result<Self, RedisError> {
        let settings = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let socket = ReadAfterWrite::new(socket);
        let (client, task) =
            MultiplexedConnection::new_with_config(&connection_info(), socket, settings).await?;
        Ok(Self { client, task: AbortOnDropHandle::new(tokio::spawn(task)), loaded_at: Default::default() })
    }

    /// A script is ten times the size of a request, so concurrent requests that find it missing
    /// (after a server restart, for example) share a single load.
    pub(super) async fn load_unless_loaded_since(
        &self,
        script: &Script,
        since: Instant,
    ) -> Result<(), RedisError> {
        let mut loaded_at = self.loaded_at.lock().await;
        let is_loaded = loaded_at.get(script.get_hash()).is_some_and(|at| *at > since);
        if !is_loaded {
            script.load_async(&mut self.client.clone()).await?;
            loaded_at.insert(script.get_hash().to_owned(), Instant::now());
        }
        Ok(())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends a command and waits for the reply. An error reply becomes an error.
    pub(crate) async fn request(&self, command: &Cmd) -> Result<Value, RedisError> {
        let reply = self.client.clone().send_packed_command(command).await?;
        reply.extract_error()
    }
}

/// A factory for connections with a given configuration. Clones share the known addresses.
#[derive(Clone)]
pub(crate) struct Dialer {
    config: RedisConfig,
    /// The configured primary, sentinels or cluster nodes.
    configured: Endpoints,
    /// The endpoints of the hosts named by sentinels or cluster nodes.
    advertised: Arc<Mutex<HashMap<Host, Endpoints>>>,
    /// Pairs of an advertised and an actual host.
    address_map: Arc<[(Host, Host)]>,
    #[cfg(feature = "tls")]
    tls: Option<TlsClient>,
}

/// A socket, with or without TLS.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Dialer {
    /// # Errors
    /// Returns `InvalidConfig` if the configuration cannot work.
    pub(crate) fn new(config: RedisConfig) -> Result<Self, BackendError> {
        config.validate()?;

        let address_map: Arc<[_]> = config.address_map()?.into();
        let hosts = config.hosts()?.into_iter().map(|host| mapped(&address_map, host));
        Ok(Self {
            configured: Endpoints::new(hosts, config.host_resolver().clone()),
            advertised: Arc::default(),
            address_map,
            #[cfg(feature = "tls")]
            tls: config.tls_config().map(|tls| TlsClient::new(tls, &[])).transpose()?,
            config,
        })
    }

    pub(crate) fn config(&self) -> &RedisConfig {
        &self.config
    }

    pub(crate) fn configured(&self) -> &Endpoints {
        &self.configured
    }

    /// Returns the endpoints of a host named by a sentinel or a cluster node.
    pub(crate) fn endpoints_of(&self, advertised: Host) -> Endpoints {
        let host = mapped(&self.address_map, advertised);
        let mut known = self.advertised.lock();
        if known.len() > MAX_ADVERTISED_HOSTS {
            known.clear();
        }

        let resolver = self.config.host_resolver().clone();
        known.entry(host.clone()).or_insert_with(|| Endpoints::new([host], resolver)).clone()
    }

    /// Returns the name under which the servers know the host of `endpoint`.
    pub(crate) fn advertised_name<'a>(&'a self, endpoint: &'a Endpoint) -> &'a str {
        let pair = self.address_map.iter().find(|(_, actual)| actual == endpoint.host());
        match pair {
            Some((advertised, _)) => advertised.name(),
            None => endpoint.host().name(),
        }
    }

    /// Opens a connection for requests. A frozen server may go unnoticed until the first request.
    pub(crate) async fn open(&self, what: &str, endpoint: &Endpoint) -> Result<OpenClient, BackendError> {
        self.open_as(self.config.credentials(), self.config.database_number(), what, endpoint).await
    }

    /// Opens a connection for subscriptions.
    pub(crate) async fn open_subscriber(
        &self,
        what: &str,
        endpoint: &Endpoint,
    ) -> Result<PubSub, BackendError> {
        let stream = self.dial(self.config.credentials(), what, endpoint).await?;
        let info = connection_info().set_db(self.config.database_number().into());
        let connected = PubSub::new(&info, stream).await;
        connected.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))
    }

    /// Sends a request over a temporary connection.
    pub(crate) async fn request_once(
        &self,
        user: Option<&User>,
        what: &str,
        endpoint: &Endpoint,
        command: &Cmd,
    ) -> Result<Value, BackendError> {
        let opened = self.open_as(user, 0, what, endpoint).await?;
        let answer = opened.request(command).await;
        answer.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))
    }

    async fn open_as(
        &self,
        user: Option<&User>,
        database: u32,
        what: &str,
        endpoint: &Endpoint,
    ) -> Result<OpenClient, BackendError> {
        let failed = |error| backend_error(what, endpoint, error, Idempotency::ReadOnly);
        let socket = self.dial(user, what, endpoint).await?;
        let opened = OpenClient::new(socket).await.map_err(failed)?;

        // Select the database ourselves, because the `redis` crate drops the error code if the
        // server refuses.
        if database > 0 {
            opened.request(redis::cmd("SELECT").arg(database)).await.map_err(failed)?;
        }
        Ok(opened)
    }

    /// Opens a socket and authenticates with the current password.
    async fn dial(
        &self,
        user: Option<&User>,
        what: &str,
        endpoint: &Endpoint,
    ) -> Result<Box<dyn Socket>, BackendError> {
        let Some(User { name, password }) = user else { return self.open_socket(what, endpoint).await };

        let log_in = async |password: String| {
            let mut stream = self.open_socket(what, endpoint).await?;
            let answer =
                request_line(&mut *stream, redis::cmd("AUTH").arg(name.as_slice()).arg(password)).await;
            let line = answer.map_err(|error| socket_error(what, endpoint, error))?;

            match line.strip_prefix('-') {
                Some(refusal) => Err(login_error(what, endpoint, refusal.trim_end())),
                None => Ok(stream),
            }
        };
        password.log_in(log_in).await
    }

    async fn open_socket(&self, what: &str, endpoint: &Endpoint) -> Result<Box<dyn Socket>, BackendError> {
        let failed = |error| socket_error(what, endpoint, error);
        let socket = TcpStream::connect(endpoint.address()).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;

        #[cfg(feature = "tls")]
        if let Some(tls_client) = &self.tls {
            let server = format!("{what}: Redis at {endpoint}");
            let mut stream = Box::new(tls_client.connect(&server, endpoint.host().name(), socket).await?);

            // Only the first reply shows whether the client certificate was accepted.
            let ping = request_line(&mut *stream, &redis::cmd("PING")).await;

            // Only `Interrupted` matters here, and it does not depend on the identity.
            let has_identity = false;
            ping.map_err(|error| match TlsErrorKind::of(&error, has_identity) {
                TlsErrorKind::Interrupted => {
                    let kind = BackendErrorKind::Unavailable;
                    BackendError::new(kind, format!("{server}: the server closed the TLS connection"))
                        .with_remedy(kind, "check which program is listening on this port")
                        .with_source(error)
                }
                _ => tls_client.handshake_error(&server, &error),
            })?;
            return Ok(stream);
        }

        Ok(Box::new(socket))
    }
}

fn mapped(address_map: &[(Host, Host)], host: Host) -> Host {
    let pair = address_map.iter().find(|(advertised, _)| *advertised == host);
    match pair {
        Some((_, actual)) => actual.clone(),
        None => host,
    }
}

fn socket_error(what: &str, endpoint: &Endpoint, error: io::Error) -> BackendError {
    BackendError::new(BackendErrorKind::Unavailable, format!("{what}: Redis at {endpoint}: {error}"))
        .with_source(error)
}

/// Sends a command and reads its single-line reply.
async fn request_line(stream: &mut dyn Socket, command: &Cmd) -> io::Result<String> {
    stream.write_all(&command.get_packed_command()).await?;
    stream.flush().await?;

    let mut line = String::new();
    // Buffering is safe, because no more data arrives until the next request.
    BufReader::new(stream.take(MAX_LINE_BYTES)).read_line(&mut line).await?;
    if line.starts_with(['+', '-']) { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error of the first request to a peer that has already sent `bytes` and nothing
    /// more.
    async fn error_after(bytes: &[u8]) -> BackendError {
        let (ours, mut theirs) = tokio::io::duplex(1 << 20);
        theirs.write_all(bytes).await.unwrap();
        theirs.shutdown().await.unwrap();

        let opened = OpenClient::new(Box::new(ours)).await.unwrap();
        tokio::task::yield_now().await;

        let error = opened.request(&redis::cmd("PING")).await.unwrap_err();
        while !opened.is_closed() {
            tokio::task::yield_now().await;
        }
        backend_error("write", "a:1", error, Idempotency::AtMostOnce)
    }

    #[tokio::test]
    async fn an_early_server_error_is_returned_to_the_first_request() {
        let error = error_after(b"-ERR max number of clients reached\r\n").await;
        assert_eq!(error.kind(), BackendErrorKind::Unavailable, "{error}");
        assert!(error.remedy().unwrap().contains("maxclients"), "{error}");
    }

    #[tokio::test]
    async fn a_malformed_reply_closes_the_connection() {
        let deep = b"*1\r\n".repeat(100_000);
        let replies: [&[u8]; 8] = [
            b"",
            b"HTTP/1.1 400 Bad Request\r\n",
            b"$x\r\n",
            b"$1\r\nabc",
            b"$9223372036854775807\r\n",
            b"*9223372036854775807\r\n:1\r\n",
            b"%9223372036854775807\r\n:1\r\n",
            &deep,
        ];
        for bytes in replies {
            let error = error_after(bytes).await;
            assert_eq!(error.kind(), BackendErrorKind::Indeterminate, "{error}");
            assert!(!error.to_string().contains('\n'), "{error}");
        }
    }
}
