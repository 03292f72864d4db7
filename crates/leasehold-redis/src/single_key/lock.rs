//! The single-key lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BackendError, LossReason, MAX_SESSION_TIME};
use leasehold_core::{Error, ErrorKind, Lock};
use tokio::sync::{Mutex, Notify};

use super::acquisition::{AcquireOutcome, AcquireTimeout, Acquisition};
use super::client::SingleKeyClient;
use super::guard::SingleKeyGuard;
use super::held::{BACKEND, SingleKeyHeld};
use crate::backend::MIN_TTL;

/// The same interval as in redis-py.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A mutex stored in a single Redis key, compatible with redis-py's `Lock`.
///
/// Use this lock to coordinate with Python programs, or with any client that acquires locks using
/// `SET key token NX PX ttl`. The holder stores a random value in the key, and the key expires
/// after the TTL. All clients must use exactly the same key and database, but each chooses its own
/// TTL (`timeout` in redis-py).
///
/// The lock is also compatible with node-redlock and Go's redsync, as long as they use a single
/// server. With multiple servers, those libraries can acquire the lock on a majority even while you
/// hold the key on your server.
///
/// # Guarantees and limits
///
/// As long as the server doesn't lose keys and its clock doesn't jump, the lock has at most one
/// holder across all clients, and the holder is notified before its key can expire. The limitations
/// described in `leasehold::guide::redis` matter even more here, because this lock has **no fencing
/// token**. Without a token, a resource cannot tell a former holder from the current one. Use this
/// lock to avoid duplicate work, not to protect data.
///
/// The lock is **not fair**: the first request to arrive after a release wins. Waiters have to
/// poll, because redis-py does not announce releases. The delay between polls starts at about 5 ms
/// and doubles each time, up to the configured [poll interval](SingleKeyLock::poll_interval).
/// Jitter shortens each delay by up to half, so by default the delay levels off at 50 to 100 ms. A
/// waiter polls sooner if the key is about to expire.
///
/// Tasks waiting on the same `SingleKeyLock` or its clones form a local FIFO queue. Only the first
/// task in that queue polls, and it is woken immediately if the lock is released locally.
///
/// While the lock is held, a background thread renews it three times per TTL, so blocking your
/// application's runtime won't cause you to lose the lock.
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

    /// Sets the TTL, which is how long the key can remain after its holder crashes.
    ///
    /// Defaults to the [client's TTL](super::SingleKeyClientBuilder::ttl).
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

    /// Acquires the lock, runs `work` while it is held, and then releases it.
    ///
    /// ```
    /// # use leasehold_core::Error;
    /// # async fn example(keys: leasehold_redis::SingleKeyClient) -> Result<(), Error> {
    /// keys.lock("report").with(async |held| println!("holding {}", held.key())).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`SingleKeyLock::lock`] and [`SingleKeyGuard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and triggers the same cleanup as for
    /// [`SingleKeyLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(SingleKeyHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Waits as long as it takes to acquire the lock, retrying while the server is unreachable.
    ///
    /// # Errors
    /// * [`ErrorKind::InvalidArgument`] if the TTL is not between 100 ms and a year, or the poll
    ///   interval is zero.
    /// * [`ErrorKind::Corrupt`] if the key does not contain a string. The error message includes
    ///   the key.
    /// * [`ErrorKind::PermissionDenied`] or a similar error if the server rejects the request and
    ///   retrying would not help.
    ///
    /// # Cancel safety
    /// Dropping the future gives up your place among the tasks waiting on this `SingleKeyLock`. If
    /// the call has already set the key, the key is removed in the background within about one
    /// round trip. The same applies if an in-flight request sets the key later. If the key can't be
    /// removed, it expires after the TTL.
    pub async fn lock(&self) -> Result<SingleKeyGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if it is free, possibly ahead of tasks that are already waiting.
    ///
    /// # Errors
    /// In addition to the errors from [`SingleKeyLock::lock`], this method returns:
    ///
    /// * [`ErrorKind::Busy`] if the lock was held when the server last replied.
    /// * [`ErrorKind::Unavailable`] or [`ErrorKind::Indeterminate`] if the server did not reply
    ///   within the request timeout. The key is cleaned up as if the call had been cancelled.
    /// * [`ErrorKind::Unavailable`] if too few [Redis replicas](crate::RedisConfig::replicas)
    ///   confirmed that they had received the key.
    ///
    /// # Cancel safety
    /// Dropping the future triggers the same cleanup as for [`SingleKeyLock::lock`].
    pub async fn try_lock(&self) -> Result<SingleKeyGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, giving up after `timeout`.
    ///
    /// The timeout covers both waiting for the server to reply and waiting for the lock to become
    /// free. When the timeout expires, the call returns even if a request is still in flight. With
    /// a zero timeout, this method behaves like [`SingleKeyLock::try_lock`].
    ///
    /// # Errors
    /// Returns the same errors as [`SingleKeyLock::try_lock`].
    ///
    /// # Cancel safety
    /// Dropping the future triggers the same cleanup as for [`SingleKeyLock::lock`].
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

        match Acquisition::start(self, timeout).await {
            Some(AcquireOutcome::Acquired(guard)) => Ok(guard),
            Some(AcquireOutcome::Busy) => {
                Err(self.add_context(Error::new(ErrorKind::Busy, operation, "the lock is busy")))
            }
            Some(AcquireOutcome::Failed(error)) => Err(self.backend_error(operation, error)),
            None => Err(self.driver_gone_error(operation)),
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
