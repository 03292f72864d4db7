//! A session's connection to the current primary.
//!
//! # Implementation
//!
//! The `redis` crate's connection is multiplexed but never reconnects. [`Connection`] replaces it
//! when needed:
//!
//! 1. A caller that finds no open connection connects under the `connect_count` lock, so concurrent
//!    callers share the result. The [topology](crate::connection::topology) names the primary.
//! 2. A connection is discarded after a failure, a timeout, or a reply from a Redis replica or the
//!    wrong cluster node. Requests in flight keep using it.
//! 3. Discarding compares generations, so a late failure does not affect a newer connection.
//! 4. The `current` lock is never held across an await.
//! 5. A [wait connection](replication) belongs to a generation. It is opened on demand, to the same
//!    server. A failed request on either connection discards both.
//!
//! For requests:
//!
//! 1. A request ends within its timeout. If it was not sent by then, it was not applied.
//! 2. A dropped request may have been sent. Its reply is still read.
//! 3. A request is retried only if a cluster node reports that the keys have moved or are moving.
//! 4. `ASK` redirects are not followed during a slot migration. The scripts read undeclared session
//!    keys, and a key not yet migrated would look like an expired session.

pub(crate) mod address;
mod diagnosis;
pub(crate) mod dialer;
mod read_after_write;
pub(crate) mod replication;
pub(crate) mod subscriber;
pub(crate) mod topology;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::sync::Mutex as SyncMutex;
use leasehold_core::{BackendError, BackendErrorKind, Backoff, Namespace, renewal_timeout};
use redis::aio::PubSub;
use redis::{Cmd, FromRedisValue, RedisError, Script, Value};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use self::dialer::{Dialer, OpenClient};
use self::replication::{Receipt, WaitConnection};
use self::topology::Topology;
use crate::error::{ErrorClass, Idempotency, backend_error, corrupt};
use crate::server_settings::ServerSettings;

/// A script's reply: status words and values.
pub(crate) type Reply = Vec<Vec<u8>>;

/// A script with its keys and arguments.
pub(crate) struct Call<'a> {
    /// The operation's name for error messages.
    pub(crate) what: &'static str,
    pub(crate) effect: Idempotency,
    pub(crate) script: &'a Script,
    pub(crate) keys: &'a [&'a str],
    pub(crate) args: &'a [&'a [u8]],
}

#[derive(Clone)]
struct ServerConnection {
    generation: u64,
    endpoint: Arc<str>,
    opened: Arc<OpenClient>,
    wait_connection: Arc<Mutex<Option<Arc<WaitConnection>>>>,
}

/// A command, and the way to send it.
struct Request<'a> {
    what: &'a str,
    effect: Idempotency,
    command: &'a Cmd,
    /// The script to load if the server does not know it.
    script: Option<&'a Script>,
    /// `true` to use the wait connection.
    is_confirmed: bool,
}

pub(crate) struct Connection {
    dialer: Dialer,
    topology: Topology,
    name: String,
    connect_timeout: Duration,
    request_timeout: Duration,
    current: SyncMutex<Option<ServerConnection>>,
    /// The number of connections made so far.
    connect_count: Mutex<u64>,
    /// The generation and endpoint of the newest connection.
    newest: watch::Sender<(u64, Option<Arc<str>>)>,
}

#[derive(Default)]
struct RequestProgress {
    /// The generation of the connection from whose server a reply is pending.
    generation: Option<u64>,
    /// `true` if the request itself was sent.
    is_sent: bool,
    /// The last refusal of the request.
    refusal: Option<BackendError>,
}

impl Connection {
    /// Creates a lazy connection to the primary that serves `namespace`.
    pub(crate) fn new(
        dialer: Dialer,
        namespace: &Namespace,
        connect_timeout: Duration,
        request_timeout: Duration,
    ) -> Self {
        let (topology, name) = (Topology::of(dialer.config(), namespace), dialer.config().endpoint());
        let (current, connect_count, newest) =
            (SyncMutex::default(), Mutex::default(), watch::Sender::default());
        Self { dialer, topology, name, connect_timeout, request_timeout, current, connect_count, newest }
    }

    /// Returns the description of the service for error messages.
    pub(crate) fn endpoint(&self) -> &str {
        &self.name
    }

    /// Returns the number of connections made so far.
    pub(crate) fn generation(&self) -> u64 {
        self.newest.borrow().0
    }

    /// Waits until the generation exceeds `before`, and returns the new generation.
    pub(crate) async fn wait_reconnected(&self, before: u64) -> u64 {
        let mut newest = self.newest.subscribe();
        // The sender lives as long as the `Connection`.
        newest.wait_for(|(generation, _)| *generation > before).await.map_or(before, |newest| newest.0)
    }

    /// Waits until requests go to a different server than `here`.
    pub(crate) async fn wait_server_changed(&self, here: &str) {
        let mut newest = self.newest.subscribe();
        let elsewhere = |there: &Option<Arc<str>>| there.as_deref().is_some_and(|there| there != here);
        let _ = newest.wait_for(|(_, there)| elsewhere(there)).await.map(drop);
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Runs a script within the request timeout.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Reply, BackendError> {
        self.run_within(self.request_timeout, call).await
    }

    /// Runs a script like [`Connection::run`], within `limit`.
    pub(crate) async fn run_within(&self, limit: Duration, call: &Call<'_>) -> Result<Reply, BackendError> {
        self.run_script(limit, call, false).await.map(|(reply, _)| reply)
    }

    /// Runs a script whose writes the caller can await at the Redis replicas, all within `limit`.
    pub(crate) async fn run_with_receipt(
        &self,
        limit: Duration,
        call: &Call<'_>,
    ) -> Result<(Reply, Receipt), BackendError> {
        let deadline = Instant::now() + limit;
        let (reply, connection) = self.run_script(limit, call, self.needs_replicas()).await?;
        Ok((reply, Receipt { connection, deadline }))
    }

    /// Returns `true` if Redis replicas must confirm grants and writes.
    pub(crate) fn needs_replicas(&self) -> bool {
        self.dialer.config().required_replicas() > 0
    }

    async fn run_script(
        &self,
        limit: Duration,
        call: &Call<'_>,
        is_confirmed: bool,
    ) -> Result<(Reply, Option<Arc<WaitConnection>>), BackendError> {
        let &Call { what, effect, script, keys, args } = call;
        let words = keys.iter().map(|key| key.len()).chain(args.iter().map(|arg| arg.len()));
        let mut command = Cmd::with_capacity(keys.len() + args.len() + 3, words.sum::<usize>() + 64);
        command.arg("EVALSHA").arg(script.get_hash()).arg(keys.len()).arg(keys).arg(args);
        let request = Request { what, effect, command: &command, script: Some(script), is_confirmed };
        match self.exchange(limit, &request).await {
            Err(error) => Err(self.diagnose(error, keys).await),
            replied => replied,
        }
    }

    /// Runs a renewal script and waits up to `ttl` for the reply. After the [renewal
    /// timeout](renewal_timeout), later requests use a new connection.
    pub(crate) async fn renew(&self, ttl: Duration, call: &Call<'_>) -> Result<Reply, BackendError> {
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

    pub(crate) async fn server_settings(&self) -> Result<ServerSettings, BackendError> {
        const WHAT: &str = "opening of a session";
        let endpoint = self.get_or_connect(WHAT).await?.endpoint;
        let info: String = self.read(WHAT, &redis::cmd("INFO")).await?;
        if info.lines().any(|line| line.trim() == "redis_mode:sentinel") {
            let kind = BackendErrorKind::InvalidConfig;
            let message = format!("{WHAT}: Redis at {endpoint} is a sentinel");
            let remedy = "name the primary that it watches: redis+sentinel://HOST:PORT/PRIMARY/NAMESPACE";
            return Err(BackendError::new(kind, message).with_remedy(kind, remedy));
        }
        let mut get = redis::cmd("CONFIG");
        get.arg("GET").arg("appendfsync");
        // Many services forbid `CONFIG`. The value is only used for reports.
        let reply: Result<Vec<String>, _> = self.read(WHAT, &get).await;
        let append_fsync = reply.ok().and_then(|reply| reply.into_iter().nth(1));
        ServerSettings::parse(&endpoint, &info, append_fsync).ok_or_else(|| corrupt(WHAT))
    }

    /// Rejects a server that cannot give the session's guarantees.
    pub(crate) async fn check_server(&self) -> Result<(), BackendError> {
        let settings = self.server_settings().await?;
        settings.check(self.topology.is_cluster(), self.dialer.config().accepts_eviction())?;
        if self.needs_replicas() {
            const WHAT: &str = "opening of a session";
            self.wait_connection(WHAT, &self.get_or_connect(WHAT).await?).await?;
        }
        Ok(())
    }

    /// Reads some fields of a hash.
    pub(crate) async fn read_hash_fields(
        &self,
        what: &'static str,
        key: &str,
        fields: &[&str],
    ) -> Result<Vec<Option<Vec<u8>>>, BackendError> {
        let mut command = redis::cmd("HMGET");
        command.arg(key).arg(fields);
        match self.read(what, &command).await {
            Err(error) => Err(self.diagnose(error, &[key]).await),
            read => read,
        }
    }

    /// Opens a subscription connection to the current server. Also returns the endpoint.
    pub(crate) async fn open_subscriber(&self) -> Result<(PubSub, Arc<str>), BackendError> {
        const WHAT: &str = "subscription";
        let endpoint = self.get_or_connect(WHAT).await?.endpoint;
        let opening = self.dialer.open_subscriber(WHAT, &endpoint);
        let opened = timeout(self.connect_timeout, opening).await;
        let subscriber = opened.unwrap_or_else(|_| Err(self.not_connected_error(WHAT)))?;
        Ok((subscriber, endpoint))
    }

    /// Sends a command that changes nothing.
    async fn read<T: FromRedisValue>(&self, what: &str, command: &Cmd) -> Result<T, BackendError> {
        let request =
            Request { what, effect: Idempotency::ReadOnly, command, script: None, is_confirmed: false };
        self.exchange(self.request_timeout, &request).await.map(|(reply, _)| reply)
    }

    /// Returns the reply, and the wait connection if the request used it.
    async fn exchange<T: FromRedisValue>(
        &self,
        limit: Duration,
        request: &Request<'_>,
    ) -> Result<(T, Option<Arc<WaitConnection>>), BackendError> {
        let &Request { what, effect, command, script, is_confirmed } = request;
        let progress = SyncMutex::new(RequestProgress::default());
        let at = || progress.lock();
        let exchange = async {
            let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
            loop {
                let server = self.get_or_connect(what).await?;
                at().generation = Some(server.generation);
                let waiting =
                    if is_confirmed { Some(self.wait_connection(what, &server).await?) } else { None };
                let client = waiting.as_ref().map_or(&server.opened, |waiting| &waiting.opened);
                at().is_sent = true;
                let error = match send(client, command, script).await {
                    Ok(value) => {
                        return Ok((redis::from_redis_value(value).map_err(|_| corrupt(what))?, waiting));
                    }
                    Err(error) => error,
                };
                let class = ErrorClass::of(&error);
                if class.breaks_connection() {
                    self.discard(server.generation);
                }
                if class == ErrorClass::WrongServer {
                    self.topology.on_moved(&server.endpoint, error.detail().unwrap_or_default());
                }
                let error = backend_error(what, &server.endpoint, error, effect);
                if !matches!(class, ErrorClass::WrongServer | ErrorClass::SlotMigrating) {
                    return Err(error);
                }
                *at() = RequestProgress { refusal: Some(error), ..RequestProgress::default() };
                sleep(backoff.next_delay()).await;
            }
        };
        if let Ok(replied) = timeout(limit, exchange).await {
            return replied;
        }
        let progress = progress.into_inner();
        Err(match progress {
            RequestProgress { generation: Some(generation), is_sent, .. } => {
                self.discard(generation);
                let message = format!("{what}: Redis at {} did not answer within {limit:?}", self.name);
                let kind = if is_sent { effect.no_response_kind() } else { BackendErrorKind::Unavailable };
                BackendError::new(kind, message)
            }
            RequestProgress { refusal: Some(refusal), .. } => refusal,
            RequestProgress { .. } => self.not_connected_error(what),
        })
    }

    async fn get_or_connect(&self, what: &str) -> Result<ServerConnection, BackendError> {
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        let mut connect_count = self.connect_count.lock().await;
        if let Some(current) = self.usable_server() {
            return Ok(current);
        }
        let connected = timeout(self.connect_timeout, self.connect(what)).await;
        let (opened, endpoint) = connected.unwrap_or_else(|_| Err(self.not_connected_error(what)))?;
        *connect_count += 1;
        let server = ServerConnection {
            generation: *connect_count,
            endpoint: endpoint.into(),
            opened: Arc::new(opened),
            wait_connection: Arc::default(),
        };
        *self.current.lock() = Some(server.clone());
        self.newest.send_replace((server.generation, Some(server.endpoint.clone())));
        Ok(server)
    }

    /// Returns the server's wait connection, and opens it if needed. The caller sets the timeout.
    async fn wait_connection(
        &self,
        what: &str,
        server: &ServerConnection,
    ) -> Result<Arc<WaitConnection>, BackendError> {
        let mut current = server.wait_connection.lock().await;
        if let Some(current) = current.as_ref().filter(|current| current.try_reuse()) {
            return Ok(current.clone());
        }
        let opened = self.dialer.open(what, &server.endpoint).await;
        // The server may be gone without closing the main connection. If it only refuses new
        // connections, the session needs the main connection for its renewals.
        if opened.is_err()
            && server.opened.request(&redis::cmd("PING")).await.is_err_and(|error| error.is_io_error())
        {
            self.discard(server.generation);
        }
        let replicas = self.dialer.config().required_replicas();
        let opened =
            WaitConnection::new(opened?, server.endpoint.clone(), replicas, self.request_timeout).await?;
        Ok(current.insert(Arc::new(opened)).clone())
    }

    /// Connects to the current primary.
    async fn connect(&self, what: &str) -> Result<(OpenClient, String), BackendError> {
        // A silent sentinel or node must not use up the whole timeout.
        let endpoint = self.topology.primary(&self.dialer, what, self.connect_timeout / 3).await?;
        let opening = async {
            let opened = self.dialer.open(what, &endpoint).await?;
            self.topology.check(what, &endpoint, &opened).await?;
            Ok(opened)
        };
        // The advertised primary may be unreachable. A shorter timeout lets the error name the
        // primary instead of the servers that replied.
        let limit = if endpoint == self.name { Duration::MAX } else { self.connect_timeout / 2 };
        let opened = timeout(limit, opening).await.unwrap_or_else(|_| {
            let message = format!("{what}: Redis at {endpoint} did not answer");
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        });
        let opened = opened.map_err(|error| match error.remedy() {
            None if endpoint != self.name => {
                let remedy =
                    format!("{} names it as the primary; see whether it is reached from here", self.name);
                error.with_remedy(BackendErrorKind::Unavailable, &remedy)
            }
            _ => error,
        })?;
        Ok((opened, endpoint))
    }

    fn usable_server(&self) -> Option<ServerConnection> {
        self.current.lock().as_ref().filter(|current| !current.opened.is_closed()).cloned()
    }

    /// Returns `true` if a connection exists and is not known to be closed.
    pub(crate) fn is_connected(&self) -> bool {
        self.usable_server().is_some()
    }

    /// Stops new requests from using the connection of this generation.
    fn discard(&self, generation: u64) {
        self.current.lock().take_if(|current| current.generation == generation);
    }

    fn not_connected_error(&self, what: &str) -> BackendError {
        let message = format!("{what}: no connection to Redis at {} in time", self.name);
        let error = BackendError::new(BackendErrorKind::Unavailable, message);
        // A server without TLS waits for the end of a line.
        #[cfg(feature = "tls")]
        if self.dialer.config().tls_config().is_some() {
            let remedy = "see whether the server runs and is reached from here, and whether this port uses TLS; without TLS the URL begins with redis://";
            return error.with_remedy(BackendErrorKind::Unavailable, remedy);
        }
        error
    }
}

/// Sends a command. If the server does not know the script, loads the script and resends.
async fn send(client: &OpenClient, command: &Cmd, script: Option<&Script>) -> Result<Value, RedisError> {
    match (client.request(command).await, script) {
        (Err(error), Some(script)) if ErrorClass::of(&error) == ErrorClass::UnknownScript => {
            // If loading fails, the script has not run.
            script.load_async(&mut client.client.clone()).await?;
            client.request(command).await
        }
        (replied, _) => replied,
    }
}
