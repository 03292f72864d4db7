//! The single-key lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BackendError, LossReason, MAX_SESSION_TIME};
use leasehold_core::{Error, ErrorKind, Lock};
use tokio::sync::{Mutex, Notify, oneshot};

use super::acquisition::{AcquireOutcome, AcquireTimeout, Acquisition};
use super::client::SingleKeyClient;
use super::guard::SingleKeyGuard;
use super::held::{BACKEND, SingleKeyHeld};
use crate::backend::MIN_TTL;

/// The same interval as in redis-py.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A mutex stored in a single Redis key, compatible with redis-py's `Lock`.
///
/// The key contains the holder's token and expires after the TTL. Use this lock with Python
/// programs, or any client of `SET key token NX PX ttl`. Both sides must use exactly the same key
/// and database. Each side has its own TTL (redis-py's `timeout`).
///
/// The lock also excludes node-redlock and Go's redsync, but only if they use a single server. With
/// more servers, they can reach a majority without this key.
///
/// # Guarantees and limits
///
/// Unless the server loses keys or its clock jumps, the lock has at most one holder across all
/// clients. The holder is notified before its key can expire. The limits of Redis in
/// `leasehold::guide::redis` matter even more here, because this lock has **no fencing token**. A
/// resource cannot detect a former holder, so the lock avoids duplicate work but does not protect
/// data.
///
/// The lock is **not fair**: the first request after a release wins. redis-py does not publish
/// releases, so waiters poll. The delay starts at about 5 ms and doubles up to a random 50 to 100
/// ms (the [interval](SingleKeyLock::poll_interval)). A waiter polls earlier if the key expires
/// first. Waiters on the same `SingleKeyLock` and its clones form a local FIFO queue. Only the
/// first waiter polls, and a local release wakes it at once.
///
/// The library's own thread renews a held lock every third of the TTL, so blocking the
/// application's runtime does not lose the lock.
#[derive(Clone)]
pub struct SingleKeyLock {
    pub(super) client: SingleKeyClient,
    pub(super) key: Arc<str>,
    pub(super) ttl: Duration,
    pub(super) poll_interval: Duration,
    pub(super) local_waiters: Arc<LocalWaiters>,
}

/// State shared by the local acquisitions of a lock.
#[derive(Default)]
pub(super) struct LocalWaiters {
    /// Held by the waiter that polls the key.
    pub(super) poll_lock: Arc<Mutex<()>>,
    /// Notified after a local release.
    pub(super) released: Notify,
}

impl SingleKeyLock {
    pub(super) fn new(client: SingleKeyClient, key: String) -> Self {
        let key = key.into();
        let ttl = client.ttl;
        Self { client, key, ttl, poll_interval: POLL_INTERVAL, local_waiters: Arc::default() }
    }

    /// Sets the TTL, the time the key outlives a dead process. Defaults to the [client's
    /// TTL](super::SingleKeyClientBuilder::ttl).
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the longest delay between polls. Defaults to 100 ms, as in redis-py.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Acquires the lock, runs `work` while the lock is held, and releases.
    ///
    /// ```
    /// # use leasehold_core::Error;
    /// # async fn example(keys: leasehold_redis::SingleKeyClient) -> Result<(), Error> {
    /// keys.lock("report").with(async |held| println!("holding {}", held.key())).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`SingleKeyLock::lock`] and [`SingleKeyGuard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and cleans up as in [`SingleKeyLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(SingleKeyHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock. Waits without limit, also while the server is unreachable.
    ///
    /// # Errors
    /// * [`ErrorKind::InvalidArgument`] if the TTL is not between 100 ms and a year, or the poll
    ///   interval is zero.
    /// * [`ErrorKind::Corrupt`], naming the key, if the key is not a string.
    /// * [`ErrorKind::PermissionDenied`] or a similar kind if the server refuses permanently.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the local queue. A key that is already set, or is set by a
    /// request in flight, is removed in the background within about a round trip. At the latest,
    /// the key expires.
    pub async fn lock(&self) -> Result<SingleKeyGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if it is free. May overtake waiters.
    ///
    /// # Errors
    /// [`ErrorKind::Busy`] if the lock was held at the server's last reply.
    ///
    /// Further errors are those of [`SingleKeyLock::lock`], and [`ErrorKind::Unavailable`] or
    /// [`ErrorKind::Indeterminate`] if the server did not reply within the request timeout. The key
    /// is then cleaned up as after a cancellation. [`ErrorKind::Unavailable`] also if too few
    /// [Redis replicas](crate::RedisConfig::replicas) confirm the key.
    ///
    /// # Cancel safety
    /// As [`SingleKeyLock::lock`].
    pub async fn try_lock(&self) -> Result<SingleKeyGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, waiting at most `timeout` in total for the server and for other holders.
    ///
    /// Does not wait for
    /// a request in flight when the timeout expires. A zero timeout acts like
    /// [`SingleKeyLock::try_lock`].
    ///
    /// # Errors
    /// As [`SingleKeyLock::try_lock`].
    ///
    /// # Cancel safety
    /// As [`SingleKeyLock::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<SingleKeyGuard, Error> {
        self.acquire("try_lock_for", AcquireTimeout::after(timeout)).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<SingleKeyGuard, Error> {
        let invalid =
            |detail: &str| Err(self.add_context(Error::new(ErrorKind::InvalidArgument, operation, detail)));
        if !(MIN_TTL..=MAX_SESSION_TIME).contains(&self.ttl) {
            return invalid(&format!("a TTL of {:?} is not between {MIN_TTL:?} and a year", self.ttl));
        }
        if self.poll_interval.is_zero() {
            return invalid("the poll interval must not be zero");
        }

        let (reply, answer) = oneshot::channel();
        let acquisition = Acquisition { lock: self.clone(), timeout };
        self.client.driver.spawn(acquisition.run(reply));

        match answer.await {
            Ok(AcquireOutcome::Acquired(guard)) => Ok(guard),
            Ok(AcquireOutcome::Busy) => {
                Err(self.add_context(Error::new(ErrorKind::Busy, operation, "the lock is busy")))
            }
            Ok(AcquireOutcome::Failed(error)) => Err(self.backend_error(operation, error)),
            Err(_) => Err(self.driver_gone_error(operation)),
        }
    }

    pub(super) fn backend_error(&self, operation: &'static str, error: BackendError) -> Error {
        self.add_context(Error::from_backend(operation, Arc::new(error)))
    }

    pub(super) fn driver_gone_error(&self, operation: &'static str) -> Error {
        self.add_context(Error::new(ErrorKind::DriverGone, operation, LossReason::DriverGone.to_string()))
    }

    fn add_context(&self, error: Error) -> Error {
        error.with_name(self.key.clone()).with_backend(BACKEND)
    }
}

impl Lock for SingleKeyLock {
    type Hold = SingleKeyHeld;
    type Guard = SingleKeyGuard;

    fn lock(&self) -> impl Future<Output = Result<SingleKeyGuard, Error>> + Send {
        self.lock()
    }

    fn try_lock(&self) -> impl Future<Output = Result<SingleKeyGuard, Error>> + Send {
        self.try_lock()
    }

    fn try_lock_for(&self, timeout: Duration) -> impl Future<Output = Result<SingleKeyGuard, Error>> + Send {
        self.try_lock_for(timeout)
    }
}

impl fmt::Debug for SingleKeyLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyLock")
            .field("key", &self.key)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
