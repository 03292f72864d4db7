//! A connection to PostgreSQL that is replaced when it breaks.
//!
//! # Implementation
//!
//! The client pipelines concurrent requests but never reconnects. [`Connection`] does:
//!
//! 1. A caller that finds no usable connection connects under the `connect_count` lock, so
//!    concurrent callers share the result.
//! 2. Each connection has a generation. `discarded_up_to` is the highest discarded generation, so a
//!    late failure does not affect a newer connection. A connection error, a timeout or the end of
//!    the connection's task raises it.
//! 3. Requests in flight keep the old connection. After the last request, the task is aborted and
//!    the socket closes.
//! 4. The `current` lock is never held across an await.
//!
//! A request ends within its timeout. If it was not sent by then, it was not applied. A request is
//! a single message, so it arrives completely or not at all. A dropped request may have been sent,
//! and the client still reads its reply.

pub(crate) mod subscriber;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::TryFutureExt;
use leasehold_core::backend::sync::Mutex as SyncMutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Secret, renewal_timeout};
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Row};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{ErrorClass, Idempotency, backend_error, dial_error};

/// A value and its type. With explicit types, a statement is parsed and run in one round trip.
pub(crate) type Arg<'a> = (&'a (dyn ToSql + Sync), Type);

pub(crate) fn text<T: ToSql + Sync>(value: &T) -> Arg<'_> {
    (value, Type::TEXT)
}

pub(crate) fn bytes<T: ToSql + Sync>(value: &T) -> Arg<'_> {
    (value, Type::BYTEA)
}

pub(crate) fn int<T: ToSql + Sync>(value: &T) -> Arg<'_> {
    (value, Type::INT8)
}

pub(crate) fn flag(value: &bool) -> Arg<'_> {
    (value, Type::BOOL)
}

pub(crate) fn texts<T: ToSql + Sync>(value: &T) -> Arg<'_> {
    (value, Type::TEXT_ARRAY)
}

/// A statement with its arguments.
pub(crate) struct Call<'a> {
    /// The operation's name for error messages.
    pub(crate) what: &'static str,
    pub(crate) idempotency: Idempotency,
    pub(crate) statement: &'static str,
    pub(crate) args: &'a [Arg<'a>],
}

/// A notification, with the generation of its connection.
pub(crate) struct ChannelMessage {
    pub(crate) generation: u64,
    pub(crate) channel: String,
    pub(crate) payload: String,
}

pub(crate) struct ServerConnection {
    generation: u64,
    client: Client,
    _driver: AbortOnDropHandle<()>,
}

impl ServerConnection {
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }
}

/// The target and timeouts of a `Connection`.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) config: Arc<Config>,
    pub(crate) password: Secret,
    pub(crate) name: Arc<str>,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
}

pub(crate) struct Connection {
    destination: Destination,
    /// The channel for notifications, if this `Connection` listens.
    notifications: Option<mpsc::UnboundedSender<ChannelMessage>>,
    current: SyncMutex<Option<Arc<ServerConnection>>>,
    /// The number of connection attempts so far.
    connect_count: Mutex<u64>,
    discarded_up_to: watch::Sender<u64>,
    reconnected: Notify,
}

#[derive(Default)]
struct RequestProgress {
    /// The generation of the request's connection; 0 while there is none.
    generation: AtomicU64,
    /// `true` if the server may have received the request.
    sent: AtomicBool,
}

impl Connection {
    /// Creates a lazy connection.
    pub(crate) fn new(
        destination: Destination,
        notifications: Option<mpsc::UnboundedSender<ChannelMessage>>,
    ) -> Self {
        Self {
            destination,
            notifications,
            current: SyncMutex::default(),
            connect_count: Mutex::default(),
            discarded_up_to: watch::Sender::default(),
            reconnected: Notify::new(),
        }
    }

    pub(crate) fn destination(&self) -> &Destination {
        &self.destination
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.destination.request_timeout
    }

    /// Runs a statement within the request timeout.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Vec<Row>, BackendError> {
        self.run_within(self.destination.request_timeout, call).await
    }

    /// Runs a statement like [`Connection::run`], within `limit`.
    pub(crate) async fn run_within(
        &self,
        limit: Duration,
        call: &Call<'_>,
    ) -> Result<Vec<Row>, BackendError> {
        let progress = RequestProgress::default();
        let running = async {
            let server = self.get_or_connect(call.what).await?;
            self.exchange(&server, call, &progress).await
        };
        timeout(limit, running).await.unwrap_or_else(|_| Err(self.on_timeout(call, limit, &progress)))
    }

    /// Runs a renewal and waits up to `ttl` for the reply. After the [renewal
    /// timeout](renewal_timeout), later requests use a new connection.
    pub(crate) async fn renew(&self, ttl: Duration, call: &Call<'_>) -> Result<Vec<Row>, BackendError> {
        // Discard shortly before the next renewal, which must use a new connection.
        let renewal_limit = renewal_timeout(ttl).mul_f32(0.9);
        let connected = timeout(renewal_limit, self.get_or_connect(call.what)).await;
        let server = connected.unwrap_or_else(|_| Err(self.not_connected_error(call.what)))?;
        let mut answer = pin!(self.run_within(ttl, call));
        if let Ok(answer) = timeout(renewal_limit, &mut answer).await {
            return answer;
        }
        self.discard(server.generation);
        answer.await
    }

    /// Runs a statement on `server`, without reconnecting.
    pub(crate) async fn run_on(
        &self,
        server: &ServerConnection,
        call: &Call<'_>,
    ) -> Result<Vec<Row>, BackendError> {
        let (progress, limit) = (RequestProgress::default(), self.destination.request_timeout);
        let running = self.exchange(server, call, &progress);
        timeout(limit, running).await.unwrap_or_else(|_| Err(self.on_timeout(call, limit, &progress)))
    }

    /// Runs setup statements without arguments.
    pub(crate) async fn run_setup(&self, what: &'static str, statements: &str) -> Result<(), BackendError> {
        let server = self.get_or_connect(what).await?;
        let made = server.client.batch_execute(statements).await;
        made.map_err(|error| self.on_error(&server, what, Idempotency::ReadOnly, error))
    }

    pub(crate) async fn get_or_connect(&self, what: &str) -> Result<Arc<ServerConnection>, BackendError> {
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        let mut made = self.connect_count.lock().await;
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        *made += 1;
        let Destination { password, name, connect_timeout, .. } = &self.destination;
        let generation = *made;
        let connected = password.log_in(|password| {
            self.connect(generation, password).map_err(|error| dial_error(what, name, error))
        });
        let connected = timeout(*connect_timeout, connected).await;
        let server = Arc::new(connected.map_err(|_| self.not_connected_error(what))??);
        *self.current.lock() = Some(server.clone());
        if *made > 1 {
            self.reconnected.notify_one();
        }
        Ok(server)
    }

    /// Waits for a reconnection since the previous wait ended. For a single task.
    pub(crate) async fn wait_reconnected(&self) {
        self.reconnected.notified().await;
    }

    /// Waits until the connection of this generation is discarded.
    pub(crate) async fn wait_broken(&self, generation: u64) {
        // The sender lives as long as the `Connection`.
        let _ = self
            .discarded_up_to
            .subscribe()
            .wait_for(|discarded_up_to| *discarded_up_to >= generation)
            .await
            .map(drop);
    }

    async fn connect(&self, generation: u64, password: String) -> Result<ServerConnection, Error> {
        let mut config = (*self.destination.config).clone();
        if !password.is_empty() {
            config.password(password);
        }
        let (client, mut server) = config.connect(NoTls).await?;
        let (notifications, discarded_up_to) = (self.notifications.clone(), self.discarded_up_to.clone());
        let driver = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| server.poll_message(cx)).await {
                if let (AsyncMessage::Notification(message), Some(notifications)) = (message, &notifications)
                {
                    let (channel, payload) = (message.channel().to_owned(), message.payload().to_owned());
                    // The subscriber may have been dropped.
                    let _ = notifications.send(ChannelMessage { generation, channel, payload });
                }
            }
            raise_to(&discarded_up_to, generation);
        }));
        // The SQL functions need `read committed`, and durability needs `synchronous_commit`.
        // `lock_timeout` stops a statement from waiting after its client has timed out.
        let settings = format!(
            "SET default_transaction_isolation = 'read committed'; SET synchronous_commit = on; SET lock_timeout = {}",
            self.destination.request_timeout.as_millis().clamp(1, i32::MAX as u128)
        );
        client.batch_execute(&settings).await?;
        Ok(ServerConnection { generation, client, _driver: driver })
    }

    async fn exchange(
        &self,
        server: &ServerConnection,
        call: &Call<'_>,
        progress: &RequestProgress,
    ) -> Result<Vec<Row>, BackendError> {
        progress.generation.store(server.generation, Ordering::Relaxed);
        progress.sent.store(true, Ordering::Relaxed);
        let rows = server.client.query_typed(call.statement, call.args).await;
        rows.map_err(|error| self.on_error(server, call.what, call.idempotency, error))
    }

    fn on_error(
        &self,
        server: &ServerConnection,
        what: &str,
        idempotency: Idempotency,
        error: Error,
    ) -> BackendError {
        if ErrorClass::of(&error).breaks_connection() {
            self.discard(server.generation);
        }
        backend_error(what, &self.destination.name, error, idempotency)
    }

    /// Discards the request's connection and returns the timeout error.
    fn on_timeout(&self, call: &Call<'_>, limit: Duration, progress: &RequestProgress) -> BackendError {
        let Call { what, idempotency, .. } = call;
        self.discard(progress.generation.load(Ordering::Relaxed));
        let sent = progress.sent.load(Ordering::Relaxed);
        let kind = if sent { idempotency.no_response_kind() } else { BackendErrorKind::Unavailable };
        let message =
            format!("{what}: PostgreSQL at {} did not answer within {limit:?}", self.destination.name);
        BackendError::new(kind, message)
    }

    fn usable_server(&self) -> Option<Arc<ServerConnection>> {
        let current = self.current.lock();
        let discarded_up_to = *self.discarded_up_to.borrow();
        current
            .as_ref()
            .filter(|current| current.generation > discarded_up_to && !current.client.is_closed())
            .cloned()
    }

    /// Stops new requests from using connections up to this generation.
    fn discard(&self, generation: u64) {
        raise_to(&self.discarded_up_to, generation);
        let gone = {
            let mut current = self.current.lock();
            current.take_if(|current| current.generation <= generation)
        };
        drop(gone);
    }

    fn not_connected_error(&self, what: &str) -> BackendError {
        let message = format!("{what}: no connection to PostgreSQL at {} in time", self.destination.name);
        BackendError::new(BackendErrorKind::Unavailable, message)
    }
}

fn raise_to(discarded_up_to: &watch::Sender<u64>, generation: u64) {
    discarded_up_to.send_if_modified(|greatest| {
        let raised = *greatest < generation;
        *greatest = (*greatest).max(generation);
        raised
    });
}
