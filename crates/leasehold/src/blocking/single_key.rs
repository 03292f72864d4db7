//! The blocking single-key Redis lock.

use std::time::Duration;

use leasehold_core::Error;
use leasehold_redis::{SingleKeyClientBuilder, SingleKeyHeld};

use super::{macros, wait};

macros::handle! {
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
    /// keys.lock("report").with(|held| held.check_stop())??; // check before each step
    /// # Ok(()) }
    /// ```
    SingleKeyClient of leasehold_redis::SingleKeyClient
}

impl SingleKeyClient {
    /// Connects using the settings in `builder`.
    ///
    /// # Errors
    /// Same as [`SingleKeyClientBuilder::connect`].
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn connect(builder: SingleKeyClientBuilder) -> Result<Self, Error> {
        wait(builder.connect()).map(From::from)
    }

    /// Returns a handle to the lock stored at `key`, without contacting Redis. The key is used
    /// verbatim.
    pub fn lock(&self, key: impl Into<String>) -> SingleKeyLock {
        self.inner.lock(key).into()
    }
}

macros::handle! {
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

    macros::with! {
        /// Acquires the lock, runs `work`, and releases the lock.
        with by lock, SingleKeyHeld
    }

    macros::method! {
        /// Acquires the lock, waiting as long as necessary.
        lock() -> SingleKeyGuard
    }

    macros::method! {
        /// Acquires the lock if it is free, and fails with `Busy` otherwise.
        try_lock() -> SingleKeyGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if the lock is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> SingleKeyGuard
    }
}

macros::guard! {
    /// A guard that holds a [`SingleKeyLock`].
    SingleKeyGuard of leasehold_redis::SingleKeyGuard, SingleKeyHeld
}
