//! A connection to PostgreSQL that is replaced when it breaks.
//!
//! # Implementation
//!
//! The client pipelines concurrent requests but never reconnects, so [`Connection`] takes care of
//! that:
//!
//! 1. A caller that finds no usable connection connects under the `connect_count` lock, so
//!    concurrent callers share the result.
//! 2. Each connection has a generation. `discarded_up_to` is the highest discarded generation, so a
//!    late failure does not affect a newer connection. It is raised when a connection fails or is
//!    replaced, or when the connection's task exits.
//! 3. In-flight requests keep using the old connection. When the last one finishes, the task is
//!    aborted and the socket closes.
//! 4. While earlier commits are [stalled](Settings::setup_sql), new connections are closed straight
//!    away. This limits the number of server processes left behind.
//! 5. If the wait for the standby is cancelled, a commit succeeds with a warning. The task counts
//!    these warnings before it passes on the end of the reply. A request that overlaps with such a
//!    warning is treated as unanswered.
//! 6. A timeout only marks a connection as *slow*, because closing it would give up its slot in a
//!    full pool or server. The next caller opens a replacement and also sends a probe behind the
//!    unanswered request. Whichever succeeds first wins.
//! 7. A replaced primary may still answer reads, so a connection's task exits when the session
//!    opens a newer connection to a different server.
//! 8. Once the session is open, a connection to another server
//!    [checks for a failover](incarnation) before any caller can use it.
//! 9. The `current` lock is never held across an await.
//!
//! A request returns within its timeout. If it was not sent by then, it was not applied. A request
//! is a single message, so it arrives completely or not at all. A dropped request may have been
//! sent, and the client still reads its reply.

pub(crate) mod dialer;
#[cfg(feature = "tls")]
mod encryption;
mod handshake_pid;
pub(crate) mod inbox;
pub(crate) mod incarnation;
pub(crate) mod route;
pub(crate) mod settings;
pub(crate) mod subscriber;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::backend::sync::Mutex as SyncMutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, SessionOptions, renewal_timeout};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::{AsyncMessage, Client, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;

use self::dialer::{Dialed, Dialer, Instance};
use self::inbox::Inbox;
use self::incarnation::{IncarnationCheck, same_server_sql};
use self::settings::Settings;
use crate::error::{ErrorClass, Idempotency, backend_error};
use crate::reply::Reply;

/// A request: statements that run in a single transaction.
pub(crate) struct Call {
    /// The operation's name for error messages.
    pub(crate) what: &'static str,
    idempotency: Idempotency,
    statements: String,
}

impl Call {
    /// Creates a request that is safe to repeat if the reply is lost: either a read or a
    /// housekeeping write, such as a renewal.
    pub(crate) fn repeatable(what: &'static str, statements: String) -> Self {
        Self { what, idempotency: Idempotency::ReadOnly, statements }
    }

    /// Creates a request whose outcome is indeterminate if the reply is lost.
    pub(crate) fn write(what: &'static str, statements: String) -> Self {
        Self { what, idempotency: Idempotency::AtMostOnce, statements }
    }
}

pub(crate) type Rows = Vec<SimpleQueryRow>;

pub(crate) struct ServerConnection {
    pub(crate) generation: u64,
    pub(crate) is_pooled: bool,
    pub(crate) instance: Instance,
    is_slow: AtomicBool,
    client: Client,
    /// The text that precedes each request.
    prefix: String,
    cancelled_standby_waits: Arc<AtomicU64>,
    _task: AbortOnDropHandle<()>,
}

/// The target and timeouts of a session's connections.
pub(crate) struct Destination {
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) inbox: Arc<Inbox>,
    /// Notified when a connection replaces an earlier connection.
    pub(crate) reconnected: Notify,
    /// The [id](Instance::id) of the server that the newest connection reached.
    pub(crate) instance_id: watch::Sender<String>,
    pub(crate) ttl: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) is_read_only: bool,
    /// Set once the session has checked the server and its schema.
    pub(crate) opened: OnceLock<()>,
    pub(crate) incarnation: IncarnationCheck,
}

impl Destination {
    pub(crate) fn new(dialer: Arc<Dialer>, options: &SessionOptions) -> Self {
        let SessionOptions { ttl, connect_timeout, request_timeout, .. } = *options;
        Self {
            dialer,
            inbox: Arc::default(),
            reconnected: Notify::new(),
            instance_id: watch::Sender::default(),
            ttl,
            connect_timeout,
            request_timeout,
            is_read_only: false,
            opened: OnceLock::new(),
            incarnation: IncarnationCheck::default(),
        }
    }

    /// Returns how long a renewal waits before giving up on its connection. The limit falls shortly
    /// before the next renewal, which must use a new connection.
    fn renewal_time_limit(&self) -> Duration {
        renewal_timeout(self.ttl).mul_f32(0.9)
    }

    /// Returns how long to delay grants after a promotion.
    fn grant_delay(&self) -> Duration {
        if self.dialer.config().accepts_data_loss() { Duration::ZERO } else { self.ttl }
    }

    /// Returns the settings. A commit counts as stalled shortly before a renewal or request gives
    /// up on its connection, so that the replacement connection detects the stall.
    pub(crate) fn settings(&self) -> Settings {
        let stall_threshold = self.renewal_time_limit().min(self.request_timeout).mul_f32(0.8);
        Settings {
            request_timeout: self.request_timeout,
            stall_threshold,
            is_read_only: self.is_read_only,
            is_open: self.opened.get().is_some(),
        }
    }

    /// Returns the error for a request that timed out.
    pub(crate) fn timeout_error(&self, what: &str, kind: BackendErrorKind) -> BackendError {
        BackendError::new(
            kind,
            format!("{what}: PostgreSQL at {} did not answer in time", self.dialer.endpoint()),
        )
    }
}

pub(crate) struct Connection {
    pub(crate) destination: Arc<Destination>,
    current: SyncMutex<Option<Arc<ServerConnection>>>,
    /// The number of connection attempts so far.
    connect_count: Mutex<u64>,
    discarded_up_to: watch::Sender<u64>,
}

impl Connection {
    /// Creates a lazy connection.
    pub(crate) fn new(destination: Arc<Destination>) -> Self {
        Self {
            destination,
            current: SyncMutex::default(),
            connect_count: Mutex::new(0),
            discarded_up_to: watch::Sender::new(0),
        }
    }

    /// Returns the deadline of a request that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.destination.request_timeout
    }

    /// Runs a request within the request timeout.
    pub(crate) async fn run(&self, call: &Call) -> Result<Rows, BackendError> {
        self.run_until(self.deadline(), call).await
    }

    /// Runs a request that calls a single function.
    pub(crate) async fn call(&self, call: &Call) -> Result<Reply, BackendError> {
        let rows = self.run(call).await?;
        Reply::of_call(call.what, &rows)
    }

    pub(crate) async fn run_until(&self, deadline: Instant, call: &Call) -> Result<Rows, BackendError> {
        let server = self.server(deadline, call.what).await?;
        self.run_on(&server, deadline, call).await
    }

    /// Checks for a failover on the current connection. New connections do this themselves.
    pub(crate) async fn check_incarnation(&self, deadline: Instant) -> Result<(), BackendError> {
        let call = IncarnationCheck::call();
        let server = self.server(deadline, call.what).await?;
        let rows = self.run_on(&server, deadline, &call).await?;
        self.destination.incarnation.record(&server.instance.id, &rows, self.destination.grant_delay())
    }

    /// Returns the connection for a renewal.
    pub(crate) async fn server_for_renewal(&self, what: &str) -> Result<Arc<ServerConnection>, BackendError> {
        self.server(Instant::now() + self.destination.renewal_time_limit(), what).await
    }

    /// Runs a renewal and waits up to a TTL for the reply. After the [renewal
    /// timeout](renewal_timeout), later requests use a new connection.
    pub(crate) async fn renew_on(
        &self,
        server: &ServerConnection,
        call: &Call,
    ) -> Result<Rows, BackendError> {
        let mut answer = pin!(self.run_on(server, Instant::now() + self.destination.ttl, call));
        let Ok(outcome) = timeout(self.destination.renewal_time_limit(), &mut answer).await else {
            server.is_slow.store(true, Ordering::Relaxed);
            return answer.await;
        };

        // The session's row may be locked by a stalled renewal, which a new connection detects.
        if outcome.is_err() && !server.is_pooled {
            self.discard(server.generation);
        }
        outcome
    }

    /// Runs a request on `server`, without reconnecting.
    pub(crate) async fn run_on(
        &self,
        server: &ServerConnection,
        deadline: Instant,
        call: &Call,
    ) -> Result<Rows, BackendError> {
        if Instant::now() >= deadline {
            return Err(self.destination.timeout_error(call.what, BackendErrorKind::Unavailable));
        }

        let Ok(outcome) = timeout_at(deadline, self.exchange(server, call)).await else {
            server.is_slow.store(true, Ordering::Relaxed);
            return Err(self.destination.timeout_error(call.what, call.idempotency.no_response_kind()));
        };
        outcome
    }

    /// Returns the current connection, connecting first if necessary.
    pub(crate) async fn server(
        &self,
        deadline: Instant,
        what: &str,
    ) -> Result<Arc<ServerConnection>, BackendError> {
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }

        match timeout_at(deadline, Box::pin(self.replace_server(what))).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.no_connection_error(what)),
        }
    }

    /// Opens a new connection, unless another caller has done so, or the slow connection recovers.
    async fn replace_server(&self, what: &str) -> Result<Arc<ServerConnection>, BackendError> {
        let mut count = self.connect_count.lock().await;
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }

        *count += 1;
        let connecting = timeout(self.destination.connect_timeout, self.connect(what, *count));
        let connected = tokio::select! {
            biased;
            Some(recovered) = self.wait_recovered() => return Ok(recovered),
            connected = connecting => connected.map_err(|_| self.no_connection_error(what))?,
        };
        let server = Arc::new(connected?);

        *self.current.lock() = Some(server.clone());
        self.discard(server.generation - 1);
        if *count > 1 {
            self.destination.reconnected.notify_one();
        }
        Ok(server)
    }

    fn no_connection_error(&self, what: &str) -> BackendError {
        let endpoint = self.destination.dialer.endpoint();
        let message = format!("{what}: could not connect to PostgreSQL at {endpoint} in time");
        BackendError::new(BackendErrorKind::Unavailable, message)
    }

    /// Returns the current connection once it has answered all earlier requests.
    async fn wait_recovered(&self) -> Option<Arc<ServerConnection>> {
        let server = self.current_server()?;
        self.exchange(&server, &Call::repeatable("probe", "SELECT".to_owned())).await.ok()?;
        Some(server)
    }

    /// Waits until the connection of this generation is discarded.
    pub(crate) async fn wait_broken(&self, generation: u64) {
        // The sender lives as long as the `Connection`.
        let _ =
            self.discarded_up_to.subscribe().wait_for(|discarded| *discarded >= generation).await.map(drop);
    }

    async fn connect(&self, what: &str, generation: u64) -> Result<ServerConnection, BackendError> {
        let Destination { dialer, inbox, instance_id, incarnation, .. } = &*self.destination;

        let inbox = inbox.clone();
        let cancelled_standby_waits = Arc::new(AtomicU64::new(0));
        let cancelled = cancelled_standby_waits.clone();
        let on_message = move |message| match message {
            AsyncMessage::Notification(notification) => inbox.deliver(generation, notification.payload()),
            // The text of the warning depends on the server's language.
            AsyncMessage::Notice(notice) if notice.file() == Some("syncrep.c") => {
                cancelled.fetch_add(1, Ordering::SeqCst);
            }
            _ => {}
        };

        let settings = self.destination.settings();
        let Dialed { client, is_pooled, instance, task } = dialer.dial(what, settings, on_message).await?;
        instance_id.send_replace(instance.id.clone());

        let own_id = instance.id.clone();
        let mut newest_id = instance_id.subscribe();
        let discarded_up_to = self.discarded_up_to.clone();
        let _task = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::select! {
                _ = task => {}
                _ = newest_id.wait_for(|id| *id != own_id) => {}
            }
            raise_to(&discarded_up_to, generation);
        }));

        let mut prefix = settings.request_prefix(is_pooled);
        if is_pooled && !settings.is_read_only {
            prefix += &same_server_sql(&instance.id);
        }

        let is_slow = AtomicBool::new(false);
        let server = ServerConnection {
            generation,
            is_pooled,
            instance,
            is_slow,
            client,
            prefix,
            cancelled_standby_waits,
            _task,
        };

        let is_other_server = settings.is_open && !incarnation.covers(&server.instance.id);
        if is_other_server && !settings.is_read_only {
            let rows = self.exchange(&server, &IncarnationCheck::call()).await?;
            incarnation.record(&server.instance.id, &rows, self.destination.grant_delay())?;
        }
        Ok(server)
    }

    async fn exchange(&self, server: &ServerConnection, call: &Call) -> Result<Rows, BackendError> {
        let Call { what, idempotency, statements } = call;
        let endpoint = self.destination.dialer.endpoint();

        let cancelled_before = server.cancelled_standby_waits.load(Ordering::SeqCst);
        let reply = server.client.simple_query(&[&server.prefix[..], statements].concat()).await;
        let messages = match reply {
            Ok(messages) => messages,
            Err(error) => {
                if ErrorClass::of(&error).breaks_connection() {
                    self.discard(server.generation);
                }
                return Err(backend_error(what, endpoint, error, *idempotency));
            }
        };

        if server.cancelled_standby_waits.load(Ordering::SeqCst) != cancelled_before {
            let message =
                format!("{what}: PostgreSQL at {endpoint} stopped waiting for its synchronous standby");
            return Err(BackendError::new(idempotency.no_response_kind(), message));
        }

        server.is_slow.store(false, Ordering::Relaxed);
        Ok(rows(messages))
    }

    fn usable_server(&self) -> Option<Arc<ServerConnection>> {
        let server = self.current_server()?;
        if server.is_slow.load(Ordering::Relaxed) {
            return None;
        }
        Some(server)
    }

    /// Returns the current connection, even if it is slow, without connecting.
    pub(crate) fn current_server(&self) -> Option<Arc<ServerConnection>> {
        let current = self.current.lock();
        let discarded_up_to = *self.discarded_up_to.borrow();

        let server = current.as_ref()?;
        if server.generation <= discarded_up_to || server.client.is_closed() {
            return None;
        }
        Some(server.clone())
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
}

/// Collects the rows from all statements in a request.
fn rows(messages: Vec<SimpleQueryMessage>) -> Rows {
    let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
    messages.into_iter().filter_map(row).collect()
}

fn raise_to(discarded_up_to: &watch::Sender<u64>, generation: u64) {
    discarded_up_to.send_if_modified(|greatest| {
        let raised = *greatest < generation;
        *greatest = (*greatest).max(generation);
        raised
    });
}
