//! The way to Redis of one session.
//!
//! # Implementation
//!
//! A connection ([`crate::connection::direct`], or the client's own by TLS) takes any number of requests at once and answers each,
//! but it never reconnects. So a [`Connection`] owns the connection and replaces it: whoever finds none, or one whose task
//! has ended, makes a new one, under the lock of `connect_count`, so that many who find none make one. It leads to the server
//! that is the primary then, by the word of the [topology](crate::connection::topology). A connection that failed a request, did
//! not answer one in time, or answered as a replica or a node without our keys does, is given up by its number: a
//! late failure of an old one leaves its successor alone. Requests in flight keep the old one until they end. The
//! lock of `current` is never held across an await.
//!
//! A request ends within its limit. What had not been sent by then was certainly not applied. A request that is
//! dropped may have been sent; its answer is read all the same. One that a node of a cluster refuses because
//! its keys are elsewhere, or about to be, is sent again within the limit, and nothing else is. While a slot is being
//! moved, nothing is sent to the node that it is moved to (`ASK` is not followed): our scripts also look at keys that
//! they are not given, by which sessions are known to live, and one that has not arrived there yet would count as gone.

pub(crate) mod address;
pub(crate) mod dialer;
mod direct;
pub(crate) mod resp_parser;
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

/// What a script answers: words and values.
pub(crate) type Reply = Vec<Vec<u8>>;

/// A script and what it is called with.
pub(crate) struct Call<'a> {
    /// What it does, for errors.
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
    /// How many connections were made.
    connect_count: Mutex<u64>,
    /// The number of the newest one, and where it leads.
    newest: watch::Sender<(u64, Option<Arc<str>>)>,
}

/// How far a request has come.
#[derive(Default)]
struct RequestProgress {
    /// The connection over which it was sent and not answered yet.
    sent: Option<u64>,
    /// Why it was not applied so far.
    refusal: Option<BackendError>,
}

impl Connection {
    /// To the primary that has the keys of this namespace. Connects to nothing yet.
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

    /// What is called Redis in errors.
    pub(crate) fn endpoint(&self) -> &str {
        &self.name
    }

    /// How many connections the session's requests have gone over.
    pub(crate) fn generation(&self) -> u64 {
        self.newest.borrow().0
    }

    /// Resolves once there have been more connections than `before`, with their number.
    pub(crate) async fn wait_reconnected(&self, before: u64) -> u64 {
        let mut newest = self.newest.subscribe();
        // The sender is there as long as the `Connection` is.
        newest.wait_for(|(generation, _)| *generation > before).await.map_or(before, |newest| newest.0)
    }

    /// Resolves once the session's requests go to another server than this one.
    pub(crate) async fn wait_server_changed(&self, here: &str) {
        let mut newest = self.newest.subscribe();
        let elsewhere = |there: &Option<Arc<str>>| there.as_deref().is_some_and(|there| there != here);
        let _ = newest.wait_for(|(_, there)| elsewhere(there)).await.map(drop);
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Runs a script, within the request time-out.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Reply, BackendError> {
        self.run_within(self.request_timeout, call).await
    }

    /// As [`Connection::run`], with a limit of its own.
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

    /// Runs a script that renews for `ttl`, and waits as long for its answer. After the [renewal timeout](renewal_timeout), other requests take another
    /// connection.
    pub(crate) async fn renew(&self, ttl: Duration, call: &Call<'_>) -> Result<Reply, BackendError> {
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

    /// What the server says of itself.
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
        // Many services do not allow it, and nothing depends on it but what is reported.
        let reply: Result<Vec<String>, _> =
            self.exchange(limit, WHAT, Idempotency::ReadOnly, &get, None).await;
        let append_fsync = reply.ok().and_then(|reply| reply.into_iter().nth(1));
        ServerSettings::parse(&endpoint, &info, append_fsync).ok_or_else(|| corrupt(WHAT))
    }

    /// Refuses a server over which the session would break what is promised.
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

    /// A connection of its own for subscriptions, to the server that the session's requests go to, and where that is.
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

    /// The connection, or a new one.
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

    /// Connects to whichever server is the primary now.
    async fn connect(&self, what: &str) -> Result<(OpenClient, String), BackendError> {
        // Who says nothing must leave time for the others, and for the primary.
        let endpoint = self.topology.primary(&self.dialer, what, self.connect_timeout / 3).await?;
        let opening = async {
            let mut opened = self.dialer.open(what, &endpoint).await?;
            self.topology.check(what, &endpoint, &mut opened.client).await?;
            Ok(opened)
        };
        // What is told to be the primary may be out of reach from here. Then the error names it, and not those that have answered.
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

    /// Whether there is a connection that has not ended, as far as is known.
    pub(crate) fn is_connected(&self) -> bool {
        self.usable_server().is_some()
    }

    /// Nobody begins to use that connection any more.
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

    /// An error about the form of what is there, with the names of the keys that are of another type.
    async fn diagnose_key_types(&self, error: BackendError, keys: &[&str]) -> BackendError {
        let mut odd = Vec::new();
        for key in keys {
            let mut command = redis::cmd("TYPE");
            command.arg(key);
            let reply: Result<String, _> = self
                .exchange(self.request_timeout, "look at a key", Idempotency::ReadOnly, &command, None)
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

/// What type a key of ours has, by its name.
fn expected_key_type(key: &str) -> &'static str {
    // Behind the namespace may be the number of the database.
    let name = key.split_once('}').and_then(|(_, rest)| rest.split_once(':')).map_or(key, |(_, name)| name);
    match name.split(':').next().unwrap_or_default() {
        "index" | "sessions" => "zset",
        "entries" | "register" => "hash",
        _ => "string",
    }
}

/// Sends a command; if it runs a script that the server does not know, it is told the script first.
async fn request(
    server: &ServerConnection,
    command: &Cmd,
    script: Option<&Script>,
) -> Result<Value, RedisError> {
    let mut client = server.opened.client.clone();
    match (client.request(command).await, script) {
        (Err(error), Some(script)) if ErrorClass::of(&error) == ErrorClass::UnknownScript => {
            // If that fails, the script has not run.
            script.load_async(&mut client).await?;
            client.request(command).await
        }
        (replied, _) => replied,
    }
}
