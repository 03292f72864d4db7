//! Waiting for Redis replicas, for [`RedisConfig::replicas`](crate::RedisConfig::replicas).
//!
//! # Implementation
//!
//! 1. `WAIT` counts the Redis replicas that have received the last write made *on the same
//!    connection*. Because Redis replicates in order, they also have every earlier write from any
//!    client.
//! 2. A script that needs confirmation therefore runs on a [`WaitConnection`] and performs a
//!    write. Its [`Receipt`] waits on the same socket, and hence on the same server. A read-only
//!    script repeats a write (`touch.lua`).
//! 3. `WAIT` blocks its connection, so releases use the main connection and each [`Lane`] has its
//!    own. The renewals of several single-key locks do share one, but the Redis replicas couldn't
//!    confirm a later renewal before the one that is waiting anyway.
//! 4. The `WAIT` requests are numbered *rounds*, and only a single round is in flight. A receipt
//!    notes the newest round after its script's reply, and accepts the result of any later round.
//!    As a result, any number of concurrent receipts wait for at most two rounds.
//! 5. A round lasts at most half the request timeout, so a script behind it still has time.
//! 6. A round is a shared future. If all its receipts are dropped, the next receipt completes it.
//!    The `round` lock is never held across an await.
//! 7. A primary that has been replaced keeps accepting writes, while the key expires on its
//!    successor. A renewal therefore only extends a local deadline once it is confirmed.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, ready};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint};
use redis::Cmd;
use tokio::time::{Instant, timeout_at};

use super::dialer::OpenClient;
use crate::error::{Idempotency, backend_error, corrupt};
use crate::remedies;

const WHAT: &str = "waiting for replicas";

/// The kind of script that a [`WaitConnection`] carries.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    /// Grants and register operations.
    Requests,
    /// Renewals of sessions and single-key locks.
    Renewals,
}

impl Lane {
    /// Returns how long a connection can be unused before we assume that a firewall has dropped it.
    fn max_idle_time(self) -> Duration {
        match self {
            Self::Requests => Duration::from_secs(60),
            // An unanswered renewal is repeated in time, whereas a server that refuses new
            // connections would cost us the locks.
            Self::Renewals => Duration::MAX,
        }
    }
}

/// An extra connection to the primary, for scripts that wait for Redis replicas.
pub(crate) struct WaitConnection {
    pub(super) opened: Arc<OpenClient>,
    lane: Lane,
    endpoint: Endpoint,
    replicas: u32,
    round_timeout: Duration,
    round: Mutex<Round>,
    used_at: Mutex<Instant>,
}

#[derive(Clone)]
struct Round {
    number: u64,
    /// The number of confirmations from Redis replicas.
    confirmed: Shared<BoxFuture<'static, Result<u32, Arc<BackendError>>>>,
}

/// A handle for waiting until the Redis replicas have a script's writes.
pub(crate) struct Receipt {
    /// `None` if no Redis replicas are required.
    pub(super) connection: Option<Arc<WaitConnection>>,
    /// When to stop waiting.
    pub(crate) deadline: Instant,
}

impl WaitConnection {
    /// Checks for permission to run `WAIT`, so that a refusal surfaces before anything is written.
    pub(super) async fn new(
        opened: OpenClient,
        lane: Lane,
        endpoint: Endpoint,
        replicas: u32,
        request_timeout: Duration,
    ) -> Result<Self, BackendError> {
        wait(&opened, &endpoint, 0, Duration::ZERO).await?;

        Ok(Self {
            opened: Arc::new(opened),
            lane,
            endpoint,
            replicas,
            round_timeout: request_timeout / 2,
            round: Mutex::new(Round { number: 0, confirmed: ready(Ok(0)).boxed().shared() }),
            used_at: Mutex::new(Instant::now()),
        })
    }

    /// Marks the connection as used. Returns `false` if it must be replaced instead.
    pub(super) fn try_reuse(&self) -> bool {
        let mut used_at = self.used_at.lock();
        let has_failed = matches!(self.round.lock().confirmed.peek(), Some(Err(_)));
        if has_failed || self.opened.is_closed() || used_at.elapsed() > self.lane.max_idle_time() {
            return false;
        }

        *used_at = Instant::now();
        true
    }

    /// Returns the result of a round started after this call.
    async fn next_round(&self) -> Result<u32, Arc<BackendError>> {
        let earlier = self.round.lock().clone();
        let _ = earlier.confirmed.await;

        let confirmed = {
            let mut round = self.round.lock();
            if round.number == earlier.number {
                let opened = self.opened.clone();
                let endpoint = self.endpoint.clone();
                let replicas = self.replicas;
                let timeout = self.round_timeout;
                let request =
                    async move { wait(&opened, &endpoint, replicas, timeout).await.map_err(Arc::new) };
                *round = Round { number: earlier.number + 1, confirmed: request.boxed().shared() };
            }
            round.confirmed.clone()
        };
        confirmed.await
    }
}

impl Receipt {
    /// Waits until enough Redis replicas have the script's writes. Every failure has the given
    /// `kind`, because the script has already run.
    pub(crate) async fn wait(&self, what: &str, kind: BackendErrorKind) -> Result<(), BackendError> {
        let Some(connection) = &self.connection else { return Ok(()) };
        let WaitConnection { endpoint, replicas, .. } = &**connection;

        match timeout_at(self.deadline, connection.next_round()).await {
            Ok(Ok(confirmed)) if confirmed >= *replicas => Ok(()),
            Ok(Err(error)) => Err(BackendError::new(kind, format!("{what}: {error}")).with_source(error)),
            Ok(Ok(_)) | Err(_) => {
                let message = format!("{what}: Redis at {endpoint}: too few replicas confirmed in time");
                let remedy = remedies::restore_replicas(*replicas);
                Err(BackendError::new(kind, message).with_remedy(kind, &remedy))
            }
        }
    }
}

/// Sends `WAIT`, and returns the number of Redis replicas confirming within `timeout`.
async fn wait(
    opened: &OpenClient,
    endpoint: &Endpoint,
    replicas: u32,
    timeout: Duration,
) -> Result<u32, BackendError> {
    let mut command = Cmd::new();
    // Zero would mean no limit.
    command.arg("WAIT").arg(replicas).arg(timeout.as_millis().max(1).to_string());

    let reply = opened.request(&command).await.map_err(|error| {
        let remedy = "the replicas option needs the WAIT command: allow it (+wait), since without the \
                      option, a failover can give a lock two holders";
        backend_error(WHAT, endpoint, error, Idempotency::ReadOnly)
            .with_remedy(BackendErrorKind::PermissionDenied, remedy)
            .with_remedy(BackendErrorKind::Unsupported, remedy)
    })?;
    redis::from_redis_value(reply).map_err(|_| corrupt(WHAT))
}
