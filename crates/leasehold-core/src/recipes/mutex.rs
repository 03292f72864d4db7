//! The mutex.
//!
//! [`FifoRule`] decides which entry holds the lock. Its module explains why this is safe and how
//! waiters are woken.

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
/// Use a mutex to protect a critical section that spans processes or machines. Call
/// [`Coordinator::mutex`] to get a handle. All handles with the same name and namespace refer to
/// the same lock.
///
/// ```
/// # use std::time::Duration;
/// # use leasehold_core::{Coordinator, Error, FencingToken};
/// # async fn rebuild_index(_: FencingToken) {}
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let mutex = coordinator.mutex("index/users");
///
/// // Run the closure under the lock. Losing the lock cancels the closure and returns an error.
/// mutex.with(async |held| rebuild_index(held.fencing_token()).await).await?;
///
/// // The same, but give up with `Busy` after waiting for one second.
/// let guard = mutex.try_lock_for(Duration::from_secs(1)).await?;
/// guard.with(async |held| rebuild_index(held.fencing_token()).await).await?;
/// # Ok(()) }
/// ```
///
/// The lock is granted in the order in which the service received the requests (FIFO), no matter
/// which process they came from. A waiter keeps its position unless it gives up or loses its
/// session. Because each acquisition has its own queue entry, two tasks in the same process exclude
/// each other just as two machines do.
///
/// A coordinator keeps at most 128 waiting entries in a mutex's queue. Any additional tasks wait
/// inside the process and join the queue in the order in which they arrived, unless [many of them
/// give up](#large-backlogs). Until a task has joined the queue, it can be overtaken by other
/// processes and by `try_lock` calls.
///
/// A `Mutex` is just a name and a [`Coordinator`], so creating one involves no I/O. The lock is not
/// reentrant: a task that locks the same name twice will deadlock, and a
/// [warning](crate::observability) is logged after 10 s.
///
/// You can use [`Admin`](crate::admin::Admin) to see who is holding or waiting for the lock, to ask
/// the holder to release it, or to release it by force.
///
/// # Guarantees and limits
///
/// For a given name, at most one guard holds the lock at any time. A guard stops counting as the
/// holder once its local deadline has passed (see [`Held::is_held`]). This guarantee is subject to
/// the backend's [`Capabilities`](crate::backend::Capabilities).
///
/// No lease-based lock can guarantee that your *code* never runs concurrently, because a process
/// may be paused right after checking its lock and resume after losing it. To protect a resource,
/// send it the [`fencing_token`](Held::fencing_token) and have it reject tokens lower than the
/// highest it has seen.
///
/// # Losing the lock
///
/// A holder loses the lock if its session is not renewed within the TTL, or if an administrator
/// removes its entry. When that happens, [`Mutex::with`] cancels your closure by dropping its
/// future. If you hold a guard instead, you find out through [`Held::lost`] or [`Held::is_held`]. A
/// *waiter* that loses its session rejoins at the back of the queue under a new session.
///
/// # Large backlogs
///
/// Timeouts, cancellation and shutdown also apply to tasks that are waiting inside the process for
/// a place in the queue. When such a task times out, the error is `Busy` if one of the
/// coordinator's queue entries was blocked by another holder or waiter, and `Unavailable`
/// otherwise.
///
/// A free place in the queue normally goes to the task that has waited longest. However, when calls
/// with timeouts arrive faster than the lock can be granted, that task has already used up most of
/// its timeout and gives up before it reaches the front. Once 128 tasks from a backlog have joined
/// the queue and then given up, the rule changes: if the oldest task gets a place and then gives
/// up, the place goes to the *newest* waiting task. When that task finishes or gives up, the place
/// goes back to the oldest task. This way, some calls succeed and older tasks still move forward.
#[doc(alias("InterProcessMutex", "InterProcessSemaphoreMutex"))]
#[derive(Clone)]
pub struct Mutex {
    key: KeyHandle,
    limits: HoldLimits,
}

impl Coordinator {
    /// Returns a handle to the mutex called `name`.
    ///
    /// This does not contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    ///
    /// A semaphore, read/write lock or redis-py lock with the same name is a separate lock and does
    /// not conflict with this mutex.
    #[doc(alias = "NewMutex")]
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::from_key(KeyHandle::new(self.clone(), KeyKind::Mutex, name.as_ref()))
    }
}

impl ForeignPath {
    /// Returns the mutex at this path.
    ///
    /// # Errors
    /// - [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the backend does not support
    ///   the other client's layout for this recipe.
    /// - [`ErrorKind::InvalidName`](crate::ErrorKind::InvalidName) if the path is invalid in the
    ///   other client's layout, or overlaps the coordinator's own namespace.
    pub fn mutex(&self) -> Result<Mutex, Error> {
        Ok(Mutex::from_key(self.key(Recipe::Mutex, None)?))
    }
}

impl Mutex {
    pub(crate) fn from_key(key: KeyHandle) -> Self {
        Self { key, limits: HoldLimits::default() }
    }

    /// Acquires the lock, runs `work` and then releases the lock.
    ///
    /// `work` receives a [`Held`], which it can clone and pass to other tasks. If the lock is lost
    /// before `work` finishes, `work` is dropped at its current await point. If the coordinator
    /// shuts down, it cancels [`Held::cancellation_token`] and waits for `work` to return.
    ///
    /// An `async |held| { … }` closure can borrow local variables, even mutably. To limit how long
    /// you wait for the lock, use [`Mutex::try_lock_for`]. Wrapping this call in a timeout would
    /// interrupt `work` as well.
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
    /// Returns the same errors as [`Mutex::lock`], plus [`Lost`](crate::ErrorKind::Lost) if the
    /// lock was lost while `work` was running or before it could be released. If the release is not
    /// confirmed in time, it continues in the background and no error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and either releases the lock or leaves the queue, as
    /// described for [`Mutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting as long as necessary.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let guard = coordinator.mutex("cache/users").lock().await?;
    /// guard.with(async |held| {
    ///     // This closure is cancelled if the lock is lost.
    ///     println!("under token {}", held.fencing_token());
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the [`Mutex::min_hold`] or
    ///   [`Mutex::max_hold`] setting is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down before or during the
    ///   call.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
    ///   [`TooLarge`](crate::ErrorKind::TooLarge) or a similar error if the service rejects the
    ///   request permanently.
    ///
    /// If the service is unreachable or full, the call keeps waiting.
    ///
    /// # Cancel safety
    /// If you drop the future, you lose your place in the queue and nothing is left locked. Your
    /// queue entry is removed in the background within about one round trip, or at the latest when
    /// the session ends. The entry is removed even if the request that creates it is still in
    /// flight.
    #[doc(alias = "acquire")]
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if nobody is holding it or waiting for it.
    ///
    /// This method never overtakes a waiter in the queue. It waits only for the service to reply,
    /// up to the request timeout. If the lock is busy, the call normally leaves the service's data
    /// untouched. On ZooKeeper and Kubernetes, however, it briefly creates an entry if the lock
    /// becomes busy during the call.
    ///
    /// On Kubernetes, a new session can't take the lock from a dead holder until it has watched
    /// that holder for the length of the holder's TTL. When the holder appears to be dead, this
    /// method and [`Mutex::try_lock_for`] can therefore be delayed by up to that TTL.
    ///
    /// If you recently dropped any guards for this lock on the same coordinator, the call first
    /// waits for them to be released. Likewise, an earlier call on this coordinator that was
    /// cancelled or timed out doesn't make the lock count as busy.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if someone is holding the lock or waiting for it.
    ///   [`optional`](crate::OptionalExt::optional) converts this error into `None`.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - Any error from [`Mutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`Mutex::lock`].
    #[doc(alias = "TryLock")]
    pub async fn try_lock(&self) -> Result<MutexGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the service. If `timeout` is zero, this
    /// behaves like [`Mutex::try_lock`].
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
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
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy until the timeout, even if an
    ///   outage began while you were waiting.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`, or if the driver was too busy to start the call in that time.
    /// - Any error from [`Mutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`Mutex::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<MutexGuard, Error> {
        self.acquire("try_lock_for", AcquireTimeout::from(timeout)).await
    }

    /// Sets the minimum hold time for locks acquired through this handle.
    ///
    /// A peer with a slow clock may start late and repeat a short job that has already finished.
    /// Use a minimum hold time to prevent this. If you release or drop the guard early, you stop
    /// being the holder immediately, but your entry stays in the queue and blocks others until the
    /// minimum has elapsed. [`MutexGuard::release`] waits until then.
    ///
    /// The minimum applies only while the session is alive: the lock becomes free if the session is
    /// lost, or one TTL after a crash. A [shutdown](Coordinator::shutdown) waits for the minimum to
    /// elapse, but no longer than its grace period. If the grace period runs out first, your entry
    /// stays in the queue until the session expires one TTL later. To run a job once per occurrence
    /// even when processes crash, use [`Coordinator::once`].
    ///
    /// The minimum takes effect only if you actually receive the guard. If you cancel an
    /// acquisition just as the lock is granted, no entry is left behind.
    ///
    /// If the minimum exceeds the [maximum](Mutex::max_hold), every acquisition fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    #[must_use]
    pub fn min_hold(mut self, time: Duration) -> Self {
        self.limits.min = time;
        self
    }

    /// Sets the maximum hold time for locks acquired through this handle.
    ///
    /// When the time is up, the lock is [lost](crate::LossReason::MaxHoldPassed) and passes to the
    /// next waiter.
    ///
    /// The time is measured in this process, using a clock that may stop while the machine is
    /// asleep. A dead or sleeping holder loses the lock when its session expires. If `time` is
    /// zero, every acquisition fails with [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    #[must_use]
    pub fn max_hold(mut self, time: Duration) -> Self {
        self.limits.max = Some(time);
        self
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    async fn acquire(&self, operation: &'static str, timeout: AcquireTimeout) -> Result<MutexGuard, Error> {
        let inner = self.key.acquire(self.acquire_options(operation, timeout)).await?;
        Ok(MutexGuard { inner })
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

/// An owned guard for a locked [`Mutex`].
///
/// The guard dereferences to [`Held`] and can be moved between tasks. Dropping it releases the lock
/// in the background, even if you drop it outside a runtime, and any errors are ignored. To wait
/// for the release and see whether it succeeded, call [`MutexGuard::release`]. In both cases, if
/// the release never reaches the service, the lock is freed when the session expires.
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct MutexGuard {
    inner: HeldGuard,
}

guard_methods!(MutexGuard);
