//! Discovery of the primary through sentinels.

use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Host};

use super::majority::majority_response;
use crate::config::User;
use crate::connection::dialer::Dialer;
use crate::error::corrupt;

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
        limit: Duration,
    ) -> Result<Host, BackendError> {
        let sentinels = dialer.configured().resolve().await?;
        majority_response(sentinels.iter().map(|sentinel| self.query_primary(dialer, what, sentinel)), limit)
            .await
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
            Some((host, port)) => Ok(Host::new(host, port)),
            None => {
                let message =
                    format!("{what}: the sentinel at {sentinel} watches no primary called {master:?}");
                Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
            }
        }
    }
}
