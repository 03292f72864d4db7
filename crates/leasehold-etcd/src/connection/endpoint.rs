//! An authenticated connection to a single endpoint.
//!
//! # Implementation
//!
//! 1. The client connects on the first request, and reconnects after a disconnection.
//! 2. [`ServerConnection::request`] authenticates before the first request, and again when the
//!    member rejects the auth token.
//! 3. Concurrently rejected requests authenticate only once. Each remembers the generation of its
//!    token, and skips authentication if a newer generation exists.
//! 4. If authentication is disabled, the member refuses to authenticate. Requests then carry no
//!    token until the member demands a token.
//! 5. A cancelled [`ServerConnection::request`] may have authenticated and sent the request.
//!
//! **Cluster check.** A member can lose its data and restart as a separate cluster. Such a member
//! knows no sessions, and would grant locks that are held in the real cluster. Every reply contains
//! the cluster ID, which is checked in two places:
//!
//! - [`choose_endpoint`] queries all endpoints before a session opens, and selects the cluster of
//!   the majority. Without a majority, the replies must not name different clusters. Also, at least
//!   half of the endpoints must reply, unless all remaining endpoints have failed.
//! - [`ServerConnection::request`] treats a reply from another cluster as a rejection, which causes
//!   a failover.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_client::{
    Client, Error, GetOptions, GetResponse, KvClient, LeaseClient, LeaseGrantResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, MaintenanceClient, ResponseHeader, StatusResponse, TxnResponse, WatchClient,
    WatchStream,
};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{BackendError, BackendErrorKind, Secret};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::connection::{ClientSource, Timeouts};
use crate::error::ErrorClass;

/// Effectively unlimited: the stored data bounds the size of a reply.
const MAX_MESSAGE: usize = i32::MAX as usize;

/// The maximum number of new auth tokens per request. A token can expire before its first use.
const MAX_TOKEN_REFRESHES: usize = 4;

/// The delay after a failed probe.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The user of the requests.
#[derive(Clone)]
pub(crate) enum User {
    /// No user, or the user of the TLS certificate.
    None,
    Named(String, Secret),
    /// The user configured in the application's client.
    FromClient,
}

/// The clients that share one connection. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ServerConnection {
    pub(crate) kv: KvClient,
    pub(crate) watch: WatchClient,
    pub(crate) lease: LeaseClient,
    client: Client,
    user: Arc<(User, AuthState)>,
    cluster: ClusterId,
    request_timeout: Duration,
}

#[derive(Default)]
struct AuthState {
    generation: AtomicU64,
    refresh_lock: Mutex<()>,
}

/// A classified client error.
pub(crate) struct RequestFailure {
    pub(crate) class: ErrorClass,
    pub(crate) error: Error,
}

impl From<Error> for RequestFailure {
    fn from(error: Error) -> Self {
        Self { class: ErrorClass::of(&error), error }
    }
}

impl ServerConnection {
    pub(crate) fn new(client: Client, user: User, cluster: ClusterId, request_timeout: Duration) -> Self {
        Self {
            kv: client.kv_client().max_decoding_message_size(MAX_MESSAGE),
            watch: client.watch_client().max_decoding_message_size(MAX_MESSAGE),
            lease: client.lease_client(),
            client,
            user: Arc::new((user, AuthState::default())),
            cluster,
            request_timeout,
        }
    }

    pub(crate) fn maintenance(&self) -> MaintenanceClient {
        self.client.maintenance_client()
    }

    /// Sends a request, and authenticates if necessary.
    pub(crate) async fn request<T, F>(&self, request: impl Fn(&Self) -> F) -> Result<T, RequestFailure>
    where
        T: HasHeader,
        F: Future<Output = Result<T, Error>>,
    {
        let (user, authenticated) = &*self.user;
        let mut used_generation = authenticated.generation.load(Ordering::Acquire);
        if used_generation == 0 && matches!(user, User::Named(..)) {
            used_generation = self.authenticate(used_generation).await?;
        }
        let mut left = MAX_TOKEN_REFRESHES;
        loop {
            let response = request(self).await.map_err(RequestFailure::from);
            let needs_token = match &response {
                Err(RequestFailure { class: ErrorClass::BadToken, .. }) => true,
                Err(RequestFailure { class: ErrorClass::NoToken, .. }) => !matches!(user, User::None),
                _ => false,
            };
            if !needs_token || left == 0 {
                return response.and_then(|response| {
                    if matches_or_sets_cluster(&self.cluster, response.header()) {
                        Ok(response)
                    } else {
                        Err(wrong_cluster_error())
                    }
                });
            }
            left -= 1;
            used_generation = self.authenticate(used_generation).await?;
        }
    }

    /// Gets a new auth token, unless `used_generation` is already outdated. Returns the current
    /// generation.
    async fn authenticate(&self, used_generation: u64) -> Result<u64, RequestFailure> {
        let (user, authenticated) = &*self.user;
        let _one = authenticated.refresh_lock.lock().await;
        let generation = authenticated.generation.load(Ordering::Acquire);
        if generation != used_generation {
            return Ok(generation);
        }
        let mut client = self.client.clone();
        let outcome = match user {
            User::None => Ok(()),
            User::Named(name, password) => {
                client.update_user(Some((name.clone(), password.expose().to_owned()))).await
            }
            User::FromClient => client.refresh_token().await,
        };
        match outcome.map_err(RequestFailure::from) {
            Ok(()) => {}
            Err(RequestFailure { class: ErrorClass::AuthDisabled, .. })
                if matches!(user, User::Named(..)) =>
            {
                // Clears the token without any I/O.
                client.update_user(None).await?;
            }
            // The request that needs the token was not applied.
            Err(RequestFailure { class: ErrorClass::Unanswered, error }) => {
                return Err(RequestFailure { class: ErrorClass::NotSent, error });
            }
            Err(refused) => return Err(refused),
        }
        authenticated.generation.store(generation + 1, Ordering::Release);
        Ok(generation + 1)
    }

    /// Returns `true` if the endpoint serves a read, which requires a majority of the members. An
    /// auth error counts too, because etcd checks the user after reaching the majority.
    pub(crate) async fn probe(&self) -> bool {
        let read = self.request(|server| {
            let mut kv = server.kv.clone();
            async move { kv.get("leasehold", Some(GetOptions::new().with_count_only())).await }
        });
        match timeout(self.request_timeout, read).await {
            Ok(Ok(_)) => true,
            Ok(Err(failed)) => failed.class.is_auth_error(),
            Err(_) => false,
        }
    }

    pub(crate) async fn wait_until_serving(&self) {
        while !self.probe().await {
            sleep(PROBE_RETRY_DELAY).await;
        }
    }
}

/// Returns a retryable failure: the request had no effect on the session's cluster.
fn wrong_cluster_error() -> RequestFailure {
    let error = Error::Internal("the endpoint belongs to another cluster now".into());
    RequestFailure { class: ErrorClass::WrongServer, error }
}

/// The time to wait for the remaining endpoints after the first reply.
const DISCOVERY_GRACE: Duration = Duration::from_secs(1);

/// The ID of the session's cluster, once known.
pub(crate) type ClusterId = Arc<OnceLock<u64>>;

/// Returns `true` if a reply comes from the session's cluster. Records the ID if still unknown.
pub(crate) fn matches_or_sets_cluster(cluster: &ClusterId, header: Option<&ResponseHeader>) -> bool {
    // etcd's gRPC proxy omits the ID in its own replies.
    let Some(id) = header.map(ResponseHeader::cluster_id).filter(|id| *id != 0) else { return true };
    *cluster.get_or_init(|| id) == id
}

/// A reply from etcd.
pub(crate) trait HasHeader {
    /// Returns the header with the cluster ID, if the client exposes it.
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! answers {
    ($($answer:ty),*) => {
        $(impl HasHeader for $answer {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header()
            }
        })*
    };
}

answers!(
    GetResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    StatusResponse,
    TxnResponse
);

/// The messages of a stream are checked individually.
impl HasHeader for WatchStream {
    fn header(&self) -> Option<&ResponseHeader> {
        None
    }
}

/// A reply with extra data from the caller.
impl<N, A: HasHeader> HasHeader for (N, A) {
    fn header(&self) -> Option<&ResponseHeader> {
        self.1.header()
    }
}

/// An endpoint's reply to a status request.
struct EndpointStatus {
    index: usize,
    /// `None` if the status requires authentication.
    cluster: Option<u64>,
    /// `true` if the member has a leader and is not a learner.
    is_serving: bool,
}

/// Selects the session's cluster, and returns the index of a random endpoint in this cluster.
/// Returns `None` if no endpoint replies.
///
/// # Errors
/// `InvalidConfig` if there are several clusters and none has the majority. `Unavailable` if too
/// few endpoints have replied to decide.
pub(crate) async fn choose_endpoint(
    endpoints: &[ClientSource],
    timeouts: Timeouts,
    cluster: &ClusterId,
) -> Result<Option<usize>, BackendError> {
    let mut asked: FuturesUnordered<_> = endpoints
        .iter()
        .enumerate()
        .map(|(index, endpoint)| query_status(index, endpoint, timeouts))
        .collect();
    let mut responses: Vec<EndpointStatus> = Vec::new();
    let mut until: Option<Instant> = None;
    let all_known = loop {
        let next = match until {
            Some(until) => timeout_at(until, asked.next()).await,
            None => Ok(asked.next().await),
        };
        match next {
            Ok(Some(Some(seen))) => {
                until.get_or_insert_with(|| Instant::now() + DISCOVERY_GRACE);
                responses.push(seen);
                if majority_cluster(&responses, endpoints.len()).is_some() {
                    break true;
                }
            }
            // The query failed.
            Ok(Some(None)) => {}
            over => break over.is_ok(),
        }
    };
    let Some(ours) = majority_cluster(&responses, endpoints.len()).or_else(|| undisputed_cluster(&responses))
    else {
        return if responses.is_empty() {
            Ok(None)
        } else {
            Err(mixed_clusters_error(endpoints, &responses, all_known))
        };
    };
    if !all_known && responses.len() * 2 < endpoints.len() {
        let message = "most endpoints of etcd are silent, and may belong to another cluster than the others";
        return Err(BackendError::new(BackendErrorKind::Unavailable, message));
    }
    if let Some(ours) = ours {
        let _ = cluster.set(ours);
    }
    let of_ours = responses.iter().filter(|seen| seen.cluster == ours);
    let serving: Vec<usize> = of_ours.clone().filter(|seen| seen.is_serving).map(|seen| seen.index).collect();
    Ok(pick_random(&serving).or_else(|| of_ours.map(|seen| seen.index).next()))
}

/// Returns the cluster that more than half of the endpoints report.
fn majority_cluster(responses: &[EndpointStatus], endpoints: usize) -> Option<Option<u64>> {
    let says = |cluster| responses.iter().filter(|seen| seen.cluster == cluster).count();
    responses.iter().map(|seen| seen.cluster).find(|cluster| says(*cluster) * 2 > endpoints)
}

/// Returns the reported cluster, unless the endpoints disagree. Prefers an endpoint that requires
/// authentication, because a member that lost its data has no users.
fn undisputed_cluster(responses: &[EndpointStatus]) -> Option<Option<u64>> {
    let mut named = responses.iter().filter_map(|seen| seen.cluster);
    let first = named.next();
    if named.any(|other| Some(other) != first) {
        return None;
    }
    responses.iter().map(|seen| seen.cluster).min()
}

/// Returns `None` if the query fails.
async fn query_status(index: usize, endpoint: &ClientSource, timeouts: Timeouts) -> Option<EndpointStatus> {
    // A member without a leader still knows its cluster.
    let endpoint = endpoint.clone().without_leader();
    let server = endpoint.connect(timeouts, &ClusterId::default()).await.ok()?;
    // Skip authentication, which would be slow if done at every endpoint.
    match server.maintenance().status().await {
        Ok(status) => Some(EndpointStatus {
            index,
            cluster: status.header().map(ResponseHeader::cluster_id),
            is_serving: status.leader() != 0 && !status.is_learner(),
        }),
        Err(error) if ErrorClass::of(&error).is_auth_error() => {
            Some(EndpointStatus { index, cluster: None, is_serving: true })
        }
        Err(_) => None,
    }
}

/// Picks at random, to spread the sessions of many processes over the endpoints.
pub(super) fn pick_random(indexes: &[usize]) -> Option<usize> {
    let mut bytes = [0; 4];
    // On failure, the first index is good enough.
    let _ = getrandom::fill(&mut bytes);
    let any = usize::try_from(u32::from_ne_bytes(bytes)).unwrap_or_default();
    indexes.get(any % indexes.len().max(1)).copied()
}

fn mixed_clusters_error(
    endpoints: &[ClientSource],
    responses: &[EndpointStatus],
    all_known: bool,
) -> BackendError {
    let seen = responses.iter().map(|seen| {
        let cluster = seen.cluster.map_or("an unknown cluster".to_owned(), |id| format!("{id:x}"));
        format!("{} to {cluster}", endpoints[seen.index].endpoint())
    });
    let seen: Vec<String> = seen.collect();
    let message = format!("the endpoints of etcd belong to different clusters: {}", seen.join(", "));
    // A silent endpoint may still complete a majority.
    let kind = if all_known { BackendErrorKind::InvalidConfig } else { BackendErrorKind::Unavailable };
    BackendError::new(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statuses(clusters: &[Option<u64>]) -> Vec<EndpointStatus> {
        let seen = |(index, cluster): (usize, &Option<u64>)| EndpointStatus {
            index,
            cluster: *cluster,
            is_serving: true,
        };
        clusters.iter().enumerate().map(seen).collect()
    }

    #[test]
    fn cluster_is_chosen_by_majority_or_if_undisputed() {
        let (a, b, untold) = (Some(1), Some(2), None);
        for (clusters, endpoints, by_majority, else_by) in [
            (&[a, b, a][..], 3, Some(a), None),
            (&[a, b], 3, None, None),
            (&[a], 3, None, Some(a)),
            (&[a, a], 2, Some(a), Some(a)),
            // Some versions require authentication for the status, and versions are mixed during an
            // upgrade.
            (&[a, untold], 2, None, Some(untold)),
            (&[untold, b, untold], 3, Some(untold), Some(untold)),
            (&[], 3, None, None),
        ] {
            let responses = statuses(clusters);
            assert_eq!(majority_cluster(&responses, endpoints), by_majority, "{clusters:?}");
            assert_eq!(undisputed_cluster(&responses), else_by, "{clusters:?}");
        }
    }
}
