//! Chooses a cluster and an endpoint for a new session.
//!
//! A member can lose its data and restart as a separate cluster. It then knows nothing about
//! existing sessions and would grant locks that are held in the real cluster. We detect this split
//! brain from the cluster ID in every reply.
//!
//! 1. [`choose_endpoint`] waits for DNS, queries all endpoints concurrently and selects the cluster
//!    that the majority report.
//! 2. If there is no majority, the replies must not report different clusters, and the silent
//!    endpoints must not be able to form the real cluster. Any one of these conditions is enough:
//!    - At least half of the endpoints in one address family have replied. The other family may be
//!      unroutable.
//!    - A member that has a leader also has peers or users. A member that lost its data has
//!      neither.
//!    - All remaining endpoints have failed.
//! 3. Afterwards, the session rejects every reply from another cluster.
//!
//! All of these queries are anonymous, because authentication is expensive and a token is only
//! valid in one cluster. Queries that etcd may deny are sent only if a member is unhealthy.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::backend::{
    ATTEMPT_DELAY, BackendError, BackendErrorKind, Endpoint, MAX_SESSION_TIME, RandomSource,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::endpoint::{HasHeader, ServerConnection};
use crate::connection::source::{Members, Settings};
use crate::error::ErrorClass;

/// The time to wait for the remaining endpoints, once enough have replied.
const DISCOVERY_GRACE: Duration = Duration::from_secs(1);

/// The cluster that an endpoint reports. [`undisputed_cluster`] relies on the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cluster {
    /// The member requires authentication.
    Unknown,
    /// The ID in the reply.
    Known(u64),
}

/// An endpoint's reply.
struct EndpointStatus {
    index: usize,
    cluster: Cluster,
    /// `true` if the member has a leader and is not a learner.
    is_serving: bool,
}

/// Selects the session's cluster and returns one of its endpoints. A backend's first session gets a
/// random endpoint, while later sessions prefer the one that last worked.
///
/// Returns the first endpoint if none replies, so the session's first request reports the cause.
///
/// # Errors
/// Returns `InvalidConfig` if there are several clusters and none has a majority. Returns
/// `Unavailable` if no name has an address or too few endpoints have replied to decide.
pub(crate) async fn choose_endpoint(
    members: &Arc<Members>,
    settings: &Settings,
) -> Result<Endpoint, BackendError> {
    let deadline = Instant::now() + settings.connect_timeout.min(MAX_SESSION_TIME) * 3 / 4;
    let endpoints = members.endpoints.resolve_all().await?;
    if let [only] = &endpoints[..] {
        return Ok(only.clone());
    }

    let query =
        |(index, endpoint): (usize, &Endpoint)| query_status(members, index, endpoint.clone(), settings);
    let mut queries: FuturesUnordered<_> = endpoints.iter().enumerate().map(query).collect();
    let mut responses: Vec<EndpointStatus> = Vec::new();
    let mut membership_checks = FuturesUnordered::new();
    let mut enough_since: Option<Instant> = None;
    let all_known = loop {
        let until = match enough_since {
            Some(since) => deadline.min(since + DISCOVERY_GRACE),
            None => deadline,
        };
        let next = tokio::select! {
            next = timeout_at(until, queries.next()) => next,
            Some(has_peers_or_users) = membership_checks.next(), if enough_since.is_none() => {
                let now = Instant::now();
                if has_peers_or_users {
                    enough_since = Some(now);
                }
                continue;
            }
        };

        match next {
            Ok(Some(Some((seen, server)))) => {
                if seen.is_serving {
                    membership_checks.push(has_peers_or_users(server));
                }
                responses.push(seen);
            }
            // The query failed.
            Ok(Some(None)) => {}
            Ok(None) => break true,
            Err(_elapsed) => break false,
        }

        if majority_cluster(&responses, endpoints.len()).is_some() {
            break true;
        }
        if has_enough_responses(&responses, &endpoints) {
            enough_since.get_or_insert_with(Instant::now);
        }
    };

    let ours = majority_cluster(&responses, endpoints.len()).or_else(|| undisputed_cluster(&responses));
    if ours.is_none() && !responses.is_empty() {
        return Err(mixed_clusters_error(&endpoints, &responses, all_known));
    }
    if !all_known && enough_since.is_none() {
        let message = match responses.len() {
            0 => format!("etcd at {} did not answer", members.endpoints),
            _ => "most etcd endpoints are not responding and may belong to a different cluster".into(),
        };
        return Err(BackendError::new(BackendErrorKind::Unavailable, message));
    }

    if let Some(Cluster::Known(id)) = ours {
        let _ = settings.cluster.set(id);
    }
    responses.retain(|seen| Some(seen.cluster) == ours);
    Ok(choose_in_cluster(members, &endpoints, &responses))
}

/// Chooses an endpoint from the `responses` of a single cluster. An endpoint that is serving
/// requests is preferred and marked as good.
fn choose_in_cluster(members: &Members, endpoints: &[Endpoint], responses: &[EndpointStatus]) -> Endpoint {
    let serving: Vec<_> =
        responses.iter().filter(|seen| seen.is_serving).map(|seen| &endpoints[seen.index]).collect();
    let mut chosen = serving.iter().copied().find(|endpoint| members.endpoints.is_last_good(endpoint));
    if chosen.is_none() {
        chosen = pick_random(serving);
    }

    let Some(chosen) = chosen else {
        let first_to_reply = responses.first().map_or(0, |seen| seen.index);
        return endpoints[first_to_reply].clone();
    };

    members.endpoints.mark_good(chosen);
    chosen.clone()
}

/// Returns `true` if the silent endpoints can be ignored.
fn has_enough_responses(responses: &[EndpointStatus], endpoints: &[Endpoint]) -> bool {
    let is_ipv4 = |seen: &EndpointStatus| endpoints[seen.index].address().is_ipv4();
    responses.iter().any(|seen| {
        let replied = responses.iter().filter(|other| is_ipv4(other) == is_ipv4(seen)).count();
        let family =
            endpoints.iter().filter(|endpoint| endpoint.address().is_ipv4() == is_ipv4(seen)).count();
        replied * 2 >= family
    })
}

/// Returns the cluster that more than half of the endpoints report.
fn majority_cluster(responses: &[EndpointStatus], endpoints: usize) -> Option<Cluster> {
    let votes_for = |cluster| responses.iter().filter(|seen| seen.cluster == cluster).count();
    responses.iter().map(|seen| seen.cluster).find(|cluster| votes_for(*cluster) * 2 > endpoints)
}

/// Returns the reported cluster, unless the endpoints disagree. Prefers an endpoint that requires
/// authentication, because a member that lost its data has no users.
fn undisputed_cluster(responses: &[EndpointStatus]) -> Option<Cluster> {
    let mut named = responses.iter().map(|seen| seen.cluster).filter(|cluster| *cluster != Cluster::Unknown);
    let first = named.next();
    let is_disputed = named.any(|other| Some(other) != first);
    if is_disputed {
        return None;
    }

    responses.iter().map(|seen| seen.cluster).min()
}

/// Returns `None` if the query fails.
async fn query_status(
    members: &Arc<Members>,
    index: usize,
    endpoint: Endpoint,
    settings: &Settings,
) -> Option<(EndpointStatus, ServerConnection)> {
    let server = members.connect(endpoint.clone(), settings).await.ok()?;
    let reply = server.ping().await.map_err(|error| ErrorClass::of(&error));

    let is_serving = !matches!(reply, Err(ErrorClass::WrongServer));
    let cluster = match reply {
        Ok(pong) => match pong.header() {
            Some(header) => Cluster::Known(header.cluster_id()),
            None => Cluster::Unknown,
        },
        Err(class) if class.is_auth_error() => Cluster::Unknown,
        // A member without a leader still knows its cluster. A learner only reports its status.
        Err(ErrorClass::WrongServer) => {
            let server = members.connect(endpoint, &settings.for_status()).await.ok()?;
            let id = match server.ping().await {
                Ok(pong) => pong.header()?.cluster_id(),
                Err(_) => {
                    let status = server.anonymous().maintenance_client().status().await.ok()?;
                    status.header()?.cluster_id()
                }
            };
            Cluster::Known(id)
        }
        Err(_) => return None,
    };
    Some((EndpointStatus { index, cluster, is_serving }, server))
}

/// Gives the other endpoints time to reply, then returns `true` if the member has peers or users.
async fn has_peers_or_users(server: ServerConnection) -> bool {
    sleep(ATTEMPT_DELAY).await;
    match server.anonymous().cluster_client().member_list().await {
        Ok(listed) => listed.members().len() > 1,
        Err(error) => ErrorClass::of(&error).is_auth_error(),
    }
}

/// Picks at random, to spread the sessions of many processes over the endpoints.
pub(super) fn pick_random<T>(mut all: Vec<T>) -> Option<T> {
    // If we can't get a random number, the first item will do.
    let random = RandomSource::system().next_u64().unwrap_or_default() as usize;
    let index = random.checked_rem(all.len())?;
    Some(all.swap_remove(index))
}

fn mixed_clusters_error(
    endpoints: &[Endpoint],
    responses: &[EndpointStatus],
    all_known: bool,
) -> BackendError {
    let seen = responses.iter().map(|seen| {
        let cluster = match seen.cluster {
            Cluster::Unknown => "an unknown cluster".to_owned(),
            Cluster::Known(id) => format!("{id:x}"),
        };
        format!("{} to {cluster}", endpoints[seen.index])
    });
    let seen: Vec<String> = seen.collect();
    let message = format!("the etcd endpoints belong to different clusters: {}", seen.join(", "));

    // A silent endpoint may still complete a majority.
    let kind = if all_known { BackendErrorKind::InvalidConfig } else { BackendErrorKind::Unavailable };
    BackendError::new(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statuses(clusters: &[Cluster]) -> Vec<EndpointStatus> {
        let seen = |(index, cluster): (usize, &Cluster)| EndpointStatus {
            index,
            cluster: *cluster,
            is_serving: true,
        };
        clusters.iter().enumerate().map(seen).collect()
    }

    #[test]
    fn cluster_is_chosen_by_majority_or_when_no_response_disagrees() {
        let a = Cluster::Known(1);
        let b = Cluster::Known(2);
        let unknown = Cluster::Unknown;

        for (clusters, endpoints, by_majority, undisputed) in [
            (&[a, b, a][..], 3, Some(a), None),
            (&[a, b], 3, None, None),
            (&[a], 3, None, Some(a)),
            (&[a, a], 2, Some(a), Some(a)),
            (&[a, unknown], 2, None, Some(unknown)),
            (&[unknown, b, unknown], 3, Some(unknown), Some(unknown)),
            (&[], 3, None, None),
        ] {
            let responses = statuses(clusters);
            assert_eq!(majority_cluster(&responses, endpoints), by_majority, "{clusters:?}");
            assert_eq!(undisputed_cluster(&responses), undisputed, "{clusters:?}");
        }
    }
}
