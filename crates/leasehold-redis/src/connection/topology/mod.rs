//! Discovery of the primary.
//!
//! # Implementation
//!
//! 1. Each new connection looks up the primary again. The only cached result is a cluster node's
//!    last redirect.
//! 2. Each address of a sentinel or a node has a vote. Unreachable servers are skipped, and the
//!    most common timely reply wins ([`majority`]). This way, a single lagging sentinel or node is
//!    outvoted while the rest are reachable, even in a partition with an old primary.
//! 3. If the primary's name has several addresses, the first that replies as a primary is used,
//!    which rules out frozen servers and Redis replicas.
//! 4. A new session also asks the remaining addresses, and refuses a name with two primaries.

mod cluster;
mod majority;
mod sentinel;

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Endpoints, Namespace};
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::{RedisConfig, Servers};
use crate::connection::dialer::{Dialer, OpenClient};
use crate::connection::settings;
use crate::error::{Idempotency, backend_error, corrupt};
use crate::server_settings::ServerSettings;
use cluster::Cluster;
use sentinel::Sentinels;

pub(crate) enum Topology {
    Single,
    Sentinel(Sentinels),
    Cluster(Cluster),
}

impl Topology {
    pub(crate) fn of(config: &RedisConfig, namespace: &Namespace) -> Self {
        match config.servers() {
            Servers::Single(_) => Self::Single,
            Servers::Sentinel { master, user, .. } => Self::Sentinel(Sentinels::new(master, user.as_ref())),
            Servers::Cluster(_) => Self::Cluster(Cluster::new(namespace.as_str())),
        }
    }

    /// Connects to the primary, and returns the endpoints of its host and the chosen endpoint.
    /// `time_limit` is the caller's timeout.
    pub(super) async fn connect(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<(Endpoints, Endpoint, OpenClient), BackendError> {
        let begun = Instant::now();
        // A silent sentinel or node must not use up the whole timeout.
        let candidates = self.primary(dialer, what, time_limit / 3).await?;

        let connecting = candidates.connect(|endpoint| self.open(dialer, what, &candidates, endpoint));
        let (endpoint, opened) = if matches!(self, Self::Single) {
            connecting.await?
        } else {
            // The advertised primary may be unreachable. A shorter timeout lets the error name the
            // primary instead of the servers that replied.
            let connected = match timeout_at(begun + time_limit * 5 / 6, connecting).await {
                Ok(connected) => connected,
                Err(_) => Err(unavailable(format!("{what}: Redis at {candidates} did not answer"))),
            };
            connected.map_err(|error| unreachable_primary(dialer, error))?
        };
        Ok((candidates, endpoint, opened))
    }

    /// Reads the settings of all primaries, for every namespace. `time_limit` is the caller's
    /// timeout.
    pub(crate) async fn inspect(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Vec<ServerSettings>, BackendError> {
        let hosts = match self {
            Self::Cluster(cluster) => {
                let primaries = cluster.primaries(dialer, what, time_limit / 2).await?;
                primaries.into_iter().map(|host| dialer.endpoints_of(host)).collect()
            }
            Self::Single | Self::Sentinel(_) => vec![self.primary(dialer, what, time_limit / 2).await?],
        };

        let inspect = |host: Endpoints| async move {
            let (endpoint, opened) =
                host.connect(|endpoint| self.open(dialer, what, &host, endpoint)).await?;
            settings::read(what, &endpoint, &opened).await
        };
        try_join_all(hosts.into_iter().map(inspect)).await
    }

    /// Returns the endpoints of the primary's host. Skips voters slower than `time_limit`.
    async fn primary(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Endpoints, BackendError> {
        let advertised = match self {
            Self::Single => return Ok(dialer.configured().clone()),
            Self::Sentinel(sentinels) => sentinels.primary(dialer, what, time_limit).await?,
            Self::Cluster(cluster) => cluster.primary(dialer, what, time_limit).await?,
        };
        Ok(dialer.endpoints_of(advertised))
    }

    /// Connects to an endpoint among `candidates`, and checks the server's role if needed.
    async fn open(
        &self,
        dialer: &Dialer,
        what: &str,
        candidates: &Endpoints,
        endpoint: Endpoint,
    ) -> Result<OpenClient, BackendError> {
        let opened = dialer.open(what, &endpoint).await?;

        // With only one candidate, the check would be a waste of time, since a Redis replica
        // refuses or redirects writes anyway. Sentinels, however, may still advertise a primary
        // that has been demoted.
        if candidates.known().len() == 1 && !matches!(self, Self::Sentinel(_)) {
            return Ok(opened);
        }

        let info = opened.request(redis::cmd("INFO").arg("replication")).await;
        let info = info.map_err(|error| backend_error(what, &endpoint, error, Idempotency::ReadOnly))?;
        let info: String = redis::from_redis_value(info).map_err(|_| corrupt(what))?;

        // A sentinel has no role. The settings check rejects it with a better error.
        let mut roles = info.lines().filter_map(|line| line.strip_prefix("role:"));
        if roles.all(|role| role.trim() == "master") {
            return Ok(opened);
        }

        let remedy = match self {
            Self::Single => "connect to the primary, or to its sentinels with redis+sentinel://",
            Self::Sentinel(_) => "a failover may be under way; check which primary the sentinels report",
            Self::Cluster(_) => "a failover may be under way; check `redis-cli cluster nodes`",
        };
        // Transient: the server may be promoted, or its name may resolve to the primary later.
        let error = unavailable(format!("{what}: Redis at {endpoint} is a replica"));
        Err(error.with_remedy(BackendErrorKind::Unavailable, remedy))
    }

    /// Records a `MOVED` reply from the host with the name `reported_by`.
    pub(crate) fn on_moved(&self, reported_by: &str, refusal: &str) {
        if let Self::Cluster(cluster) = self {
            cluster.on_moved(reported_by, refusal);
        }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }
}

/// Fails if a server behind `host` other than `chosen` also answers as a primary within
/// `time_limit`.
pub(super) async fn check_single_primary(
    dialer: &Dialer,
    what: &str,
    host: &Endpoints,
    chosen: &Endpoint,
    settings: &ServerSettings,
    time_limit: Duration,
) -> Result<(), BackendError> {
    let rival = async |endpoint: Endpoint| {
        let opened = dialer.open(what, &endpoint).await.ok()?;
        let info = opened.request(&redis::cmd("INFO")).await.ok()?;
        let info: String = redis::from_redis_value(info).ok()?;
        let other = ServerSettings::parse("", &info, None)?;

        let is_rival = other.primary && other.run_id != settings.run_id;
        if is_rival { Some(endpoint) } else { None }
    };

    let others = host.known().into_iter().filter(|endpoint| endpoint != chosen);
    let rivals = join_all(others.map(|endpoint| timeout(time_limit, rival(endpoint)))).await;
    let Some(rival) = rivals.into_iter().flatten().flatten().next() else { return Ok(()) };

    // Transient: a former primary is reconfigured soon after its restart.
    let error = unavailable(format!("{what}: the Redis servers at {chosen} and {rival} are both primaries"));
    let remedy = "make the former primary a replica, or stop it before you remove its DNS record";
    Err(error.with_remedy(BackendErrorKind::Unavailable, remedy))
}

/// Adds a suggested fix to an error from connecting to an advertised primary, unless it has one.
fn unreachable_primary(dialer: &Dialer, error: BackendError) -> BackendError {
    if error.remedy().is_some() {
        return error;
    }

    let service = dialer.config().endpoint();
    let remedy = format!("{service} reports it as the primary; check that it is reachable from here");
    error.with_remedy(BackendErrorKind::Unavailable, &remedy)
}

fn unavailable(message: String) -> BackendError {
    BackendError::new(BackendErrorKind::Unavailable, message)
}
