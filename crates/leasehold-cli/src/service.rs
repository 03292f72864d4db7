//! Where a lock is: in queues, or in a key that is shared with redis-py.

use std::time::{Duration, Instant};

use leasehold::Coordinator;
use tokio::time::{sleep, timeout};

use crate::connection::{self, ConnectionArgs};
use crate::exit::{CliError, UNAVAILABLE};
use crate::lock_request::AcquireTimeout;
use crate::lock_target::LockTarget;
#[cfg(feature = "redis")]
use crate::single_key;

/// The pause before another try to reach a service.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The least time to reach a service, however short the wait for the lock may be.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What is connected to.
pub(crate) enum Service {
    Queues(Coordinator),
    #[cfg(feature = "redis")]
    SingleKey(leasehold::redis::SingleKeyLock),
}

impl Service {
    /// Connects, with a TTL other than the URL's and in words that others can read, where they are given.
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

    /// Connects as [`Service::connect`]. If the service is not reached, a finite timeout lasts for more tries, and so much less is left of it.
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

    /// Ends the session; what it has not given up by then is free after the TTL.
    pub(crate) async fn shutdown(&self) {
        match self {
            Service::Queues(coordinator) => connection::close_session(coordinator).await,
            // It has no session.
            #[cfg(feature = "redis")]
            Service::SingleKey(_) => {}
        }
    }
}
