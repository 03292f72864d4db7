//! A way to PostgreSQL: one connection at a time, made anew when it breaks.
//!
//! # Implementation
//!
//! The client takes any number of requests at once and sends them one behind the other; it never reconnects. So a [`Connection`] owns the
//! connection and replaces it: whoever finds none that is usable makes one, under the lock of `connect_count`, so that many who find none make one. Connections are
//! numbered. `discarded_up_to` is the greatest number that is not used any more, raised by whoever finds a connection broken or silent and by the task that
//! drives it when it ends; a late failure of an old one leaves its successor alone. Requests on their way keep the old one until they end; with the last of
//! them its task is aborted and the socket closed. The lock of `current` is never held across an await.
//!
//! A request ends within its limit. What had not been sent by then was certainly not applied; what was sent is one message, so it arrives whole or not at all. A
//! request that is dropped may have been sent; the client goes on reading its answer.

pub(crate) mod subscriber;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::sync::Mutex as SyncMutex;
use leasehold_core::{BackendError, BackendErrorKind, renewal_timeout};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Row};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{ErrorClass, Idempotency, backend_error, dial_error};

/// A value and its type, which the server is told with the statement: it is parsed and executed in one round trip.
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

/// A statement and what it is called with.
pub(crate) struct Call<'a> {
    /// What it does, for errors.
    pub(crate) what: &'static str,
    pub(crate) effect: Idempotency,
    pub(crate) statement: &'static str,
    pub(crate) args: &'a [Arg<'a>],
}

/// A notification, and the number of the connection that it came over.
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

/// Where a `Connection` leads, and how long it may take.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) config: Arc<Config>,
    pub(crate) name: Arc<str>,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
}

pub(crate) struct Connection {
    destination: Destination,
    /// Where notifications go, if the `Connection` listens to any.
    notifications: Option<mpsc::UnboundedSender<ChannelMessage>>,
    current: SyncMutex<Option<Arc<ServerConnection>>>,
    /// How many connections were made.
    connect_count: Mutex<u64>,
    discarded_up_to: watch::Sender<u64>,
}

/// How far a request has come.
#[derive(Default)]
struct RequestProgress {
    /// The connection that it uses; 0 while there is none.
    generation: AtomicU64,
    /// Whether the server may have got it.
    sent: AtomicBool,
}

impl Connection {
    /// Connects to nothing yet.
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
        }
    }

    pub(crate) fn destination(&self) -> &Destination {
        &self.destination
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.destination.request_timeout
    }

    /// Runs a statement, within the request time-out.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Vec<Row>, BackendError> {
        self.run_within(self.destination.request_timeout, call).await
    }

    /// As [`Connection::run`], with a limit of its own.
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

    /// Runs a statement that renews for `ttl`, and waits as long for its answer. After the [renewal timeout](renewal_timeout), other requests take another
    /// connection.
    pub(crate) async fn renew(&self, ttl: Duration, call: &Call<'_>) -> Result<Vec<Row>, BackendError> {
        // A little earlier than the next renewal is sent, which is to take another connection.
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

    /// Runs a statement over this connection and no other.
    pub(crate) async fn run_on(
        &self,
        server: &ServerConnection,
        call: &Call<'_>,
    ) -> Result<Vec<Row>, BackendError> {
        let (progress, limit) = (RequestProgress::default(), self.destination.request_timeout);
        let running = self.exchange(server, call, &progress);
        timeout(limit, running).await.unwrap_or_else(|_| Err(self.on_timeout(call, limit, &progress)))
    }

    /// Runs statements without arguments that make something ready.
    pub(crate) async fn run_setup(&self, what: &'static str, statements: &str) -> Result<(), BackendError> {
        let server = self.get_or_connect(what).await?;
        let made = server.client.batch_execute(statements).await;
        made.map_err(|error| self.on_error(&server, what, Idempotency::ReadOnly, error))
    }

    /// The connection, or a new one.
    pub(crate) async fn get_or_connect(&self, what: &str) -> Result<Arc<ServerConnection>, BackendError> {
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        let mut made = self.connect_count.lock().await;
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        *made += 1;
        let connected = timeout(self.destination.connect_timeout, self.connect(*made)).await;
        let connected = connected.map_err(|_| self.not_connected_error(what))?;
        let server = Arc::new(connected.map_err(|error| dial_error(what, &self.destination.name, error))?);
        *self.current.lock() = Some(server.clone());
        Ok(server)
    }

    /// Resolves once that connection is not used any more.
    pub(crate) async fn wait_broken(&self, generation: u64) {
        // The sender is there as long as the `Connection` is.
        let _ = self
            .discarded_up_to
            .subscribe()
            .wait_for(|discarded_up_to| *discarded_up_to >= generation)
            .await
            .map(drop);
    }

    async fn connect(&self, generation: u64) -> Result<ServerConnection, Error> {
        let (client, mut server) = self.destination.config.connect(NoTls).await?;
        let (notifications, discarded_up_to) = (self.notifications.clone(), self.discarded_up_to.clone());
        let driver = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| server.poll_message(cx)).await {
                if let (AsyncMessage::Notification(message), Some(notifications)) = (message, &notifications)
                {
                    let (channel, payload) = (message.channel().to_owned(), message.payload().to_owned());
                    // Without subscriptions it is not read.
                    let _ = notifications.send(ChannelMessage { generation, channel, payload });
                }
            }
            raise_to(&discarded_up_to, generation);
        }));
        // The functions of the layout are void at another isolation, and promises at another commit; and nothing runs on for a
        // client that has given up.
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
        rows.map_err(|error| self.on_error(server, call.what, call.effect, error))
    }

    fn on_error(
        &self,
        server: &ServerConnection,
        what: &str,
        effect: Idempotency,
        error: Error,
    ) -> BackendError {
        if ErrorClass::of(&error).breaks_connection() {
            self.discard(server.generation);
        }
        backend_error(what, &self.destination.name, error, effect)
    }

    /// Nobody answered in time.
    fn on_timeout(&self, call: &Call<'_>, limit: Duration, progress: &RequestProgress) -> BackendError {
        let Call { what, effect, .. } = call;
        self.discard(progress.generation.load(Ordering::Relaxed));
        let sent = progress.sent.load(Ordering::Relaxed);
        let kind = if sent { effect.no_response_kind() } else { BackendErrorKind::Unavailable };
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

    /// Nobody begins to use that connection any more, nor an older one.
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
