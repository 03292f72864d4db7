//! Opens connections to servers, and sends single requests.
//!
//! # Implementation
//!
//! This module opens the sockets itself, because the `redis` crate drops the server's message for a
//! rejected password. Callers set the timeouts. Dropping a future closes its socket.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_core::BackendError;
#[cfg(feature = "tls")]
use leasehold_tls::{TlsClient, TlsErrorKind};
use redis::aio::{MultiplexedConnection, PubSub};
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo, RedisError, Value};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{RedisConfig, User};
#[cfg(feature = "tls")]
use crate::connection::address;
use crate::connection::read_after_write::ReadAfterWrite;
use crate::error::{ErrorClass, Idempotency, backend_error, login_error};

/// The time between the attempts at two addresses of a host, as recommended by RFC 8305.
const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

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
}

impl OpenClient {
    async fn new(socket: Box<dyn Socket>) -> Result<Self, RedisError> {
        let settings = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let socket = ReadAfterWrite::new(socket);
        let (client, task) =
            MultiplexedConnection::new_with_config(&connection_info(), socket, settings).await?;
        Ok(Self { client, task: AbortOnDropHandle::new(tokio::spawn(task)) })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends a command and waits for the reply. An error reply becomes an error.
    pub(crate) async fn request(&self, command: &Cmd) -> Result<Value, RedisError> {
        self.client.clone().send_packed_command(command).await.and_then(Value::extract_error)
    }
}

/// A factory for connections with a given configuration.
#[derive(Clone)]
pub(crate) struct Dialer {
    config: RedisConfig,
    #[cfg(feature = "tls")]
    tls: Option<TlsClient>,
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
        let info = connection_info().set_db(self.config.database_number().into());
        let connected = PubSub::new(&info, stream).await;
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
        let opened = self.open_as(user, 0, what, endpoint).await?;
        let answer = opened.request(command).await;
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
        let opened = OpenClient::new(self.dial(user, what, endpoint).await?).await.map_err(failed)?;
        // If the `redis` crate selects the database, it drops the code of a refusal.
        if database > 0 {
            opened.request(redis::cmd("SELECT").arg(database)).await.map_err(failed)?;
        }
        Ok(opened)
    }

    /// Opens a socket and authenticates.
    async fn dial(
        &self,
        user: Option<&User>,
        what: &str,
        endpoint: &str,
    ) -> Result<Box<dyn Socket>, BackendError> {
        let Some(User { name, password }) = user else { return self.dial_as(None, what, endpoint).await };
        password.log_in(|password| self.dial_as(Some((name.clone(), password)), what, endpoint)).await
    }

    async fn dial_as(
        &self,
        user: Option<(Option<String>, String)>,
        what: &str,
        endpoint: &str,
    ) -> Result<Box<dyn Socket>, BackendError> {
        let endpoint = self.config.mapped_address(endpoint);
        let failed = |error: io::Error| {
            let kind = ErrorClass::of_dial(&error).kind(Idempotency::ReadOnly);
            BackendError::new(kind, format!("{what}: Redis at {endpoint}: {error}")).with_source(error)
        };
        let socket = connect(lookup_host(endpoint).await.map_err(failed)?).await.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        #[cfg(feature = "tls")]
        let mut stream: Box<dyn Socket> = match &self.tls {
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
                stream
            }
            None => Box::new(socket),
        };
        #[cfg(not(feature = "tls"))]
        let mut stream: Box<dyn Socket> = Box::new(socket);
        if let Some((name, password)) = user {
            let mut auth = redis::cmd("AUTH");
            auth.arg(name.as_slice()).arg(password);
            let answer = request_line(&mut *stream, &auth).await.map_err(failed)?;
            if let Some(refusal) = answer.strip_prefix('-') {
                return Err(login_error(what, endpoint, refusal.trim_end()));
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
    use leasehold_core::BackendErrorKind;
    use tokio::net::{TcpListener, TcpSocket};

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
