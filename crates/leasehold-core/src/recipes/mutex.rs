//! The mutex.
//!
//! [`FifoRule`] decides which entries hold. Its module explains safety and wake-ups.

use std::fmt;
use std::time::Duration;

use crate::client::coordinator::Coordinator;
use crate::client::foreign_path::ForeignPath;
use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::client::lock::impl_lock;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::contract::recipe::Recipe;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::{Held, HoldLimits};
use crate::error::Error;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed mutual-exclusion lock.
///
/// ```
/// # use std::time::Duration;
/// # use leasehold_core::{Coordinator, Error, FencingToken};
/// # async fn rebuild_index(_: FencingToken) {}
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let mutex = coordinator.mutex("index/users");
///
/// // Waits for the lock, runs the work, and releases. A loss drops the work, and is an error.
/// mutex.with(async |held| rebuild_index(held.fencing_token()).await).await?;
///
/// // The same, but fails with `Busy` after a wait of a second.
/// let guard = mutex.try_lock_for(Duration::from_secs(1)).await?;
/// guard.with(async |held| rebuild_index(held.fencing_token()).await).await?;
/// # Ok(()) }
/// ```
///
/// Contenders of all processes are granted in the order in which the service received their
/// requests (FIFO), unless they give up or lose their session. Each acquisition has its own queue
/// entry, so two tasks exclude each other like two machines.
///
/// A coordinator has at most 128 waiting entries in the queue of a mutex. Further tasks wait in
/// the process, in their order unless many of them give up. Until they have an entry, other
/// processes and tries can overtake them.
///
/// A `Mutex` is a name and a [`Coordinator`]. Creating it performs no I/O. The lock is not
/// reentrant: a task that locks a name twice deadlocks, and logs a
/// [warning](crate::observability) after 10 s.
///
/// [`Admin`](crate::admin::Admin) lists the contenders, and asks for a release or forces it.
///
/// # Guarantees and limits
///
/// At any time, at most one guard of a name is held according to its local deadline
/// ([`Held::is_held`]), subject to the backend's [`Capabilities`](crate::backend::Capabilities).
///
/// No lease-based lock can guarantee that *code* never runs concurrently: a process may be paused
/// right after checking its lock. Send the [`fencing_token`](Held::fencing_token) to the resource,
/// and make the resource reject lower tokens.
///
/// # Losing the lock
///
/// A holder loses the lock if its session is not renewed for a TTL, or if an administrator removes
/// its entry. [`Mutex::with`] then drops the work. A guard reports the loss through [`Held::lost`]
/// and [`Held::is_held`]. If a *waiter* loses its session, it rejoins the end of the queue with a
/// new session.
#[derive(Clone)]
pub struct Mutex {
    key: KeyHandle,
    limits: HoldLimits,
}

impl Coordinator {
    /// Returns a handle to the mutex `name`. Performs no I/O; an invalid name is reported on first
    /// use.
    ///
    /// A semaphore or a read/write lock of the same name is a separate lock, and does not exclude
    /// this mutex. The same applies to redis-py's lock of this name.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::from_key(KeyHandle::new(self.clone(), KeyKind::Mutex, name.as_ref()))
    }
}

impl ForeignPath {
    /// Returns the mutex at this path.
    ///
    /// # Errors
    /// - [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the backend does not support
    ///   the client layout for this recipe.
    /// - [`ErrorKind::InvalidName`](crate::ErrorKind::InvalidName) if the path is invalid in the
    ///   client layout, or overlaps the coordinator's own namespace.
    pub fn mutex(&self) -> Result<Mutex, Error> {
        Ok(Mutex::from_key(self.key(Recipe::Mutex, None)?))
    }
}

impl Mutex {
    pub(crate) fn from_key(key: KeyHandle) -> Self {
        Self { key, limits: HoldLimits::default() }
    }

    /// Acquires the lock, runs `work` while the lock is held, and releases.
    ///
    /// `work` receives the [`Held`] and may pass clones to other tasks. If the lock is lost first,
    /// `work` is dropped at its current await point. A coordinator shutdown cancels
    /// [`Held::cancellation_token`] and waits for `work`.
    ///
    /// An `async |held| { … }` closure can borrow local variables, also mutably. To limit the wait,
    /// use [`Mutex::try_lock_for`]. A timeout around this call would also interrupt `work`.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let sum = coordinator.mutex("cache/users").with(async |held| {
    ///     println!("under token {}", held.fencing_token());
    ///     1 + 1
    /// }).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Mutex::lock`], and [`Lost`](crate::ErrorKind::Lost) if the lock was lost during
    /// `work` or before the release. A release that is not confirmed in time is not an error, and
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases the lock or leaves the queue as in
    /// [`Mutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting without a timeout.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let guard = coordinator.mutex("cache/users").lock().await?;
    /// guard.with(async |held| {
    ///     // Dropped if the lock is lost.
    ///     println!("under token {}", held.fencing_token());
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName).
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the hold limits are invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down, even during the
    ///   wait.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
    ///   [`TooLarge`](crate::ErrorKind::TooLarge), … if the service refuses permanently.
    ///
    /// While the service is unreachable or full, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the position in the queue, and nothing stays held. The entry is
    /// withdrawn in the background within about a round trip, at the latest when the session ends.
    /// This includes an entry created later by a request in flight.
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if there is no holder or waiter.
    ///
    /// Never overtakes a waiter in the queue. Waits only for the service's reply, at most for the
    /// request timeout. A try on a busy lock writes nothing, except on ZooKeeper and Kubernetes if
    /// the lock becomes busy during the call.
    ///
    /// On Kubernetes, a new session must observe a dead holder for the holder's TTL. So if the
    /// holder looks dead, this call and [`Mutex::try_lock_for`] take up to that TTL longer.
    ///
    /// The try first waits for the release of this coordinator's dropped guards of the lock.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is a holder or waiter.
    ///   [`optional`](crate::OptionalExt::optional) converts this error into `None`.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - The errors of [`Mutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`Mutex::lock`].
    pub async fn try_lock(&self) -> Result<MutexGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, waiting at most `timeout`, including the time for requests. A zero
    /// timeout acts like [`Mutex::try_lock`].
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// # use leasehold::{Coordinator, Error};
    /// # use std::time::Duration;
    /// use leasehold::OptionalExt;
    ///
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let mutex = coordinator.mutex("user/7");
    /// match mutex.try_lock_for(Duration::from_millis(500)).await.optional()? {
    ///     Some(guard) => guard.with(async |held| println!("{}", held.fencing_token())).await?,
    ///     None => println!("the user is busy"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy, even if an outage began during
    ///   the wait.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - The errors of [`Mutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`Mutex::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<MutexGuard, Error> {
        self.acquire("try_lock_for", AcquireTimeout::from(timeout)).await
    }

    /// Sets the minimum time for which this handle keeps the lock.
    ///
    /// An earlier release or drop ends the hold immediately, but the entry stays for the remaining
    /// time. [`MutexGuard::release`] waits until then. This prevents a peer with a late clock from
    /// repeating a short job.
    ///
    /// The minimum hold time applies only while the session is alive. The lock is free after a
    /// session loss, or a TTL after a crash. A [shutdown](Coordinator::shutdown) waits for the
    /// remaining time, at most for its grace period. The entry then expires with the session, a TTL
    /// later. To run a job once per occurrence despite crashes, use [`Coordinator::once`].
    ///
    /// The minimum applies only if the caller receives the guard. An acquisition dropped at the
    /// moment of its grant leaves no entry.
    ///
    /// If the minimum exceeds the [maximum](Mutex::max_hold), every acquisition fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    #[must_use]
    pub fn min_hold(mut self, time: Duration) -> Self {
        self.limits.min = time;
        self
    }

    /// Sets the maximum time for which this handle keeps the lock. The hold is then
    /// [lost](crate::LossReason::MaxHoldPassed), and the next waiter is granted.
    ///
    /// This process measures the time, with a clock that may stop while the machine sleeps. A dead
    /// or sleeping holder loses the lock with its session. With zero, every acquisition fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    #[must_use]
    pub fn max_hold(mut self, time: Duration) -> Self {
        self.limits.max = Some(time);
        self
    }

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    async fn acquire(&self, operation: &'static str, timeout: AcquireTimeout) -> Result<MutexGuard, Error> {
        let inner = self.key.acquire(self.acquire_options(operation, timeout)).await?;
        Ok(MutexGuard { inner })
    }

    /// Acquires the mutex as a member of a multi-lock or quorum lock.
    pub(crate) async fn acquire_internal(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<HeldGuard>, Error> {
        self.key.acquire_internal(self.acquire_options(operation, timeout)).await
    }

    pub(crate) fn key(&self) -> &KeyHandle {
        &self.key
    }

    pub(crate) fn limits(&self) -> HoldLimits {
        self.limits
    }

    pub(crate) fn acquire_options(&self, operation: &'static str, timeout: AcquireTimeout) -> AcquireOptions {
        let options = AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout);
        AcquireOptions { limits: self.limits, ..options }
    }
}

impl_lock!(Mutex, MutexGuard);

impl fmt::Debug for Mutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mutex").field("name", &self.key).finish_non_exhaustive()
    }
}

/// A held [`Mutex`]. The guard is owned and can move between tasks.
///
/// Dropping the guard releases the lock in the background, ignores errors and needs no runtime.
/// [`MutexGuard::release`] waits and reports errors. The TTL is the fallback for both. The guard
/// dereferences to [`Held`].
#[must_use = "dropping the guard releases the lock immediately"]
pub struct MutexGuard {
    inner: HeldGuard,
}

guard_methods!(MutexGuard);
