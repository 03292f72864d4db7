//! Opens connections to servers, and sends single requests.
//!
//! # Implementation
//!
//! This module opens the sockets itself, because the `redis` crate drops the server's message for a
//! rejected password. A socket without TLS uses [`crate::connection::direct`]. Callers set the
//! timeouts. Dropping a future closes its socket.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_core::BackendError;
#[cfg(feature = "tls")]
use leasehold_tls::{TlsClient, TlsErrorKind};
#[cfg(feature = "tls")]
use redis::AsyncConnectionConfig;
#[cfg(feature = "tls")]
use redis::aio::MultiplexedConnection;
use redis::aio::{ConnectionLike, PubSub};
use redis::{Cmd, Pipeline, RedisConnectionInfo, RedisError, RedisFuture, Value};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::config::{RedisConfig, User};
#[cfg(feature = "tls")]
use crate::connection::address;
use crate::connection::direct::DirectConnection;
use crate::error::{ErrorClass, Idempotency, backend_error};

/// The time between the attempts at two addresses of a host, as recommended by RFC 8305.
const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The longest reply line during the handshake.
const MAX_LINE_BYTES: u64 = 4096;

/// Returns the client's settings, without credentials: the socket is already authenticated.
fn connection_info(database: u32) -> RedisConnectionInfo {
    RedisConnectionInfo::default().set_skip_set_lib_name().set_db(database.into())
}

/// A multiplexed connection, usable until its task ends.
pub(crate) struct OpenClient {
    pub(crate) client: Client,
    task: AbortOnDrop,
}

impl OpenClient {
    pub(crate) fn is_closed(&self) -> bool {
        match &self.client {
            Client::Direct(direct) if direct.is_closed() => true,
            _ => self.task.0.is_finished(),
        }
    }
}

/// A handle for sending requests.
#[derive(Clone)]
pub(crate) enum Client {
    /// Writes from the caller's thread.
    Direct(Arc<DirectConnection>),
    /// Uses the `redis` crate's connection.
    #[cfg(feature = "tls")]
    Tls(MultiplexedConnection),
}

impl Client {
    pub(crate) async fn request(&mut self, command: &Cmd) -> Result<Value, RedisError> {
        match self {
            Self::Direct(direct) => direct.request(command).await,
            #[cfg(feature = "tls")]
            Self::Tls(connection) => {
                connection.req_packed_command(command).await.and_then(Value::extract_error)
            }
        }
    }
}

/// Lets the `redis` crate make its own requests, such as loading a script.
impl ConnectionLike for Client {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(self.request(command))
    }

    /// Always fails: this backend uses no pipelines.
    fn req_packed_commands<'a>(
        &'a mut self,
        _pipeline: &'a Pipeline,
        _offset: usize,
        _count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let refusal = (redis::ErrorKind::InvalidClientConfig, "no pipelines over this connection");
        Box::pin(std::future::ready(Err(refusal.into())))
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// A connection's I/O task. Aborting the task closes the connection.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A factory for connections with a given configuration.
#[derive(Clone)]
pub(crate) struct Dialer {
    config: RedisConfig,
    #[cfg(feature = "tls")]
    tls: Option<TlsClient>,
}

/// An opened socket.
enum Stream {
    Plain(TcpStream),
    #[cfg(feature = "tls")]
    Tls(Box<dyn Socket>),
}

impl Stream {
    fn socket(&mut self) -> &mut dyn Socket {
        match self {
            Self::Plain(socket) => socket,
            #[cfg(feature = "tls")]
            Self::Tls(socket) => &mut **socket,
        }
    }

    fn boxed(self) -> Box<dyn Socket> {
        match self {
            Self::Plain(socket) => Box::new(socket),
            #[cfg(feature = "tls")]
            Self::Tls(socket) => socket,
        }
    }
}

/// A socket, with TLS or without.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Dialer {
    /// # Errors
    /// `InvalidConfig` if the configuration cannot work.
    pub(crate) fn new(config: RedisConfig) -> Result<Self, BackendError> {
        config.validate()?;
        Ok(Self {
            #[cfg(feature = "tls")]
            tls: config.tls_config().map(|tls| TlsClient::new(tls, &[])).transpose()?,
            config,
        })
    }

    pub(crate) fn config(&self) -> &RedisConfig {
        &self.config
    }

    /// Returns a copy that connects only to `endpoint`.
    pub(crate) fn for_endpoint(&self, endpoint: String) -> Self {
        let mut only = self.clone();
        only.config = self.config.for_endpoint(endpoint);
        only
    }

    /// Opens a connection to the advertised `endpoint`.
    pub(crate) async fn open(&self, what: &str, endpoint: &str) -> Result<OpenClient, BackendError> {
        self.open_as(self.config.credentials(), self.config.database_number(), what, endpoint).await
    }

    /// Opens a connection for subscriptions.
    pub(crate) async fn open_subscriber(&self, what: &str, endpoint: &str) -> Result<PubSub, BackendError> {
        let stream = self.dial(self.config.credentials(), what, endpoint).await?;
        let connected = PubSub::new(&connection_info(self.config.database_number()), stream.boxed()).await;
        connected.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))
    }

    /// Sends a request over a temporary connection.
    pub(crate) async fn request_once(
        &self,
        user: Option<&User>,
        what: &str,
        endpoint: &str,
        command: &Cmd,
    ) -> Result<Value, BackendError> {
        let mut opened = self.open_as(user, 0, what, endpoint).await?;
        let answer = opened.client.request(command).await;
        answer.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))
    }

    async fn open_as(
        &self,
        user: Option<&User>,
        database: u32,
        what: &str,
        endpoint: &str,
    ) -> Result<OpenClient, BackendError> {
        let failed = |error| backend_error(what, endpoint, error, Idempotency::ReadOnly);
        match self.dial(user, what, endpoint).await? {
            Stream::Plain(socket) => {
                let (direct, task) = DirectConnection::new(socket);
                let task = AbortOnDrop(tokio::spawn(task));
                if database > 0 {
                    let mut select = redis::cmd("SELECT");
                    select.arg(database);
                    direct.request(&select).await.map_err(failed)?;
                }
                Ok(OpenClient { client: Client::Direct(direct), task })
            }
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => {
                let settings =
                    AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
                let connected =
                    MultiplexedConnection::new_with_config(&connection_info(database), stream, settings)
                        .await;
                let (client, task) = connected.map_err(failed)?;
                let task = AbortOnDrop(tokio::spawn(task));
                Ok(OpenClient { client: Client::Tls(client), task })
            }
        }
    }

    /// Opens a socket and authenticates.
    async fn dial(&self, user: Option<&User>, what: &str, endpoint: &str) -> Result<Stream, BackendError> {
        let endpoint = self.config.mapped_address(endpoint);
        let failed = |error: io::Error| {
            let kind = ErrorClass::of_dial(&error).kind(Idempotency::ReadOnly);
            BackendError::new(kind, format!("{what}: Redis at {endpoint}: {error}")).with_source(error)
        };
        let socket = connect(lookup_host(endpoint).await.map_err(failed)?).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        #[cfg(feature = "tls")]
        let mut stream = match &self.tls {
            Some(tls_client) => {
                let server = format!("{what}: Redis at {endpoint}");
                let mut stream =
                    Box::new(tls_client.connect(&server, address::host(endpoint), socket).await?);
                // Only the first reply shows whether the client certificate was accepted.
                let ping = request_line(&mut *stream, &redis::cmd("PING")).await;
                ping.map_err(|error| match TlsErrorKind::of(&error, false) {
                    TlsErrorKind::Interrupted => {
                        let kind = leasehold_core::BackendErrorKind::Unavailable;
                        BackendError::new(kind, format!("{server}: the server closed the TLS connection"))
                            .with_remedy(kind, "see which program answers at this port")
                            .with_source(error)
                    }
                    _ => tls_client.handshake_error(&server, &error),
                })?;
                Stream::Tls(stream)
            }
            None => Stream::Plain(socket),
        };
        #[cfg(not(feature = "tls"))]
        let mut stream = Stream::Plain(socket);
        if let Some(User { name, password }) = user {
            let mut auth = redis::cmd("AUTH");
            auth.arg(name.as_slice()).arg(password.expose());
            let answer = request_line(stream.socket(), &auth).await.map_err(failed)?;
            if let Some(refusal) = answer.strip_prefix('-') {
                let refusal = refusal.trim_end();
                let (code, detail) = refusal.split_once(' ').unwrap_or((refusal, ""));
                let kind = ErrorClass::of_reply(code, detail).kind(Idempotency::ReadOnly);
                return Err(BackendError::new(kind, format!("{what}: Redis at {endpoint}: {refusal}")));
            }
        }
        Ok(stream)
    }
}

/// Connects to the first address that accepts. Tries the next address after a failure, or after
/// [`CONNECT_ATTEMPT_DELAY`] without a reply.
async fn connect(mut addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        match addresses.next() {
            Some(address) => attempts.push(TcpStream::connect(address)),
            None if attempts.is_empty() => return Err(failure),
            None => {}
        }
        match timeout(CONNECT_ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(socket))) => return Ok(socket),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) | Err(_) => {}
        }
    }
}

/// Sends a command and reads its single-line reply.
async fn request_line(stream: &mut dyn Socket, command: &Cmd) -> io::Result<String> {
    stream.write_all(&command.get_packed_command()).await?;
    stream.flush().await?;
    let mut line = String::new();
    // Buffering loses nothing: no data follows the reply until the next request.
    BufReader::new(stream.take(MAX_LINE_BYTES)).read_line(&mut line).await?;
    if line.starts_with(['+', '-']) { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns a listener with a full backlog, so connection attempts hang.
    async fn silent_listener() -> (TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let (address, mut waiting) = (listener.local_addr().unwrap(), Vec::new());
        while let Ok(socket) = timeout(Duration::from_secs(1), TcpStream::connect(address)).await {
            waiting.push(socket.unwrap());
        }
        (listener, waiting)
    }

    #[tokio::test]
    async fn a_silent_address_does_not_keep_the_next_one_waiting() {
        let (silent, _waiting) = silent_listener().await;
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), server.local_addr().unwrap()];
        let connected = timeout(Duration::from_secs(60), connect(addresses.into_iter())).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), addresses[1]);
    }

    #[tokio::test]
    async fn connect_returns_the_last_failure() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let refused = connect([free, free].into_iter()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect(std::iter::empty()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
