//! The semaphore.
//!
//! [`SemaphoreRule`] decides which entries hold permits. Its module explains why this is safe and
//! how waiters are woken.

mod gated;

use std::fmt;
use std::time::Duration;

use crate::client::coordinator::Coordinator;
use crate::client::foreign_path::ForeignPath;
use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::contract::recipe::Recipe;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::rules::SemaphoreRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed counting semaphore.
///
/// Use a semaphore to limit concurrency across processes. It has `limit` permits, and each
/// acquisition takes one or more of them.
///
/// ```
/// # use leasehold_core::{Coordinator, Error, ErrorKind};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let exports = coordinator.semaphore("exports", 3); // three permits across all processes
/// let small = exports.acquire().await?;
/// let large = exports.acquire_many(2).await?;
/// assert_eq!(exports.try_acquire().await.unwrap_err().kind(), ErrorKind::Busy);
/// large.release().await?;
/// small.release().await?;
/// # Ok(()) }
/// ```
///
/// Permits are handed out in the order in which the service received the requests, no matter which
/// process they came from. Large requests do not starve, because smaller ones never overtake them.
/// Even `try_acquire` never overtakes a waiter in the queue.
///
/// Any number of tasks can wait. As with a [`Mutex`](crate::Mutex), the first 128 on each
/// coordinator wait in the queue, and the rest wait inside the process.
///
/// A `Semaphore` is just a name, a limit and a [`Coordinator`], so creating one involves no I/O.
/// The permits in use are represented by entries in the queue rather than by a stored counter. As a
/// result, a crashed process's permits become free again, and a permit can't be released twice.
///
/// # Guarantees and limits
///
/// The number of permits held under a name never exceeds any holder's `limit`. A permit counts as
/// held until its local deadline ([`Held::is_held`]). The guarantee is subject to the backend's
/// [`Capabilities`](crate::backend::Capabilities). When permits are released, every waiter that can
/// now be served gets its permits within about one round trip (two on ZooKeeper).
///
/// No lease-based lock can guarantee that your *code* stays within the limit, because a process may
/// be paused right after checking its permit and resume after losing it. See [`SemaphorePermit`]
/// for what you can do with a permit's token.
///
/// # Changing the limit
///
/// Clients may use different limits for the same name, which lets you change the limit in a rolling
/// deploy. A request is subject to its own limit and to the limits of all holders and earlier
/// waiters, so the smallest limit wins.
///
/// - A **larger** limit takes effect when the last contender with the old limit has left the queue.
/// - A **smaller** limit applies to the first request that uses it and to every request behind that
///   one. Existing holders keep their permits, so the request waits until enough have been
///   released.
///
/// ```
/// # use leasehold_core::{Coordinator, Error, ErrorKind};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let old = coordinator.semaphore("exports", 3);
/// let new = coordinator.semaphore("exports", 5);
/// let one = old.acquire().await?;
/// let _two = new.acquire_many(2).await?;
/// assert_eq!(new.try_acquire().await.unwrap_err().kind(), ErrorKind::Busy); // the limit is 3
/// one.release().await?;
/// let _three = new.try_acquire_many(3).await?; // the limit is now 5
/// # Ok(()) }
/// ```
///
/// Limits are stored only in queue entries, so your limit has no effect unless you are holding or
/// waiting for permits. Using the wrong limit is not reported as an error, but you can see each
/// contender's limit with `leasehold who NAME`. The guarantee is weaker with [Curator's
/// layout](ForeignPath::semaphore).
///
/// # Losing permits
///
/// As with a [`Mutex`](crate::Mutex), a holder loses its permits if its session is not renewed
/// within the TTL, or if an administrator removes its entry. A *waiter* that loses its session
/// rejoins at the back of the queue under a new session.
#[doc(alias = "InterProcessSemaphoreV2")]
#[derive(Clone)]
pub struct Semaphore {
    key: KeyHandle,
    /// The lock for acquiring permits, if the semaphore is shared with a foreign client.
    gate_lock: Option<KeyHandle>,
    limit: u32,
}

impl Coordinator {
    /// Returns a handle to the semaphore called `name`, with `limit` permits.
    ///
    /// This does not contact the service. If the name or limit is invalid, you get an error when
    /// you first use the handle.
    ///
    /// A mutex or read/write lock with the same name is a separate lock and does not use up a
    /// permit.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore {
        Semaphore::from_key(KeyHandle::new(self.clone(), KeyKind::Semaphore, name.as_ref()), None, limit)
    }
}

impl ForeignPath {
    /// Returns the semaphore at this path, with `limit` permits.
    ///
    /// Each holder or waiter that uses the other client library counts as one permit. That
    /// library's layout does not store the limit, so each client checks only the limit that it was
    /// configured with. If the limits differ, only the **largest** limit is guaranteed.
    ///
    /// Both leasehold and the other library acquire permits one at a time while holding an internal
    /// *gate lock*, so requesting several permits fails with [`ErrorKind::Unsupported`]. Waiters
    /// queue for the gate lock in FIFO order. While that lock is busy, `try_acquire` fails even if
    /// several permits are free.
    ///
    /// # Errors
    /// Same as [`ForeignPath::mutex`].
    pub fn semaphore(&self, limit: u32) -> Result<Semaphore, Error> {
        let permits = self.key(Recipe::Semaphore, Some(limit))?;
        Ok(Semaphore::from_key(permits, self.gate_lock(Recipe::Semaphore)?, limit))
    }
}

impl Semaphore {
    fn from_key(key: KeyHandle, gate_lock: Option<KeyHandle>, limit: u32) -> Self {
        Self { key, gate_lock, limit }
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Returns the limit that this handle was created with.
    pub fn limit(&self) -> u32 {
        self.limit
    }

    /// Acquires a permit, runs `work` and then releases the permit.
    ///
    /// `work` receives a [`Held`], which it can clone and pass to other tasks. If the permit is
    /// lost before `work` finishes, `work` is dropped at its current await point.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let sum = coordinator.semaphore("exports", 3).with(async |_held| 1 + 1).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`Semaphore::acquire`], plus [`Lost`](ErrorKind::Lost) if the
    /// permit was lost while `work` was running or before it could be released. If the release is
    /// not confirmed in time, it continues in the background and no error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and either releases the permit or leaves the queue, as
    /// described for [`Semaphore::acquire`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.acquire().await?.with(work).await
    }

    /// Acquires a permit, waiting as long as necessary.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidArgument`] if the limit is 0.
    /// - [`ErrorKind::InvalidName`] if the name is invalid.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down before or during the call.
    /// - [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], [`ErrorKind::TooLarge`]
    ///   or a similar error if the service rejects the request permanently.
    ///
    /// If the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// If you drop the future, you lose your place in the queue, but no permit is leaked. Your
    /// queue entry is removed in the background within about one round trip, or at the latest when
    /// the session ends. The entry is removed even if the request that creates it is still in
    /// flight.
    pub async fn acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_within("acquire", 1, AcquireTimeout::Never).await
    }

    /// Acquires `count` permits atomically, waiting as long as necessary.
    ///
    /// # Errors
    /// Returns the same errors as [`Semaphore::acquire`], plus:
    ///
    /// - [`ErrorKind::InvalidArgument`] if `count` is 0 or exceeds the limit.
    /// - [`ErrorKind::Unsupported`] if `count` is greater than 1 and the semaphore uses [another
    ///   client's layout](crate::interop::ForeignPath::semaphore).
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn acquire_many(&self, count: u32) -> Result<SemaphorePermit, Error> {
        self.acquire_within("acquire_many", count, AcquireTimeout::Never).await
    }

    /// Acquires a permit if one is free and nobody is waiting.
    ///
    /// This method never overtakes a waiter in the queue. It waits only for the service to reply,
    /// up to the request timeout.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if there are not enough free permits or someone is already waiting.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout.
    /// - Any error from [`Semaphore::acquire`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire", 1, AcquireTimeout::Immediate).await
    }

    /// Acquires `count` permits if enough are free and nobody is waiting.
    ///
    /// # Errors
    /// Same as [`Semaphore::try_acquire`] and [`Semaphore::acquire_many`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire_many(&self, count: u32) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire_many", count, AcquireTimeout::Immediate).await
    }

    /// Acquires a permit, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the service. If `timeout` is zero, this
    /// behaves like [`Semaphore::try_acquire`].
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if too few permits became free in time.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - Any error from [`Semaphore::acquire`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire_for(&self, timeout: Duration) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire_for", 1, timeout.into()).await
    }

    /// Acquires `count` permits atomically, waiting at most `timeout` in total. See
    /// [`Semaphore::try_acquire_for`].
    ///
    /// # Errors
    /// Same as [`Semaphore::try_acquire_for`] and [`Semaphore::acquire_many`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire_many_for(
        &self,
        count: u32,
        timeout: Duration,
    ) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire_many_for", count, timeout.into()).await
    }

    async fn acquire_within(
        &self,
        operation: &'static str,
        count: u32,
        timeout: AcquireTimeout,
    ) -> Result<SemaphorePermit, Error> {
        let options = self.acquire_options(operation, count, timeout)?;
        let inner = match &self.gate_lock {
            Some(lock) => gated::acquire(lock, &self.key, options).await?,
            None => self.key.acquire(options).await?,
        };
        Ok(SemaphorePermit { inner, count })
    }

    fn acquire_options(
        &self,
        operation: &'static str,
        count: u32,
        timeout: AcquireTimeout,
    ) -> Result<AcquireOptions, Error> {
        let limit = self.limit;
        let invalid = |detail: &str| Err(self.key.error(ErrorKind::InvalidArgument, operation, detail));

        if limit == 0 {
            return invalid("the limit is 0, but must be at least 1");
        }
        if count > 1 && self.gate_lock.is_some() {
            let detail =
                "the other client takes permits one by one, so several cannot be acquired atomically";
            return Err(self.key.error(ErrorKind::Unsupported, operation, detail));
        }
        if count == 0 {
            return invalid("at least 1 permit must be requested");
        }
        if count > limit {
            return invalid(&format!("{count} permits requested, but the limit is {limit}"));
        }

        let mode = Mode::Permits { count, limit, marked: false };
        Ok(AcquireOptions::new(operation, &SemaphoreRule, mode, timeout))
    }
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Semaphore").field("name", &self.key).field("limit", &self.limit).finish()
    }
}

/// An owned guard for one or more permits from a [`Semaphore`].
///
/// The guard dereferences to [`Held`] and can be moved between tasks. Dropping it releases the
/// permits in the background, even if you drop it outside a runtime. Any errors are ignored. To
/// wait for the release and see whether it succeeded, call [`SemaphorePermit::release`]. In both
/// cases, if the release never reaches the service, the permits are freed when the session expires.
///
/// # Uses of the token
///
/// Every acquisition of a semaphore gets a unique [fencing token](Held::fencing_token), and the
/// tokens increase in queue order. If the limit is 1, you can use the token for fencing just as you
/// would with a mutex.
///
/// With a higher limit, the token **cannot be used for fencing**. Holders with different tokens run
/// concurrently, so a resource cannot tell a stale holder from a valid one that has a lower token.
/// You can still use the token to identify the acquisition, for example in logs, in an idempotency
/// key or when resuming a holder's unfinished work.
///
/// To avoid being overloaded by stale holders, a resource has to keep its own count of concurrent
/// users. If the resource allows only one writer, use a [`Mutex`](crate::Mutex) instead.
#[must_use = "dropping the permit releases it; keep it in a named variable, as `let _ =` drops it too"]
pub struct SemaphorePermit {
    inner: HeldGuard,
    count: u32,
}

guard_methods!(SemaphorePermit);

impl SemaphorePermit {
    /// Returns the number of permits held.
    pub fn count(&self) -> u32 {
        self.count
    }
}
