//! A connection for queue-based locks, or for a key shared with redis-py.

use std::time::{Duration, Instant};

use leasehold::Coordinator;
use tokio::time::{sleep, timeout};

use crate::connection::{self, ConnectionArgs};
use crate::exit::{CliError, UNAVAILABLE};
use crate::lock_request::AcquireTimeout;
use crate::lock_target::LockTarget;
#[cfg(feature = "redis")]
use crate::single_key;

/// Delay between connection attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Minimum timeout for connecting, even if the timeout for the lock is shorter.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) enum Service {
    Queues(Coordinator),
    #[cfg(feature = "redis")]
    SingleKey(leasehold::redis::SingleKeyLock),
}

impl Service {
    /// Connects. `ttl` overrides the URL's TTL, and `purpose` is shown to other clients.
    pub(crate) async fn connect(
        connection: &ConnectionArgs,
        lock_target: &LockTarget,
        ttl: Option<Duration>,
        purpose: Option<&str>,
    ) -> Result<Self, CliError> {
        #[cfg(feature = "redis")]
        if lock_target.is_single_key() {
            return single_key::connect(connection, lock_target, ttl).await.map(Service::SingleKey);
        }
        let _ = lock_target;
        connection.connect(ttl, purpose).await.map(Service::Queues)
    }

    /// Connects like [`Service::connect`]. With a finite timeout, retries while the service is
    /// unreachable. Returns the timeout that remains after the retries.
    pub(crate) async fn connect_with_retry(
        connection: &ConnectionArgs,
        lock_target: &LockTarget,
        ttl: Option<Duration>,
        purpose: Option<&str>,
        acquire_timeout: AcquireTimeout,
    ) -> Result<(Self, AcquireTimeout), CliError> {
        let begun = Instant::now();
        let connect = || Self::connect(connection, lock_target, ttl, purpose);
        let AcquireTimeout::After(time) = acquire_timeout else {
            return Ok((connect().await?, acquire_timeout));
        };
        let mut error = match timeout(time.max(MIN_CONNECT_TIMEOUT), connect()).await {
            Ok(Ok(service)) => return Ok((service, acquire_timeout)),
            Ok(Err(error)) => error,
            Err(_) => {
                let (time, at) =
                    (humantime::format_duration(time.max(MIN_CONNECT_TIMEOUT)), connection.hosts()?);
                CliError::new(UNAVAILABLE, format!("the service at {at} did not answer within {time}"))
            }
        };
        while error.status == UNAVAILABLE && begun.elapsed() + RETRY_DELAY < time {
            sleep(RETRY_DELAY).await;
            let remaining = || time.saturating_sub(begun.elapsed());
            match timeout(remaining(), connect()).await {
                Ok(Ok(service)) => return Ok((service, AcquireTimeout::After(remaining()))),
                Ok(Err(again)) => error = again,
                Err(_) => break,
            }
        }
        Err(error)
    }

    /// Closes the session. Locks that are not released in time expire after the TTL.
    pub(crate) async fn shutdown(&self) {
        match self {
            Service::Queues(coordinator) => connection::close_session(coordinator).await,
            // A single-key lock has no session.
            #[cfg(feature = "redis")]
            Service::SingleKey(_) => {}
        }
    }
}
