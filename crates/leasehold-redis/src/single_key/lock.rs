//! The lock that is one key.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendError, Error, ErrorKind, LossReason};
use tokio::sync::{Mutex, Notify, oneshot};

use super::acquisition::{AcquireTimeout, Acquisition};
use super::client::SingleKeyClient;
use super::guard::SingleKeyGuard;
use crate::backend::{MAX_TTL, MIN_TTL};

pub(super) const BACKEND: &str = "redis";

/// As long as redis-py sleeps between two tries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A mutual-exclusion lock that is one key of Redis, as redis-py's `Lock` makes it: the key holds a token of its holder
/// and expires with the TTL.
///
/// It is for sharing a lock with Python programs, and with whatever else uses `SET key token NX PX ttl`. Both sides
/// name the same key, verbatim, of the same database; each side has a TTL of its own (redis-py's `timeout`).
///
/// # What it promises, and what it cannot
///
/// As long as the server keeps its keys and its clock does not jump, no two holders, of either kind, have the key at
/// once, and the holder is told before its key can expire. [What a lock over Redis is worth](crate#what-a-lock-over-redis-is-worth)
/// holds all the more here, since this lock has **no fencing token**: the key has no number that rises, so a resource
/// cannot tell a holder of old. It saves work, and protects no data.
///
/// It is **not fair**: whoever asks first after a release has it. redis-py tells nobody of a release, so waiting is
/// polling: at first after some 5 ms, then half as often each time until it is once in 50 to 100 ms (the
/// [interval](SingleKeyLock::poll_interval)), at random within that; and once when the key expires, if that comes first.
/// Of the acquisitions that wait through one `SingleKeyLock` and its clones only one asks, the others stand behind it
/// in the order in which they came, and a release among them is heard at once.
///
/// It is renewed for as long as it is held, each third of the TTL, by the library's own thread. A program that blocks
/// its runtime does not lose it.
#[derive(Clone)]
pub struct SingleKeyLock {
    pub(super) client: SingleKeyClient,
    pub(super) key: Arc<str>,
    pub(super) ttl: Duration,
    pub(super) poll_interval: Duration,
    pub(super) local_waiters: Arc<LocalWaiters>,
}

/// What the acquisitions of one lock know of each other.
#[derive(Default)]
pub(super) struct LocalWaiters {
    /// Whoever waits for the key has it.
    pub(super) poll_lock: Arc<Mutex<()>>,
    /// One of them has given the key up.
    pub(super) released: Notify,
}

impl SingleKeyLock {
    pub(super) fn new(client: SingleKeyClient, key: String) -> Self {
        let (key, ttl) = (key.into(), client.ttl);
        Self { client, key, ttl, poll_interval: POLL_INTERVAL, local_waiters: Arc::default() }
    }

    /// The same lock with this TTL, that of the [connection](super::SingleKeyClientBuilder::ttl) if not set: how long the key outlives a process that dies.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// The same lock, polled at least that often while waited for; 100 ms if not set, as redis-py does.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// The key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Locks, waiting as long as it takes.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if the TTL is not between 100 ms and a year, or the interval zero;
    /// [`ErrorKind::Corrupt`], naming the key, if it is no lock but of another type; [`ErrorKind::PermissionDenied`], …
    /// if the server refuses for good. While it cannot be reached it waits on.
    ///
    /// # Cancel safety
    /// Dropping the future at any point gives up the place among the waiters of this process. A key that was set by
    /// then, or that a request on its way sets later, is removed in the background within about a round trip, at the
    /// latest by its expiry.
    pub async fn lock(&self) -> Result<SingleKeyGuard, Error> {
        const OPERATION: &str = "lock";
        self.acquire(OPERATION, AcquireTimeout::Never).await?.ok_or_else(|| self.driver_gone_error(OPERATION))
    }

    /// Locks if nobody holds it; `Ok(None)` if somebody does. It may overtake whoever waits.
    ///
    /// # Errors
    /// As [`SingleKeyLock::lock`], and [`ErrorKind::Unavailable`] or [`ErrorKind::Indeterminate`] if the server did not
    /// answer within the request time-out; what that left behind is removed as after a drop.
    ///
    /// # Cancel safety
    /// As [`SingleKeyLock::lock`].
    pub async fn try_lock(&self) -> Result<Option<SingleKeyGuard>, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Locks, waiting at most `timeout` in all, for the server's answers as well as for other holders; `Ok(None)` if
    /// others held it for that long, as far as the server has answered: a request that is on its way when the timeout expires
    /// is not waited for. A zero timeout is [`SingleKeyLock::try_lock`].
    ///
    /// # Errors
    /// As [`SingleKeyLock::try_lock`].
    ///
    /// # Cancel safety
    /// As [`SingleKeyLock::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<Option<SingleKeyGuard>, Error> {
        self.acquire("try_lock_for", AcquireTimeout::after(timeout)).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<SingleKeyGuard>, Error> {
        let invalid =
            |detail: &str| Err(self.add_context(Error::new(ErrorKind::InvalidArgument, operation, detail)));
        if !(MIN_TTL..=MAX_TTL).contains(&self.ttl) {
            return invalid(&format!("a TTL of {:?} is not between {MIN_TTL:?} and a year", self.ttl));
        }
        if self.poll_interval.is_zero() {
            return invalid("a poll interval of zero");
        }
        let (reply, answer) = oneshot::channel();
        let acquisition = Acquisition { lock: self.clone(), timeout };
        self.client.driver.spawn(acquisition.run(reply));
        match answer.await {
            Ok(answer) => answer.map_err(|error| self.backend_error(operation, error)),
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

impl fmt::Debug for SingleKeyLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyLock")
            .field("key", &self.key)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
