//! The semaphore.
//!
//! [`SemaphoreRule`] decides which entries hold. Its module explains safety and wake-ups.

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

/// A fair distributed semaphore: `limit` permits, of which each acquisition takes one or more.
///
/// Contenders of all processes are granted in the order in which the service received their
/// requests. Smaller requests never overtake a large request, so large requests do not starve. A
/// try never overtakes a waiter in the queue.
///
/// Any number of tasks can wait. As with a [`Mutex`](crate::Mutex), the first 128 of a coordinator
/// wait in the queue, and the rest in the process.
///
/// A `Semaphore` is a name, a limit and a [`Coordinator`]. Creating it performs no I/O. There is no
/// stored permit counter: the permits in use are the entries in the queue. So a crashed process's
/// permits become free, and no permit is released twice.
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
/// # Guarantees and limits
///
/// The held permits of a name never exceed the `limit` of any holder. Permits count as held until
/// their local deadlines ([`Held::is_held`]), subject to the backend's
/// [`Capabilities`](crate::backend::Capabilities). A release grants all waiters that fit,
/// within about a round trip, or two on ZooKeeper.
///
/// No lease-based lock can enforce the limit on *code*: a process may be paused right after
/// checking its permit. See [`SemaphorePermit`] for the uses of its token.
///
/// # Changing the limit
///
/// Users of a name may have different limits, so a rolling deploy can change the limit. A request
/// is granted under the smallest limit among itself, the holders and the waiters ahead.
///
/// - A **larger** limit takes effect when the last contender with the old limit has left the queue.
/// - A **smaller** limit applies to its first request and to all requests behind it. Holders keep
///   their permits, so the request waits until enough of them have released.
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
/// A limit is stored only in its contender's entry, so an idle process restricts no other process.
/// A wrong limit causes no error: `leasehold who NAME` shows the limit of each contender.
/// [Curator's layout](ForeignPath::semaphore) has a weaker guarantee.
///
/// # Losing permits
///
/// As with a [`Mutex`](crate::Mutex), a holder loses its permits if its session is not renewed for
/// a TTL, or if an administrator removes its entry. If a *waiter* loses its session, it rejoins the
/// end of the queue with a new session.
#[derive(Clone)]
pub struct Semaphore {
    key: KeyHandle,
    /// The lock for acquiring permits, if the semaphore is shared with a foreign client.
    gate_lock: Option<KeyHandle>,
    limit: u32,
}

impl Coordinator {
    /// Returns a handle to the semaphore `name` with `limit` permits. Performs no I/O; an invalid
    /// name or limit is reported on first use.
    ///
    /// A mutex or a read/write lock of the same name is a separate lock, and takes no permit.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore {
        Semaphore::from_key(KeyHandle::new(self.clone(), KeyKind::Semaphore, name.as_ref()), None, limit)
    }
}

impl ForeignPath {
    /// Returns the semaphore at this path, with `limit` permits.
    ///
    /// Each foreign contender counts as one permit. The layout stores no limit, so each contender
    /// applies only its own limit. While limits differ, only the **largest** limit is guaranteed.
    ///
    /// Both clients acquire single permits under a gate lock, so a request for several permits
    /// fails with [`ErrorKind::Unsupported`]. Waiters queue at the gate lock in FIFO order. A try
    /// fails while the gate lock is busy, even if several permits are free.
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

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Returns the limit of this handle.
    pub fn limit(&self) -> u32 {
        self.limit
    }

    /// Acquires a permit, runs `work` while the permit is held, and releases.
    ///
    /// `work` receives the [`Held`] and may pass clones to other tasks. If the permit is lost
    /// first, `work` is dropped at its current await point.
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
    /// Same as [`Semaphore::acquire`], and [`Lost`](ErrorKind::Lost) if the permit was lost during
    /// `work` or before the release. A release that is not confirmed in time is not an error, and
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases the permit or leaves the queue as in
    /// [`Semaphore::acquire`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.acquire().await?.with(work).await
    }

    /// Acquires a permit, waiting without a timeout.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidArgument`] if the limit is 0.
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::Closed`] if the coordinator is shut down, even during the wait.
    /// - [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], [`ErrorKind::TooLarge`],
    ///   … if the service refuses permanently.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the position in the queue, and no permit stays held. The entry
    /// is withdrawn in the background within about a round trip, at the latest when the session
    /// ends. This includes an entry created later by a request in flight.
    pub async fn acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_within("acquire", 1, AcquireTimeout::Never).await
    }

    /// Acquires `count` permits atomically, waiting without a timeout.
    ///
    /// # Errors
    /// Same as [`Semaphore::acquire`], and:
    ///
    /// - [`ErrorKind::InvalidArgument`] if `count` is 0 or exceeds the limit.
    /// - [`ErrorKind::Unsupported`] if `count` exceeds 1 in [another client's
    ///   layout](crate::interop::ForeignPath::semaphore).
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn acquire_many(&self, count: u32) -> Result<SemaphorePermit, Error> {
        self.acquire_within("acquire_many", count, AcquireTimeout::Never).await
    }

    /// Acquires a permit if one is free and there is no waiter.
    ///
    /// Never overtakes a waiter in the queue. Waits only for the service's reply, at most for the
    /// request timeout.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if too few permits are free, or there is a waiter.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout.
    /// - The errors of [`Semaphore::acquire`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire", 1, AcquireTimeout::Immediate).await
    }

    /// Acquires `count` permits if enough are free and there is no waiter.
    ///
    /// # Errors
    /// Same as [`Semaphore::try_acquire`] and [`Semaphore::acquire_many`].
    ///
    /// # Cancel safety
    /// Same as [`Semaphore::acquire`].
    pub async fn try_acquire_many(&self, count: u32) -> Result<SemaphorePermit, Error> {
        self.acquire_within("try_acquire_many", count, AcquireTimeout::Immediate).await
    }

    /// Acquires a permit, waiting at most `timeout`, including the time for requests. A zero
    /// timeout acts like [`Semaphore::try_acquire`].
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if too few permits became free in time.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - The errors of [`Semaphore::acquire`].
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

/// One or more permits of a [`Semaphore`]. The guard is owned and can move between tasks.
///
/// Dropping the guard releases the permits in the background, ignores errors and needs no runtime.
/// [`SemaphorePermit::release`] waits and reports errors. The TTL is the fallback for both. The
/// guard dereferences to [`Held`].
///
/// # Uses of the token
///
/// The [fencing token](Held::fencing_token) is unique among the acquisitions of the name, and rises
/// in queue order. With a limit of 1, the token fences like a mutex's token.
///
/// With a higher limit, the token is **not a fence**. Holders with different tokens work
/// concurrently, so a resource cannot distinguish a stale holder from a valid holder with a lower
/// token. Use the token to identify the acquisition: in logs, as an idempotency key, or to resume a
/// holder's unfinished work.
///
/// To prevent overload by stale holders, the resource must count its users itself. A resource that
/// allows only a single writer needs a [`Mutex`](crate::Mutex).
#[must_use = "dropping the permit releases it immediately"]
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
