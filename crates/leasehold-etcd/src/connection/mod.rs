//! A session's connection to etcd, with failover between endpoints.
//!
//! # Implementation
//!
//! A [`Connection`] sends a session's requests and streams to a single endpoint, the
//! [`ActiveServer`]. There are two reasons to fail over:
//!
//! 1. The active endpoint is unreachable or refuses a request ([`Connection::fail_over`]). Every
//!    other endpoint gets a probe. In a rolling restart, one member can fail it during an election,
//!    while a starting member stays silent for seconds. So after [`FAILOVER_CHECK_DELAY`], all
//!    endpoints are also probed repeatedly, as long as a first probe is pending.
//! 2. The active endpoint is silent, and another endpoint replies
//!    ([`Connection::fail_over_when_silent`]). A request starts this check after waiting for
//!    [`FAILOVER_CHECK_DELAY`]. A session runs one check at a time. The active endpoint is probed
//!    first, and gets as much extra time as the alternative needed. So a slow machine or cluster
//!    causes no failover. With a single endpoint, the alternative is a new connection to the same
//!    endpoint.
//!
//! `active` has one writer at a time, and each failover increments its generation. A failover
//! notifies the owners of streams to reopen them. The effect on a pending request depends on its
//! [`Idempotency`]:
//!
//! - A read is sent again. The earlier request stays open and the first reply wins, so the read
//!   completes even if all endpoints are slow. A read with [its own
//!   timeout](Connection::call_within) is also resent periodically.
//! - An idempotent write fails with an unknown outcome, and the caller retries.
//! - Any other write keeps waiting, because failing earlier would not help.
//!
//! A [hedged read](Connection::call_hedged) also goes to an inactive endpoint. Its reply causes no
//! failover.
//!
//! A client from the application is never replaced. A failover only restarts the requests and
//! streams, which the client may route to another endpoint.
//!
//! An idle stream looks the same as a stream to a silent member. So while a caller
//! [listens](Connection::register_listener) for changes, the active endpoint gets a status request
//! every [`HEALTH_CHECK_INTERVAL`].
//!
//! **Size.** The futures of a failover are boxed. They contain whole clients, and would make the
//! future of every request several times larger.
//!
//! **Cancellation.** [`Connection::call`] can be dropped at any time, but the request may have been
//! sent. A dropped check unlocks `last_check` for the next check.

pub(crate) mod endpoint;
pub(crate) mod listing;
#[cfg(feature = "tls")]
mod tls;
pub(crate) mod txn_batcher;
pub(crate) mod watch_mux;

use std::convert::Infallible;
use std::future::{Future, pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error, ResponseHeader};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::BackendError;
#[cfg(feature = "tls")]
use leasehold_core::BackendErrorKind;
use tokio::sync::{Mutex, OnceCell, watch};
use tokio::time::{Instant, sleep, timeout};

use self::endpoint::{ClusterId, HasHeader, RequestFailure, ServerConnection, User};
#[cfg(feature = "tls")]
use self::tls::TlsSettings;
use crate::config::EtcdConfig;
use crate::error::{ErrorClass, Idempotency, backend_error};

/// The time a request waits before a failover check, and the pause between two checks.
const FAILOVER_CHECK_DELAY: Duration = Duration::from_millis(500);

/// The minimum time the active endpoint gets to reply after another endpoint has replied.
const FAILOVER_GRACE: Duration = Duration::from_millis(100);

/// The interval of status requests while a caller listens.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The source of a session's clients.
#[derive(Clone)]
pub(crate) enum ClientSource {
    Config(Box<ValidatedConfig>),
    Provided(Box<Client>),
}

#[derive(Clone)]
pub(crate) struct ValidatedConfig {
    pub(crate) config: EtcdConfig,
    #[cfg(feature = "tls")]
    tls_settings: Option<TlsSettings>,
}

impl ClientSource {
    /// # Errors
    /// `InvalidConfig` if the configuration cannot work.
    pub(crate) fn new(config: EtcdConfig) -> Result<Self, BackendError> {
        config.validate()?;
        Ok(Self::Config(Box::new(ValidatedConfig {
            #[cfg(feature = "tls")]
            tls_settings: config.tls_config().map(|tls| TlsSettings::new(&tls)).transpose()?,
            config,
        })))
    }

    /// Returns one source per endpoint. The application's client counts as a single endpoint.
    pub(crate) fn per_endpoint(&self) -> Vec<Self> {
        match self {
            ClientSource::Provided(_) => vec![self.clone()],
            ClientSource::Config(settings) => settings
                .config
                .per_endpoint()
                .map(|config| {
                    let mut one = settings.clone();
                    one.config = config;
                    ClientSource::Config(one)
                })
                .collect(),
        }
    }

    /// Allows a member without a leader to reply.
    pub(crate) fn without_leader(mut self) -> Self {
        if let ClientSource::Config(settings) = &mut self {
            settings.config = settings.config.clone().without_leader();
        }
        self
    }

    /// Replaces a connection error with its TLS cause, if there is any.
    #[cfg_attr(not(feature = "tls"), allow(clippy::unused_async, reason = "only the TLS diagnosis awaits"))]
    pub(crate) async fn diagnose_tls(
        &self,
        what: &str,
        error: BackendError,
        limit: Duration,
    ) -> BackendError {
        #[cfg(feature = "tls")]
        if let ClientSource::Config(settings) = self
            && let Some(tls_settings) = &settings.tls_settings
            && error.kind() == BackendErrorKind::Unavailable
        {
            let explained = tls_settings.diagnose(what, settings.config.endpoints(), limit).await;
            return explained.unwrap_or(error);
        }
        #[cfg(not(feature = "tls"))]
        let _ = (what, limit);
        error
    }

    /// Returns the endpoints for display, without secrets.
    pub(crate) fn endpoint(&self) -> String {
        match self {
            ClientSource::Config(settings) => settings.config.endpoints().join(","),
            ClientSource::Provided(_) => "the application's client".to_owned(),
        }
    }

    /// Creates the clients for a source with a single endpoint. Performs no I/O.
    pub(crate) async fn connect(
        &self,
        timeouts: Timeouts,
        cluster: &ClusterId,
    ) -> Result<ServerConnection, Error> {
        let settings = match self {
            ClientSource::Provided(client) => {
                let (client, user) = ((**client).clone(), User::FromClient);
                return Ok(ServerConnection::new(client, user, cluster.clone(), timeouts.request));
            }
            ClientSource::Config(settings) => settings,
        };
        let options = settings.config.connect_options(timeouts.connect, timeouts.request);
        #[cfg(feature = "tls")]
        let options = match &settings.tls_settings {
            Some(tls_settings) => options.with_tls(tls_settings.options()),
            None => options,
        };
        let client = Client::connect(settings.config.endpoints(), Some(options)).await?;
        let user = settings.config.request_user();
        Ok(ServerConnection::new(client, user, cluster.clone(), timeouts.request))
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    connect: Duration,
    request: Duration,
}

/// How often a failover probes an endpoint.
#[derive(Clone, Copy)]
enum Probe {
    Once,
    /// Until the endpoint serves.
    Repeatedly,
}

/// The connection currently used for requests.
pub(crate) struct ActiveServer {
    pub(crate) server: ServerConnection,
    /// The index into `endpoints`.
    index: usize,
    generation: u64,
}

pub(crate) struct Connection {
    endpoints: Vec<ClientSource>,
    /// All endpoints, for display.
    endpoint: String,
    timeouts: Timeouts,
    cluster: ClusterId,
    active: watch::Sender<Arc<ActiveServer>>,
    /// One connection per endpoint for [hedged reads](Self::call_hedged), opened at its first use.
    hedge_servers: Vec<OnceCell<ServerConnection>>,
    /// The end of the last failover check.
    last_check: Mutex<Option<Instant>>,
    listeners: AtomicUsize,
}

/// See [`Connection::register_listener`].
pub(crate) struct ListenerGuard<'a>(&'a Connection);

impl Drop for ListenerGuard<'_> {
    fn drop(&mut self) {
        self.0.listeners.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    /// Creates a connection. With several endpoints, selects a responsive endpoint.
    pub(crate) async fn open(
        source: ClientSource,
        connect_timeout: Duration,
        request_timeout: Duration,
    ) -> Result<Self, BackendError> {
        let endpoint = source.endpoint();
        let timeouts = Timeouts { connect: connect_timeout, request: request_timeout };
        let endpoints = source.per_endpoint();
        let cluster = ClusterId::default();
        let index = match endpoints.len() {
            1 => 0,
            _ => endpoint::choose_endpoint(&endpoints, timeouts, &cluster).await?.unwrap_or_default(),
        };
        let connected = endpoints[index].connect(timeouts, &cluster).await;
        let server = connected
            .map_err(|error| backend_error("connection", &endpoint, error.into(), Idempotency::ReadOnly))?;
        let active = watch::Sender::new(Arc::new(ActiveServer { server, index, generation: 0 }));
        Ok(Self {
            hedge_servers: vec![OnceCell::new(); endpoints.len()],
            endpoints,
            endpoint,
            timeouts,
            cluster,
            active,
            last_check: Mutex::default(),
            listeners: AtomicUsize::new(0),
        })
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.timeouts.request
    }

    /// Returns `true` if a stream message comes from the session's cluster.
    pub(crate) fn matches_cluster(&self, message: Option<&ResponseHeader>) -> bool {
        endpoint::matches_or_sets_cluster(&self.cluster, message)
    }

    /// Subscribes to failovers.
    pub(crate) fn watch_active(&self) -> watch::Receiver<Arc<ActiveServer>> {
        self.active.subscribe()
    }

    /// Enables health checks until the guard is dropped. For callers that wait for watch events.
    pub(crate) fn register_listener(&self) -> ListenerGuard<'_> {
        self.listeners.fetch_add(1, Ordering::Relaxed);
        ListenerGuard(self)
    }

    /// Detects a silent endpoint while callers listen.
    pub(crate) async fn run_health_checks(&self) -> Infallible {
        loop {
            sleep(HEALTH_CHECK_INTERVAL).await;
            if self.listeners.load(Ordering::Relaxed) > 0 {
                let in_flight = self.call("status", Idempotency::ReadOnly, |server| {
                    let mut maintenance = server.maintenance();
                    async move { maintenance.status().await }
                });
                // The request only serves to trigger a failover.
                let _ = in_flight.await;
            }
        }
    }

    /// Sends a request and waits up to the request timeout.
    pub(crate) async fn call<T, F>(
        &self,
        what: &str,
        effect: Idempotency,
        request: impl Fn(&ServerConnection) -> F,
    ) -> Result<T, BackendError>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        self.exchange(self.timeouts.request, None, what, effect, request).await
    }

    /// Sends a read with the timeout `limit`.
    ///
    /// Resends the read after each request timeout or third of `limit`, whichever is shorter. A
    /// reply can be lost, and a member that forwarded the read to a dead leader waits longer than a
    /// leader election takes.
    pub(crate) async fn call_within<T, F>(
        &self,
        limit: Duration,
        what: &str,
        request: impl Fn(&ServerConnection) -> F,
    ) -> Result<T, BackendError>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        let resend_after = self.timeouts.request.min(limit / 3);
        self.exchange(limit, Some(resend_after), what, Idempotency::ReadOnly, request).await
    }

    /// Sends a read with the timeout `limit`. Without a reply after `hedge_after`, also sends the
    /// read to a second, random endpoint.
    ///
    /// The first reply wins. An error from the second endpoint is ignored.
    pub(crate) async fn call_hedged<T, F>(
        &self,
        limit: Duration,
        hedge_after: Duration,
        what: &str,
        request: impl Fn(&ServerConnection) -> F,
    ) -> Result<T, BackendError>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        let hedge = async {
            sleep(hedge_after).await;
            let others: Vec<usize> = self.other_endpoints(&self.active.borrow()).collect();
            let index = endpoint::pick_random(&others)?;
            let connect = || self.endpoints[index].connect(self.timeouts, &self.cluster);
            self.hedge_servers[index].get_or_try_init(connect).await.ok()?.request(&request).await.ok()
        };
        tokio::select! {
            response = self.exchange(limit, None, what, Idempotency::ReadOnly, &request) => response,
            Some(response) = hedge => Ok(response),
        }
    }

    async fn exchange<T, F>(
        &self,
        limit: Duration,
        resend_after: Option<Duration>,
        what: &str,
        effect: Idempotency,
        request: impl Fn(&ServerConnection) -> F,
    ) -> Result<T, BackendError>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        let unanswered = |why: String| {
            let message = format!("{what}: etcd at {} {why}", self.endpoint);
            Err(BackendError::new(effect.no_response_kind(), message))
        };
        match timeout(limit, self.request_with_failover(effect, resend_after, &request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(Some(failed))) => Err(backend_error(what, &self.endpoint, failed, effect)),
            Ok(Err(None)) => unanswered("did not answer before a failover".to_owned()),
            Err(_) => unanswered(format!("did not answer within {limit:?}")),
        }
    }

    /// Returns `Err(None)` if a failover abandoned the pending request.
    async fn request_with_failover<T, F>(
        &self,
        effect: Idempotency,
        resend_after: Option<Duration>,
        request: &impl Fn(&ServerConnection) -> F,
    ) -> Result<T, Option<RequestFailure>>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        let mut choices = self.active.subscribe();
        let mut in_flight = FuturesUnordered::new();
        let mut retries_left = self.endpoints.len() - 1;
        loop {
            let active = choices.borrow_and_update().clone();
            in_flight.push(request_on(active.clone(), request));
            let failed = {
                let mut failover = pin!(self.fail_over_when_silent(&active));
                let mut due_again = pin!(sleep(resend_after.unwrap_or_default()));
                // The number of pending requests on the active connection.
                let mut open = 1;
                loop {
                    tokio::select! {
                        biased;
                        Some((by, response)) = in_flight.next() => match response {
                            Ok(response) => return Ok(response),
                            // The request was already resent on the active connection.
                            Err(_) if by.generation != active.generation => {}
                            Err(failed) => {
                                open -= 1;
                                if open == 0 || failed.class != ErrorClass::Unanswered {
                                    break Some(failed);
                                }
                            }
                        },
                        Ok(()) = choices.changed(), if effect != Idempotency::AtMostOnce => match effect {
                            Idempotency::ReadOnly => break None,
                            _ => return Err(None),
                        },
                        () = &mut due_again, if resend_after.is_some() => {
                            in_flight.push(request_on(active.clone(), request));
                            open += 1;
                            due_again.as_mut().reset(Instant::now() + resend_after.unwrap_or_default());
                        }
                        never = &mut failover => match never {},
                    }
                }
            };
            // The failover check is dropped by now. It may have held the lock `fail_over` needs.
            let Some(failed) = failed else { continue };
            let may_be_repeated = match failed.class {
                ErrorClass::NotSent | ErrorClass::WrongServer => {
                    retries_left > 0 && Box::pin(self.fail_over(&active)).await
                }
                ErrorClass::Unanswered => retries_left > 0 && effect == Idempotency::ReadOnly,
                _ => false,
            };
            if !may_be_repeated {
                return Err(Some(failed));
            }
            retries_left -= 1;
        }
    }

    /// Replaces `refused` with a new connection to a serving endpoint, possibly the same endpoint.
    /// Returns `false` if `refused` stays active, because all first probes have failed.
    pub(crate) async fn fail_over(&self, refused: &ActiveServer) -> bool {
        let _one = self.last_check.lock().await;
        if !self.is_active(refused) {
            return true;
        }
        let retried = async {
            sleep(FAILOVER_CHECK_DELAY).await;
            let found = self.first_serving(0..self.endpoints.len(), Probe::Repeatedly).await;
            // Prefer a first probe: a leader with a slow disk serves reads but refuses renewals.
            sleep(FAILOVER_GRACE).await;
            found
        };
        let found = tokio::select! {
            biased;
            found = self.first_serving(self.other_endpoints(refused), Probe::Once) => found,
            Some(found) = retried => Some(found),
        };
        let Some((index, server)) = found else { return false };
        self.set_active(refused, index, server);
        true
    }

    /// Fails over when `active` is silent and another connection replies. Never returns.
    pub(crate) async fn fail_over_when_silent(&self, active: &ActiveServer) -> Infallible {
        let check_delay = FAILOVER_CHECK_DELAY.min(self.timeouts.request / 4);
        loop {
            sleep(check_delay).await;
            if !Box::pin(self.check_active(active)).await {
                return pending().await;
            }
        }
    }

    /// Runs a failover check. Returns `true` if `active` is still the active connection.
    async fn check_active(&self, active: &ActiveServer) -> bool {
        let mut last_check = self.last_check.lock().await;
        if !self.is_active(active) {
            return false;
        }
        if last_check.is_some_and(|last_check| last_check.elapsed() < FAILOVER_CHECK_DELAY) {
            return true;
        }
        let is_active = self.race_endpoints(active).await;
        *last_check = Some(Instant::now());
        is_active
    }

    async fn race_endpoints(&self, active: &ActiveServer) -> bool {
        let mut serves = pin!(active.server.wait_until_serving());
        if timeout(FAILOVER_GRACE, &mut serves).await.is_ok() {
            return true;
        }
        let begun = Instant::now();
        let indexes: Vec<usize> = match self.endpoints.len() {
            1 => vec![active.index],
            _ => self.other_endpoints(active).collect(),
        };
        let other = tokio::select! {
            biased;
            () = &mut serves => return true,
            Some(other) = self.first_serving(indexes, Probe::Repeatedly) => other,
        };
        if timeout(begun.elapsed().max(FAILOVER_GRACE), serves).await.is_ok() {
            return true;
        }
        let (index, server) = other;
        self.set_active(active, index, server);
        false
    }

    fn other_endpoints(&self, active: &ActiveServer) -> impl Iterator<Item = usize> {
        (0..self.endpoints.len()).filter(move |index| *index != active.index)
    }

    /// Opens a new connection for each of `indexes`, and returns the first that passes a probe.
    async fn first_serving(
        &self,
        indexes: impl IntoIterator<Item = usize>,
        probe: Probe,
    ) -> Option<(usize, ServerConnection)> {
        let connect_and_probe = |index: usize| async move {
            let server = self.endpoints[index].connect(self.timeouts, &self.cluster).await.ok()?;
            match probe {
                Probe::Once => server.probe().await.then_some(())?,
                Probe::Repeatedly => server.wait_until_serving().await,
            }
            Some((index, server))
        };
        let probes: FuturesUnordered<_> = indexes.into_iter().map(connect_and_probe).collect();
        probes.filter_map(ready).next().await
    }

    fn is_active(&self, active: &ActiveServer) -> bool {
        self.active.borrow().generation == active.generation
    }

    fn set_active(&self, instead_of: &ActiveServer, index: usize, server: ServerConnection) {
        self.active.send_if_modified(|active| {
            let is_active = active.generation == instead_of.generation;
            if is_active {
                *active = Arc::new(ActiveServer { server, index, generation: instead_of.generation + 1 });
            }
            is_active
        });
    }
}

async fn request_on<T, F>(
    active: Arc<ActiveServer>,
    request: &impl Fn(&ServerConnection) -> F,
) -> (Arc<ActiveServer>, Result<T, RequestFailure>)
where
    T: HasHeader,
    F: Future<Output = Result<T, Error>>,
{
    let response = active.server.request(request).await;
    (active, response)
}

#[cfg(test)]
#[tokio::test]
async fn the_future_of_a_request_is_small() {
    let source = ClientSource::new(EtcdConfig::new(["127.0.0.1:1"])).unwrap();
    let connection = Connection::open(source, FAILOVER_GRACE, FAILOVER_GRACE).await.unwrap();
    let call =
        connection.call("read", Idempotency::ReadOnly, |_| pending::<Result<etcd_client::GetResponse, _>>());
    assert!(size_of_val(&call) < 2_000, "{} bytes", size_of_val(&call));
}
