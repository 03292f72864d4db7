//! The blocking single-key Redis lock.

use std::future::Future;
use std::time::Duration;

use leasehold_core::{Error, LossReason, ReleaseError};
use leasehold_redis::SingleKeyClientBuilder;

use super::{twin, wait};

twin::handle! {
    /// The blocking version of [`SingleKeyClient`](crate::redis::SingleKeyClient), for locks shared
    /// with redis-py.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use leasehold::blocking::SingleKeyClient;
    /// use leasehold::redis::{self, RedisConfig};
    ///
    /// let config = RedisConfig::new("127.0.0.1:6379");
    /// let keys = SingleKeyClient::connect(redis::SingleKeyClient::builder(config))?;
    /// // In Python: redis.Redis().lock("report", timeout=15)
    /// keys.lock("report").with(|held| while held.is_held() { /* one step of the work */ })?;
    /// # Ok(()) }
    /// ```
    SingleKeyClient of leasehold_redis::SingleKeyClient
}

impl SingleKeyClient {
    /// Connects with the settings of `builder`.
    ///
    /// # Errors
    /// Same as [`SingleKeyClientBuilder::connect`].
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics).
    #[track_caller]
    pub fn connect(builder: SingleKeyClientBuilder) -> Result<Self, Error> {
        wait(builder.connect()).map(From::from)
    }

    /// Returns a handle to the lock at exactly this key, without I/O.
    pub fn lock(&self, key: impl Into<String>) -> SingleKeyLock {
        self.inner.lock(key).into()
    }
}

twin::handle! {
    /// The blocking version of [`SingleKeyLock`](crate::redis::SingleKeyLock), with the same
    /// guarantees and limits.
    SingleKeyLock of leasehold_redis::SingleKeyLock
}

impl SingleKeyLock {
    /// Sets the TTL; see [`SingleKeyLock::ttl`](crate::redis::SingleKeyLock::ttl).
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        self.inner.ttl(ttl).into()
    }

    /// Sets the maximum time between polls; see
    /// [`SingleKeyLock::poll_interval`](crate::redis::SingleKeyLock::poll_interval).
    #[must_use]
    pub fn poll_interval(self, interval: Duration) -> Self {
        self.inner.poll_interval(interval).into()
    }

    /// Returns the key.
    pub fn key(&self) -> &str {
        self.inner.key()
    }

    /// Acquires the lock, runs `work`, and releases the lock.
    ///
    /// A loss does not interrupt `work`. If `work` panics, the lock is released.
    ///
    /// # Errors
    /// The errors of the acquisition. [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the lock was
    /// lost before `work` returned; the output is then dropped. An unconfirmed release is not an
    /// error and continues in the background.
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics).
    #[track_caller]
    pub fn with<T>(&self, work: impl FnOnce(&SingleKeyGuard) -> T) -> Result<T, Error> {
        let guard = self.lock()?;
        let output = work(&guard);
        match guard.release() {
            Err(error) if error.is_lost() => Err(error.into()),
            _ => Ok(output),
        }
    }

    twin::waits! {
        /// Acquires the lock, waiting without a timeout.
        lock() -> SingleKeyGuard
    }

    twin::waits! {
        /// Acquires the lock if it is free. Otherwise returns `Ok(None)`.
        try_lock() -> Option<SingleKeyGuard>
    }

    twin::waits! {
        /// Acquires the lock. Returns `Ok(None)` if the lock is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> Option<SingleKeyGuard>
    }
}

/// A held [`SingleKeyLock`].
///
/// Dropping the guard releases the hold in the background, and never blocks or panics.
#[derive(Debug)]
#[must_use = "dropping the guard releases the hold immediately"]
pub struct SingleKeyGuard {
    inner: leasehold_redis::SingleKeyGuard,
}

impl SingleKeyGuard {
    /// Returns the key.
    pub fn key(&self) -> &str {
        self.inner.key()
    }

    /// Returns `true` if the lock is held according to the local deadline; see
    /// [`SingleKeyGuard::is_held`](crate::redis::SingleKeyGuard::is_held).
    pub fn is_held(&self) -> bool {
        self.inner.is_held()
    }

    /// Returns a future that resolves with the reason when the hold ends. Pass it to [`wait`] or
    /// [`wait_for`](crate::blocking::wait_for) on any thread.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        self.inner.lost()
    }

    /// Releases the lock and waits for the server to confirm.
    ///
    /// # Errors
    /// Same as [`SingleKeyGuard::release`](crate::redis::SingleKeyGuard::release).
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics). The hold is still released.
    #[track_caller]
    pub fn release(self) -> Result<(), ReleaseError> {
        wait(self.inner.release())
    }

    /// Converts to the async type.
    pub fn into_async(self) -> leasehold_redis::SingleKeyGuard {
        self.inner
    }
}

impl From<leasehold_redis::SingleKeyGuard> for SingleKeyGuard {
    fn from(inner: leasehold_redis::SingleKeyGuard) -> Self {
        Self { inner }
    }
}
