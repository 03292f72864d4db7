//! A connection for queue-based locks, or for a key shared with redis-py.

use std::time::Duration;

use leasehold::Coordinator;

use crate::connection::{self, ConnectionArgs};
use crate::exit::CliError;
use crate::lock::acquire_timeout::AcquireTimeout;
#[cfg(feature = "redis")]
use crate::lock::single_key;
use crate::lock::target::LockTarget;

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
        purpose: &str,
        timeout: AcquireTimeout,
    ) -> Result<Self, CliError> {
        #[cfg(feature = "redis")]
        if lock_target.is_single_key() {
            return single_key::connect(connection, lock_target, ttl, timeout).await.map(Service::SingleKey);
        }
        let _ = lock_target;

        timeout.open_session(connection, ttl, purpose).await.map(Service::Queues)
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
