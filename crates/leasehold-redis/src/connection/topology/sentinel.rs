//! Discovery of the primary through sentinels.

use std::time::Duration;

use leasehold_core::{BackendError, BackendErrorKind};

use super::majority::majority_response;
use super::unavailable;
use crate::config::User;
use crate::connection::address;
use crate::connection::dialer::{Dialer, OpenClient};
use crate::error::{Idempotency, backend_error, corrupt};

pub(crate) struct Sentinels {
    master: String,
    endpoints: Vec<String>,
    user: Option<User>,
}

impl Sentinels {
    pub(super) fn new(master: &str, endpoints: &[String], user: Option<&User>) -> Self {
        Self { master: master.to_owned(), endpoints: endpoints.to_vec(), user: user.cloned() }
    }

    /// Returns the primary's endpoint according to most sentinels.
    pub(super) async fn primary(
        &self,
        dialer: &Dialer,
        what: &str,
        limit: Duration,
    ) -> Result<String, BackendError> {
        majority_response(
            self.endpoints.iter().map(|sentinel| self.query_primary(dialer, what, sentinel)),
            limit,
        )
        .await
    }

    async fn query_primary(
        &self,
        dialer: &Dialer,
        what: &str,
        sentinel: &str,
    ) -> Result<String, BackendError> {
        let Self { master, user, .. } = self;
        let mut command = redis::cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(master);
        let answer = dialer.request_once(user.as_ref(), what, sentinel, &command).await.map_err(|error| {
            if error.kind() != BackendErrorKind::Unsupported {
                let remedy = "sentinels have their own credentials: check the URL options sentinel_password and sentinel_user";
                return error.with_remedy(BackendErrorKind::Unauthenticated, remedy);
            }
            let kind = BackendErrorKind::InvalidConfig;
            let refused = BackendError::new(kind, format!("{what}: Redis at {sentinel} is not a sentinel"));
            refused.with_remedy(kind, "name the port of a sentinel, 26379 by default").with_source(error)
        })?;
        let address: Option<(String, u16)> = redis::from_redis_value(answer).map_err(|_| corrupt(what))?;
        match address {
            Some((host, port)) => Ok(address::join(&host, port)),
            None => {
                let message =
                    format!("{what}: the sentinel at {sentinel} watches no primary called {master:?}");
                Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
            }
        }
    }
}

/// Rejects a server that is not a primary. Sentinels learn of a failover at different times, so
/// they may still name an old primary after its demotion.
pub(super) async fn check_primary(
    what: &str,
    endpoint: &str,
    client: &OpenClient,
) -> Result<(), BackendError> {
    let mut command = redis::cmd("INFO");
    command.arg("replication");
    let answer = client.request(&command).await;
    let info = answer.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))?;
    let info: String = redis::from_redis_value(info).map_err(|_| corrupt(what))?;
    match info.lines().find_map(|line| line.strip_prefix("role:")).map(str::trim) {
        Some("master") => Ok(()),
        Some(_) => {
            let error =
                unavailable(format!("{what}: Redis at {endpoint}, named by a sentinel, is a replica"));
            let remedy = "a failover may be under way; see what the sentinels say of their primary";
            Err(error.with_remedy(BackendErrorKind::Unavailable, remedy))
        }
        None => Err(corrupt(what)),
    }
}
