//! Discovery of the primary through sentinels.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Host, quoted};
use tokio::time::timeout;

use super::majority::majority_response;
use crate::config::User;
use crate::connection::dialer::Dialer;
use crate::error::corrupt;

/// The timeout for listing the replica servers. DNS lookups for them continue after it expires.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Sentinels {
    master: String,
    user: Option<User>,
}

impl Sentinels {
    pub(super) fn new(master: &str, user: Option<&User>) -> Self {
        Self { master: master.to_owned(), user: user.cloned() }
    }

    /// Returns the primary's host according to most sentinels.
    pub(super) async fn primary(
        &self,
        dialer: &Dialer,
        what: &str,
        time_limit: Duration,
    ) -> Result<Host, BackendError> {
        let sentinels = dialer.configured().resolve_all().await?;
        let queries = sentinels.iter().map(|sentinel| self.query_primary(dialer, what, sentinel));
        let primary = majority_response(queries, time_limit).await?;

        let needs_dns = primary.name().parse::<IpAddr>().is_err();
        if needs_dns {
            let prefetch = self.clone().prefetch_replicas(dialer.clone(), sentinels);
            tokio::spawn(timeout(PREFETCH_TIMEOUT, prefetch));
        }
        Ok(primary)
    }

    /// Resolves the replica servers' names in advance, so that a failover doesn't have to wait for
    /// DNS. This is only an optimisation, so failures are harmless.
    async fn prefetch_replicas(self, dialer: Dialer, sentinels: Vec<Endpoint>) {
        let mut command = redis::cmd("SENTINEL");
        command.arg("REPLICAS").arg(&self.master);
        let ask = |sentinel| {
            dialer.request_once(self.user.as_ref(), "listing replicas", sentinel, &command).boxed()
        };
        let Ok((answer, _)) = select_ok(sentinels.iter().map(ask)).await else { return };

        let replicas: Vec<HashMap<String, String>> = redis::from_redis_value(answer).unwrap_or_default();
        let host_of = |replica: &HashMap<String, String>| {
            Some(Host::new(replica.get("ip")?, replica.get("port")?.parse().ok()?))
        };
        let hosts: Vec<_> = replicas.iter().filter_map(host_of).collect();

        let look_up = async |host| dialer.endpoints_of(host).resolve().await;
        join_all(hosts.into_iter().map(look_up)).await;
    }

    async fn query_primary(
        &self,
        dialer: &Dialer,
        what: &str,
        sentinel: &Endpoint,
    ) -> Result<Host, BackendError> {
        let Self { master, user } = self;
        let mut command = redis::cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(master);
        let answer = dialer.request_once(user.as_ref(), what, sentinel, &command).await;
        let answer = answer.map_err(|error| query_error(what, sentinel, error))?;

        let address: Option<(String, u16)> = redis::from_redis_value(answer).map_err(|_| corrupt(what))?;
        match address {
            Some((host, port)) => Ok(Host::new(host, port)),
            None => {
                let message = format!(
                    "{what}: the sentinel at {sentinel} does not monitor a primary called {}",
                    quoted(master)
                );
                Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
            }
        }
    }
}

/// Explains the errors that are specific to sentinels.
fn query_error(what: &str, sentinel: &Endpoint, error: BackendError) -> BackendError {
    if error.kind() == BackendErrorKind::Unsupported {
        let kind = BackendErrorKind::InvalidConfig;
        let refused = BackendError::new(kind, format!("{what}: Redis at {sentinel} is not a sentinel"));
        return refused.with_remedy(kind, "use a sentinel's port, 26379 by default").with_source(error);
    }

    let remedy =
        "sentinels have their own credentials: check the sentinel_password and sentinel_user URL options";
    error.with_remedy(BackendErrorKind::Unauthenticated, remedy)
}
