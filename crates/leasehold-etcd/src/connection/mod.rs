//! The way of one session to etcd.
//!
//! # Implementation
//!
//! A [`Connection`] sends the requests and streams of a session over one connection to one endpoint, the [`ActiveServer`]. It chooses another one
//!
//! 1. when the chosen endpoint refuses a request for what it is, or cannot be reached, and another one serves ([`Connection::fail_over`]);
//! 2. when the chosen endpoint is silent and another one is not ([`Connection::fail_over_when_silent`]). A request that has waited for [`FAILOVER_CHECK_DELAY`] makes this look, one at a
//!    time in a session. The chosen endpoint is asked alone first, and has as much time again as the other one took: a slow machine or a slow
//!    cluster changes nothing. With one endpoint, the other one is the same endpoint over a new connection.
//!
//! `active` has one writer at a time, and its number rises with each change. A change tells the owners of streams to move. It concerns the
//! requests that are under way, by their [`Idempotency`]:
//!
//! - A read is made again. The earlier one stays open: the first answer counts, so a read that takes long everywhere ends too. One with a
//!   [limit of its own](Connection::call_within) is made again from time to time, also without another choice.
//! - A write that the caller repeats ends, in doubt.
//! - Any other write waits on: nothing is gained by an earlier doubt.
//!
//! A [hedged read](Connection::call_hedged) also goes to an endpoint that is not the active one. Its answer causes no failover.
//!
//! The application's client is never replaced. Another choice only makes requests and streams begin anew, which the client may send to another endpoint.
//!
//! A stream that tells nothing does not show that its server is silent. So as long as a caller [listens](Connection::register_listener) for changes, the chosen endpoint is
//! asked something every [`HEALTH_CHECK_INTERVAL`].
//!
//! **At each await.** [`Connection::call`] may be dropped at any time; the request may have been sent then. A look that is dropped leaves the lock to the next one.

pub(crate) mod endpoint;
pub(crate) mod listing;
#[cfg(feature = "tls")]
mod tls;
pub(crate) mod txn_batcher;
pub(crate) mod watch_mux;

use std::convert::Infallible;
use std::future::{Future, pending};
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

/// How long a request waits before the `Connection` checks whether another endpoint answers; and the pause between two such checks.
const FAILOVER_CHECK_DELAY: Duration = Duration::from_millis(500);

/// The least time that the chosen endpoint has to answer after another one did.
const FAILOVER_GRACE: Duration = Duration::from_millis(100);

/// How often the chosen endpoint is asked something while a caller listens.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Where a session's clients come from.
#[derive(Clone)]
pub(crate) enum ClientSource {
    Config(Box<ValidatedConfig>),
    Provided(Box<Client>),
}

/// A configuration that was checked.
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

    /// The same for each member by itself; the application's client is one.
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

    /// The same for questions that a member without a leader is to answer too.
    pub(crate) fn without_leader(mut self) -> Self {
        if let ClientSource::Config(settings) = &mut self {
            settings.config = settings.config.clone().without_leader();
        }
        self
    }

    /// The error of an opening, or why a connection could not be secured, if that is behind it.
    #[cfg_attr(not(feature = "tls"), allow(clippy::unused_async, reason = "there is nothing to look at"))]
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

    /// For people, without secrets.
    pub(crate) fn endpoint(&self) -> String {
        match self {
            ClientSource::Config(settings) => settings.config.endpoints().join(","),
            ClientSource::Provided(_) => "the application's client".to_owned(),
        }
    }

    /// Makes the clients of a connection to the only endpoint. This sends nothing.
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

/// The connection that requests go over.
pub(crate) struct ActiveServer {
    pub(crate) server: ServerConnection,
    /// Its place among the endpoints.
    index: usize,
    generation: u64,
}

pub(crate) struct Connection {
    endpoints: Vec<ClientSource>,
    /// All of them, for people.
    endpoint: String,
    timeouts: Timeouts,
    cluster: ClusterId,
    active: watch::Sender<Arc<ActiveServer>>,
    /// One connection per endpoint for [hedged reads](Self::call_hedged), opened at its first use.
    hedge_servers: Vec<OnceCell<ServerConnection>>,
    /// When the last look ended.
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
    /// Chooses an endpoint that answers, if there are several.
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

    /// Whether a message of a stream is one of the session's cluster.
    pub(crate) fn matches_cluster(&self, message: Option<&ResponseHeader>) -> bool {
        endpoint::matches_or_sets_cluster(&self.cluster, message)
    }

    /// Shows the chosen connection, and when it changes.
    pub(crate) fn watch_active(&self) -> watch::Receiver<Arc<ActiveServer>> {
        self.active.subscribe()
    }

    /// Says that the caller waits for what the streams tell, as long as the answer exists.
    pub(crate) fn register_listener(&self) -> ListenerGuard<'_> {
        self.listeners.fetch_add(1, Ordering::Relaxed);
        ListenerGuard(self)
    }

    /// Finds out that the chosen endpoint is silent while callers listen.
    pub(crate) async fn run_health_checks(&self) -> Infallible {
        loop {
            sleep(HEALTH_CHECK_INTERVAL).await;
            if self.listeners.load(Ordering::Relaxed) > 0 {
                let in_flight = self.call("status", Idempotency::ReadOnly, |server| {
                    let mut maintenance = server.maintenance();
                    async move { maintenance.status().await }
                });
                // What matters is what the `Connection` does if there is no answer.
                let _ = in_flight.await;
            }
        }
    }

    /// Makes a request, within the request time-out.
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

    /// Makes a read that may take longer than others. Meanwhile it is made again after each request time-out, and each third of the limit: an answer may be lost, and a
    /// member that has passed the read on to a dead leader waits longer than the others need for a new leader.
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

    /// Makes a read within `limit`. Without an answer after `hedge_after`, it also asks one other endpoint, chosen at random.
    ///
    /// The first answer counts. An error of the other endpoint is ignored.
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
            Ok(Err(None)) => unanswered("was given up before it answered".to_owned()),
            Err(_) => unanswered(format!("did not answer within {limit:?}")),
        }
    }

    /// Without an error, the endpoint was given up while it owed the answer.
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
                // How many requests are open over the chosen connection.
                let mut open = 1;
                loop {
                    tokio::select! {
                        biased;
                        Some((by, response)) = in_flight.next() => match response {
                            Ok(response) => return Ok(response),
                            // The request was made again over the chosen connection.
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
            // The look has ended here. It may have held the lock that `fail_over` takes.
            let Some(failed) = failed else { continue };
            let may_be_repeated = match failed.class {
                ErrorClass::NotSent | ErrorClass::WrongServer => {
                    retries_left > 0 && self.fail_over(&active).await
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

    /// Chooses another endpoint that serves, unless another one has been chosen since. Answers whether there is one.
    pub(crate) async fn fail_over(&self, refused: &ActiveServer) -> bool {
        let _one = self.last_check.lock().await;
        if !self.is_active(refused) {
            return true;
        }
        let mut others: FuturesUnordered<_> = self
            .other_endpoints(refused)
            .map(|index| self.connect_and_probe(index, ServerConnection::probe))
            .collect();
        while let Some(other) = others.next().await {
            if let Some((index, server)) = other {
                self.set_active(refused, index, server);
                return true;
            }
        }
        false
    }

    /// Chooses another connection when this one is silent and the other one answers. Otherwise this goes on.
    pub(crate) async fn fail_over_when_silent(&self, active: &ActiveServer) -> Infallible {
        let check_delay = FAILOVER_CHECK_DELAY.min(self.timeouts.request / 4);
        loop {
            sleep(check_delay).await;
            if !self.check_active(active).await {
                return pending().await;
            }
        }
    }

    /// Looks once; answers whether this connection is still the chosen one.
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
        let until_it_serves = async |server: &ServerConnection| {
            server.wait_until_serving().await;
            true
        };
        let mut others: FuturesUnordered<_> =
            indexes.into_iter().map(|index| self.connect_and_probe(index, until_it_serves)).collect();
        let other = tokio::select! {
            biased;
            () = &mut serves => return true,
            Some(Some(other)) = others.next() => other,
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

    /// A new connection to an endpoint, if it passes a test.
    async fn connect_and_probe(
        &self,
        index: usize,
        test: impl AsyncFn(&ServerConnection) -> bool,
    ) -> Option<(usize, ServerConnection)> {
        let server = self.endpoints[index].connect(self.timeouts, &self.cluster).await.ok()?;
        test(&server).await.then_some((index, server))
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
