//! Resolves a service's host names and decides in which order to try its servers.
//!
//! Each address of each [`Host`] is an [`Endpoint`]. A backend shares one [`Endpoints`] between all
//! its sessions and consults it for every new connection.
//!
//! # Implementation
//!
//! 1. The `Table` holds each host's last known addresses. A failed lookup leaves them in place, so
//!    a DNS outage doesn't cause locks to be lost.
//! 2. Each name has at most one lookup in progress, which runs in its own task. When the task
//!    finishes or is dropped, it marks the lookup as done in the table, waking the callers of
//!    [`Endpoints::resolve`].
//! 3. Once any address is known, callers wait at most [`ATTEMPT_DELAY`] for the lookups, so one
//!    slow name doesn't hold up the others. Only a [vote](Endpoints::resolve_all) waits for every
//!    name.
//! 4. [`Endpoints::connect`] owns its connection attempts, at most one per endpoint, and dropping
//!    its future cancels them. The lookups keep running for the benefit of the next caller.

pub(crate) mod connect_retry;
pub(crate) mod dns_observer;
mod host;
mod reports;
mod resolver;
#[cfg(test)]
mod tests;

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::{Fuse, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::dns_observer::DnsObserver;
pub use self::host::{Endpoint, Host};
pub use self::resolver::Resolver;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::environment::Backoff;

/// How long to wait for one endpoint before also trying the next, as recommended by RFC 8305 (Happy
/// Eyeballs).
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The maximum delay before retrying an endpoint while another attempt is still in progress.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long the remaining attempts get to finish after one server returns a permanent error.
const REFUSAL_GRACE: Duration = Duration::from_secs(1);

/// The timeout for a DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of hosts that [`Endpoints`] displays.
const DISPLAYED_HOSTS: usize = 3;

/// A service's hosts, along with their last known addresses.
///
/// Backends use this type to resolve host names and connect to whichever server responds first.
/// Clones share the cached addresses, and the `Display` output lists the first three hosts.
///
/// ```no_run
/// # async fn greet(_: std::net::SocketAddr) -> Result<(), BackendError> { Ok(()) }
/// # use leasehold_core::backend::BackendError;
/// # async fn example() -> Result<(), BackendError> {
/// use leasehold_core::backend::Endpoints;
/// use leasehold_core::config::{Host, Resolver};
///
/// let endpoints = Endpoints::new([Host::parse("mine", "locks.svc:4711")?], Resolver::system());
/// let (endpoint, connection) = endpoints.connect(|endpoint| greet(endpoint.address())).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Endpoints {
    hosts: Arc<[Host]>,
    resolver: Resolver,
    table: watch::Sender<Table>,
}

struct Table {
    /// One row for each host in `hosts`.
    rows: Vec<Row>,
    last_good: Option<SocketAddr>,
    last_bad: Option<SocketAddr>,
}

#[derive(Default)]
struct Row {
    addresses: Vec<SocketAddr>,
    /// The reason why the last lookup failed.
    failure: Option<String>,
    /// When the current lookup started.
    looking_up_since: Option<Instant>,
    /// The duration of the last lookup.
    lookup_time: Duration,
    /// The callers that are waiting for the current lookup to provide an address.
    observers: Vec<DnsObserver>,
}

impl Row {
    fn is_looking_up(&self) -> bool {
        self.looking_up_since.is_some()
    }

    /// Returns `false` if a lookup is already running.
    fn begin_lookup(&mut self, host: &Host, observer: Option<&DnsObserver>) -> bool {
        if let Some(observer) = observer {
            self.add_observer(host, observer);
        }

        if host.address().is_some() || self.is_looking_up() {
            return false;
        }

        self.looking_up_since = Some(Instant::now());
        true
    }

    fn add_observer(&mut self, host: &Host, observer: &DnsObserver) {
        if !self.addresses.is_empty() {
            observer.note_address();
            return;
        }

        let is_new = observer.begin(host);
        if is_new {
            self.observers.push(observer.clone());
        }
    }

    fn end_lookup(&mut self, host: &Host) {
        self.lookup_time = match self.looking_up_since.take() {
            Some(since) => since.elapsed(),
            None => Duration::ZERO,
        };

        for observer in self.observers.drain(..) {
            if !self.addresses.is_empty() {
                observer.note_address();
            }
            observer.end(host);
        }
    }
}

impl Table {
    fn is_settled(&self) -> bool {
        self.rows.iter().all(|row| !row.is_looking_up())
    }

    fn has_address(&self) -> bool {
        self.rows.iter().any(|row| !row.addresses.is_empty())
    }

    /// Returns `true` if any name is still waiting for its first lookup result.
    fn awaits_first_lookup(&self) -> bool {
        self.rows.iter().any(|row| row.is_looking_up() && row.addresses.is_empty() && row.failure.is_none())
    }
}

/// A lookup in progress. Dropping this marks it as finished in the table.
struct Lookup {
    endpoints: Endpoints,
    row: usize,
}

impl Lookup {
    async fn run(self) {
        let Endpoints { hosts, resolver, table } = &self.endpoints;
        let found = timeout(LOOKUP_TIMEOUT, resolver.look_up(hosts[self.row].clone())).await;
        let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));

        table.send_modify(|table| {
            let row = &mut table.rows[self.row];
            match found {
                Ok(addresses) if addresses.is_empty() => row.failure = Some("the name has no address".into()),
                Ok(addresses) => {
                    row.addresses = addresses;
                    row.failure = None;
                }
                Err(error) => row.failure = Some(error.to_string()),
            }
        });
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        let Endpoints { hosts, table, .. } = &self.endpoints;
        table.send_modify(|table| table.rows[self.row].end_lookup(&hosts[self.row]));
    }
}

impl Endpoints {
    /// Creates the endpoints for `hosts`, without resolving any names yet.
    pub fn new(hosts: impl IntoIterator<Item = Host>, resolver: Resolver) -> Self {
        let hosts: Arc<[Host]> = hosts.into_iter().collect();
        let row = |host: &Host| Row { addresses: Vec::from_iter(host.address()), ..Row::default() };
        let table = watch::Sender::new(Table {
            rows: hosts.iter().map(row).collect(),
            last_good: None,
            last_bad: None,
        });
        Self { hosts, resolver, table }
    }

    /// Returns the hosts in their configured order.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Resolves the host names again and returns a non-empty list of endpoints.
    ///
    /// Each address appears once. The endpoint that last worked comes first, followed by the rest
    /// in the order in which their hosts were configured. If the lookup for a host fails or is
    /// slow, the host keeps its previous addresses.
    ///
    /// # Errors
    /// Returns `Unavailable` if none of the hosts has an address.
    ///
    /// # Panics
    /// Panics if polled outside of a Tokio runtime.
    ///
    /// # Cancel safety
    /// If you drop the future, the lookups continue in the background.
    pub async fn resolve(&self) -> Result<Vec<Endpoint>, BackendError> {
        self.resolve_when(|table| table.is_settled() || table.has_address()).await
    }

    /// Like [`resolve`](Self::resolve), but waits until DNS has answered at least once for every
    /// name.
    ///
    /// Use this method when a decision depends on what a majority of the servers say. Otherwise, a
    /// few servers could decide the result just because their host names resolve first.
    ///
    /// # Errors
    /// Returns `Unavailable` if none of the hosts has an address.
    ///
    /// # Cancel safety
    /// If you drop the future, the lookups continue in the background.
    pub async fn resolve_all(&self) -> Result<Vec<Endpoint>, BackendError> {
        let is_usable =
            |table: &Table| table.is_settled() || (table.has_address() && !table.awaits_first_lookup());
        self.resolve_when(is_usable).await
    }

    async fn resolve_when(&self, is_usable: fn(&Table) -> bool) -> Result<Vec<Endpoint>, BackendError> {
        self.start_lookups();

        let mut table = self.table.subscribe();
        // Waiting cannot fail, because `self` owns the sender.
        table.wait_for(is_usable).map(drop).await;
        let _ = timeout(ATTEMPT_DELAY, table.wait_for(Table::is_settled).map(drop)).await;

        let known = self.known();
        if !known.is_empty() {
            return Ok(known);
        }

        let failure = table.borrow().rows.iter().find_map(|row| row.failure.clone());
        Err(unresolved(self, failure.as_deref()))
    }

    /// Returns the cached endpoints, in the same order as [`resolve`](Self::resolve).
    pub fn known(&self) -> Vec<Endpoint> {
        let table = self.table.borrow();

        let mut seen = HashSet::new();
        let mut known = Vec::new();
        for (host, row) in self.hosts.iter().zip(&table.rows) {
            for &address in &row.addresses {
                let is_new = seen.insert(address);
                if is_new {
                    known.push(Endpoint { host: host.clone(), address });
                }
            }
        }

        known.sort_by_key(|endpoint| {
            let is_last_bad = table.last_bad == Some(endpoint.address);
            let is_last_good = table.last_good == Some(endpoint.address);
            (is_last_bad, !is_last_good)
        });
        known
    }

    /// Records that `endpoint` worked, so that it is tried first next time.
    ///
    /// [`connect`](Self::connect) does this for you.
    pub fn mark_good(&self, endpoint: &Endpoint) {
        self.table.send_modify(|table| {
            table.last_good = Some(endpoint.address);
            if table.last_bad == Some(endpoint.address) {
                table.last_bad = None;
            }
        });
    }

    /// Moves `endpoint` to the back of the list, where it stays until it is marked as good or
    /// another endpoint is marked as bad.
    pub fn mark_bad(&self, endpoint: &Endpoint) {
        self.table.send_modify(|table| table.last_bad = Some(endpoint.address));
    }

    /// Returns `true` if `endpoint` is the one that last worked.
    pub fn is_last_good(&self, endpoint: &Endpoint) -> bool {
        self.table.borrow().last_good == Some(endpoint.address)
    }

    /// Returns how long it took to resolve `host`.
    ///
    /// This is the duration of the last lookup, or of the current one if it has already taken
    /// longer. For an IP address, it is zero.
    pub fn lookup_time(&self, host: &Host) -> Duration {
        let table = self.table.borrow();
        let Some((_, row)) = self.hosts.iter().zip(&table.rows).find(|(own, _)| *own == host) else {
            return Duration::ZERO;
        };

        match row.looking_up_since {
            Some(since) => since.elapsed().max(row.lookup_time),
            None => row.lookup_time,
        }
    }

    /// Returns the first address in the latest lookup of `host`. A client that resolves the name
    /// itself tries this address first.
    #[doc(hidden)]
    pub fn first_address(&self, host: &Host) -> Option<SocketAddr> {
        let row = self.hosts.iter().position(|own| own == host)?;
        self.table.borrow().rows[row].addresses.first().copied()
    }

    fn start_lookups(&self) {
        let observer = DnsObserver::current();
        for (row, host) in self.hosts.iter().enumerate() {
            let has_begun =
                self.table.send_if_modified(|table| table.rows[row].begin_lookup(host, observer.as_ref()));
            if has_begun {
                tokio::spawn(Lookup { endpoints: self.clone(), row }.run());
            }
        }
    }

    /// Runs `attempt` against the endpoints and returns the first successful result.
    ///
    /// The next endpoint is tried as soon as an attempt fails or [`ATTEMPT_DELAY`] elapses. Earlier
    /// attempts keep running. As long as any attempt is in progress, failed endpoints are retried
    /// with exponential backoff, and any newly resolved addresses are tried too. It is up to you to
    /// apply a timeout.
    ///
    /// `attempt` must wait for a reply from the server rather than just connect, because a frozen
    /// server still accepts connections.
    ///
    /// # Errors
    /// If every attempt fails, returns one of their errors. A permanent error takes precedence over
    /// transient ones, and is returned even if another endpoint never responds.
    ///
    /// # Panics
    /// Panics if polled outside of a Tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future cancels all attempts in progress.
    pub async fn connect<T, F>(&self, attempt: impl Fn(Endpoint) -> F) -> Result<(Endpoint, T), BackendError>
    where
        F: Future<Output = Result<T, BackendError>>,
    {
        let resolve_after = |pause| sleep(pause).then(|()| self.resolve()).fuse();
        let mut untried = VecDeque::from(self.resolve().await?);
        let mut next_round = pin!(Fuse::terminated());
        let mut tries = FuturesUnordered::new();
        let mut running = HashSet::new();
        let mut backoff = Backoff::new(ATTEMPT_DELAY * 2, MAX_RETRY_DELAY);
        let mut failure: Option<BackendError> = None;
        let mut last_start: Option<Instant> = None;
        let mut refused_at: Option<Instant> = None;

        loop {
            let is_due = last_start.is_none_or(|start| start.elapsed() >= ATTEMPT_DELAY);
            let due_endpoint = if is_due { untried.pop_front() } else { None };
            if let Some(endpoint) = due_endpoint {
                running.insert(endpoint.address);
                tries.push(attempt(endpoint.clone()).map(|result| (endpoint, result)));
                last_start = Some(Instant::now());

                if untried.is_empty() {
                    next_round.set(resolve_after(backoff.next_delay()));
                }
            }

            let since = last_start.max(refused_at).unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                Some((endpoint, result)) = tries.next() => match result {
                    Ok(connected) => {
                        self.mark_good(&endpoint);
                        return Ok((endpoint, connected));
                    }
                    Err(error) => {
                        running.remove(&endpoint.address);
                        last_start = None;

                        if refused_at.is_none() {
                            if !error.is_transient() {
                                refused_at = Some(Instant::now());
                            }
                            failure = Some(error);
                        }
                    }
                },
                () = sleep_until(last_start.unwrap_or(since) + ATTEMPT_DELAY), if !untried.is_empty() => {}
                () = sleep_until(since + REFUSAL_GRACE), if refused_at.is_some() && untried.is_empty() => {
                    tries.clear();
                }
                Ok(endpoints) = &mut next_round, if refused_at.is_none() => {
                    untried.extend(endpoints.into_iter().filter(|next| !running.contains(&next.address)));
                    if untried.is_empty() {
                        next_round.set(resolve_after(backoff.next_delay()));
                    }
                }
            }

            let awaits_name = refused_at.is_none() && self.table.borrow().awaits_first_lookup();
            let is_exhausted = tries.is_empty() && untried.is_empty() && !awaits_name;
            if is_exhausted && let Some(failure) = failure {
                return Err(failure);
            }
        }
    }
}

fn unresolved(hosts: impl fmt::Display, failure: Option<&str>) -> BackendError {
    let kind = BackendErrorKind::Unavailable;
    let reason = failure.unwrap_or("DNS did not respond");
    BackendError::new(kind, format!("cannot resolve {hosts}: {reason}"))
        .with_remedy(kind, "check the spelling of the host name, its DNS record, and the nameservers")
}

impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<_> = self.hosts.iter().take(DISPLAYED_HOSTS).map(Host::to_string).collect();
        f.write_str(&shown.join(","))?;

        match self.hosts.len() - shown.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

impl fmt::Debug for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.hosts.iter().map(Host::to_string)).finish()
    }
}
