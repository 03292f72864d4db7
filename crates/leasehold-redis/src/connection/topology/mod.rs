//! Discovery of the primary.
//!
//! # Implementation
//!
//! 1. Each new connection looks up the primary again. The only cached result is a cluster node's
//!    last redirect.
//! 2. Unreachable servers are skipped, and the most common timely reply wins ([`majority`]). So a
//!    single sentinel or node that lags, or is partitioned with an old primary, is outvoted while
//!    the rest are reachable.
//! 3. The chosen server is used only if it is a primary by its own account.

mod cluster;
mod majority;
mod sentinel;

use std::time::Duration;

use leasehold_core::{BackendError, BackendErrorKind, Namespace};

use crate::config::{RedisConfig, Servers};
use crate::connection::dialer::{Dialer, OpenClient};
use cluster::Cluster;
use sentinel::Sentinels;

pub(crate) enum Topology {
    Single(String),
    Sentinel(Sentinels),
    Cluster(Cluster),
}

impl Topology {
    pub(crate) fn of(config: &RedisConfig, namespace: &Namespace) -> Self {
        match config.servers() {
            Servers::Single(endpoint) => Self::Single(endpoint.clone()),
            Servers::Sentinel { master, sentinels, user } => {
                Self::Sentinel(Sentinels::new(master, sentinels, user.as_ref()))
            }
            Servers::Cluster(nodes) => Self::Cluster(Cluster::new(nodes, namespace.as_str())),
        }
    }

    /// Returns the primary's endpoint. Skips servers that do not reply within `limit`.
    pub(crate) async fn primary(
        &self,
        dialer: &Dialer,
        what: &str,
        limit: Duration,
    ) -> Result<String, BackendError> {
        match self {
            Self::Single(endpoint) => Ok(endpoint.clone()),
            Self::Sentinel(sentinels) => sentinels.primary(dialer, what, limit).await,
            Self::Cluster(cluster) => cluster.primary(dialer, what, limit).await,
        }
    }

    /// Returns the endpoints of all primaries, for every namespace.
    pub(crate) async fn primaries(
        &self,
        dialer: &Dialer,
        what: &str,
        limit: Duration,
    ) -> Result<Vec<String>, BackendError> {
        match self {
            Self::Cluster(cluster) => cluster.primaries(dialer, what, limit).await,
            Self::Single(_) | Self::Sentinel(_) => Ok(vec![self.primary(dialer, what, limit).await?]),
        }
    }

    /// Checks the server's role, where a refused request would reveal a wrong role too late.
    pub(crate) async fn check(
        &self,
        what: &str,
        endpoint: &str,
        client: &OpenClient,
    ) -> Result<(), BackendError> {
        match self {
            Self::Sentinel(_) => sentinel::check_primary(what, endpoint, client).await,
            // A single server is the primary by configuration, and otherwise refuses writes. A
            // cluster node serves only its own slots.
            Self::Single(_) | Self::Cluster(_) => Ok(()),
        }
    }

    /// Records a `MOVED` reply.
    pub(crate) fn on_moved(&self, reported_by: &str, refusal: &str) {
        if let Self::Cluster(cluster) = self {
            cluster.on_moved(reported_by, refusal);
        }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }
}

fn unavailable(message: String) -> BackendError {
    BackendError::new(BackendErrorKind::Unavailable, message)
}
