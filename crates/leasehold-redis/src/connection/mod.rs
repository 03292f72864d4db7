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
//!
//! For requests:
//!
//! 1. A request ends within its timeout. If it was not sent by then, it was not applied.
//! 2. A dropped request may have been sent. Its reply is still read.
//! 3. A request is retried only if a cluster node reports that the keys have moved or are moving.
//! 4. `ASK` redirects are not followed during a slot migration. The scripts read undeclared session
//!    keys, and a key not yet migrated would look like an expired session.

pub(crate) mod address;
pub(crate) mod dialer;
mod read_after_write;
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
use tokio::time::{sleep, timeout};

use self::dialer::{Dialer, OpenClient};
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
    /// The generation of the connection on which a reply is pending.
    sent: Option<u64>,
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
        let Call { what, effect, script, keys, args } = call;
        let words = keys.iter().map(|key| key.len()).chain(args.iter().map(|arg| arg.len()));
        let mut command = Cmd::with_capacity(keys.len() + args.len() + 3, words.sum::<usize>() + 64);
        command.arg("EVALSHA").arg(script.get_hash()).arg(keys.len()).arg(*keys).arg(*args);
        let replied = self.exchange(limit, what, *effect, &command, Some(script)).await;
        match replied {
            Err(error) if error.kind() == BackendErrorKind::Corrupt => {
                Err(self.diagnose_key_types(error, keys).await)
            }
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
        let limit = self.request_timeout;
        let endpoint = self.get_or_connect(WHAT).await?.endpoint;
        let info: String =
            self.exchange(limit, WHAT, Idempotency::ReadOnly, &redis::cmd("INFO"), None).await?;
        if info.lines().any(|line| line.trim() == "redis_mode:sentinel") {
            let kind = BackendErrorKind::InvalidConfig;
            let message = format!("{WHAT}: Redis at {endpoint} is a sentinel");
            let remedy = "name the primary that it watches: redis+sentinel://HOST:PORT/PRIMARY/NAMESPACE";
            return Err(BackendError::new(kind, message).with_remedy(kind, remedy));
        }
        let mut get = redis::cmd("CONFIG");
        get.arg("GET").arg("appendfsync");
        // Many services forbid `CONFIG`. The value is only used for reports.
        let reply: Result<Vec<String>, _> =
            self.exchange(limit, WHAT, Idempotency::ReadOnly, &get, None).await;
        let append_fsync = reply.ok().and_then(|reply| reply.into_iter().nth(1));
        ServerSettings::parse(&endpoint, &info, append_fsync).ok_or_else(|| corrupt(WHAT))
    }

    /// Rejects a server that cannot give the session's guarantees.
    pub(crate) async fn check_server(&self) -> Result<(), BackendError> {
        let settings = self.server_settings().await?;
        settings.check(self.topology.is_cluster(), self.dialer.config().accepts_eviction())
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
        match self.exchange(self.request_timeout, what, Idempotency::ReadOnly, &command, None).await {
            Err(error) if error.kind() == BackendErrorKind::Corrupt => {
                Err(self.diagnose_key_types(error, &[key]).await)
            }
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

    async fn exchange<T: FromRedisValue>(
        &self,
        limit: Duration,
        what: &str,
        effect: Idempotency,
        command: &Cmd,
        script: Option<&Script>,
    ) -> Result<T, BackendError> {
        let progress = SyncMutex::new(RequestProgress::default());
        let at = || progress.lock();
        let exchange = async {
            let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
            loop {
                let server = self.get_or_connect(what).await?;
                at().sent = Some(server.generation);
                let error = match request(&server, command, script).await {
                    Ok(value) => return redis::from_redis_value(value).map_err(|_| corrupt(what)),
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
                *at() = RequestProgress { sent: None, refusal: Some(error) };
                sleep(backoff.next_delay()).await;
            }
        };
        if let Ok(replied) = timeout(limit, exchange).await {
            return replied;
        }
        let progress = progress.into_inner();
        Err(match progress {
            RequestProgress { sent: Some(generation), .. } => {
                self.discard(generation);
                let message = format!("{what}: Redis at {} did not answer within {limit:?}", self.name);
                BackendError::new(effect.no_response_kind(), message)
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
        };
        *self.current.lock() = Some(server.clone());
        self.newest.send_replace((server.generation, Some(server.endpoint.clone())));
        Ok(server)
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

    /// Adds the names of keys with a wrong type to a `Corrupt` error.
    async fn diagnose_key_types(&self, error: BackendError, keys: &[&str]) -> BackendError {
        let mut odd = Vec::new();
        for key in keys {
            let mut command = redis::cmd("TYPE");
            command.arg(key);
            let reply: Result<String, _> = self
                .exchange(
                    self.request_timeout,
                    "check of a key's type",
                    Idempotency::ReadOnly,
                    &command,
                    None,
                )
                .await;
            match reply {
                Ok(kind) if kind != "none" && kind != expected_key_type(key) => {
                    odd.push(format!("{key} is a {kind}"))
                }
                Ok(_) => {}
                Err(_) => return error,
            }
        }
        odd.retain(|key| !error.message().contains(key));
        let found = [&[error.message().to_owned()], &*odd].concat().join(", ");
        let remedy = "another program has written there: remove its keys, or use another namespace";
        BackendError::new(BackendErrorKind::Corrupt, found)
            .with_remedy(BackendErrorKind::Corrupt, remedy)
            .with_source(error)
    }
}

fn expected_key_type(key: &str) -> &'static str {
    // The database number may follow the namespace.
    let name = key.split_once('}').and_then(|(_, rest)| rest.split_once(':')).map_or(key, |(_, name)| name);
    match name.split(':').next().unwrap_or_default() {
        "index" | "sessions" => "zset",
        "entries" | "register" => "hash",
        _ => "string",
    }
}

/// Sends a command. If the server does not know the script, loads the script and resends.
async fn request(
    server: &ServerConnection,
    command: &Cmd,
    script: Option<&Script>,
) -> Result<Value, RedisError> {
    let client = &server.opened;
    match (client.request(command).await, script) {
        (Err(error), Some(script)) if ErrorClass::of(&error) == ErrorClass::UnknownScript => {
            // If loading fails, the script has not run.
            script.load_async(&mut client.client.clone()).await?;
            client.request(command).await
        }
        (replied, _) => replied,
    }
}
