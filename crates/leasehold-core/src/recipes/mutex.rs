//! The mutex.
//!
//! [`FifoRule`] decides which entries hold. Its file has the argument for safety and for wake-ups.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use crate::admin::{self, ContenderInfo, Released};
use crate::client::coordinator::{AcquireOptions, Coordinator, HeldGuard, Resource};
use crate::client::foreign_path::ForeignPath;
use crate::client::guard::guard_methods;
use crate::contract::contenders::Mode;
use crate::contract::key_path::Kind;
use crate::contract::recipe::Recipe;
use crate::engine::held::Held;
use crate::engine::hold_task::HoldLimits;
use crate::error::Error;
use crate::observability::stats::Stats;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed mutual-exclusion lock.
///
/// Contenders, of this process or any other, are granted in the order in which the service received their requests
/// (FIFO), among those that have neither given up nor lost their session. Every acquisition is an entry of its own: two
/// tasks that lock the same name exclude each other like two machines.
///
/// A `Mutex` is a name and a [`Coordinator`]; making one costs nothing and touches no service. It is not
/// reentrant: a task that locks a name twice waits for itself.
///
/// # What it promises, and what it cannot
///
/// No two guards of one name are held at once by the local deadline ([`Held::is_held`]), as far as the
/// backend's capabilities say (see [`Capabilities`](crate::Capabilities)). No lease-based lock can promise that
/// *code* never runs twice: a process may be paused right after it looked. Hand the
/// [`fencing_token`](Held::fencing_token) to the resource and let it reject lower ones.
///
/// # Losing the lock
///
/// The lock goes away under its holder when the service does not hear of the process for a TTL, or when an administrator
/// removes the entry. [`Mutex::with`] drops the work then; a guard tells by [`Held::lost`] and [`Held::is_held`].
/// A session that is lost while *waiting* is replaced: the wait goes on at the queue's end.
#[derive(Clone)]
pub struct Mutex {
    resource: Resource,
    limits: HoldLimits,
}

impl Coordinator {
    /// The mutex of that name. It costs nothing; a name that cannot be used is reported when it is locked.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::from_resource(Resource::new(self.clone(), Kind::Lock, name.as_ref()))
    }
}

impl ForeignPath {
    /// The mutex of that path.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the backend does not support the client layout, or not for this recipe;
    /// [`ErrorKind::InvalidName`](crate::ErrorKind::InvalidName) if the client layout has no such path, or the coordinator's own namespace is there.
    pub fn mutex(&self) -> Result<Mutex, Error> {
        Ok(Mutex::from_resource(self.resource(Recipe::Mutex, None)?))
    }
}

impl Mutex {
    pub(crate) fn from_resource(resource: Resource) -> Self {
        Self { resource, limits: HoldLimits::default() }
    }

    /// The same mutex, held through this handle for at least `time`: an earlier release, or drop of the guard, ends the hold at
    /// once, but its entry stays for the rest of the time, and [`MutexGuard::release`] waits for that.
    ///
    /// It keeps a job that is done in no time from being done once more by a peer whose clock is late. It is a matter of the living:
    /// the lock of a process that dies is free after the TTL, and that of a session that is lost with it, whatever the minimum. A
    /// [shutdown](Coordinator::shutdown) waits for the rest, but no longer than its grace; then the entry goes with the session, a
    /// TTL later. To run something once for each occurrence, whoever dies, there is a recipe of its own.
    ///
    /// The minimum is that of a guard: an acquisition that is dropped at the moment of its grant, so that nobody gets the guard, leaves nothing.
    ///
    /// A minimum that is longer than the [maximum](Mutex::max_hold) is an [`InvalidArgument`](crate::ErrorKind::InvalidArgument) of every
    /// acquisition.
    #[must_use]
    pub fn min_hold(mut self, time: Duration) -> Self {
        self.limits.min = time;
        self
    }

    /// The same mutex, held through this handle for at most `time`: then the hold is
    /// [lost](crate::LossReason::MaxHoldPassed), and the lock goes on to the next.
    ///
    /// It is this process that keeps the time, by a clock that may stop while the machine sleeps; a holder that is dead or asleep loses
    /// the lock with its session. Zero is an [`InvalidArgument`](crate::ErrorKind::InvalidArgument) of every acquisition.
    #[must_use]
    pub fn max_hold(mut self, time: Duration) -> Self {
        self.limits.max = Some(time);
        self
    }

    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// What became of the acquisitions through this handle and its clones, and how long they waited and held.
    pub fn stats(&self) -> Stats {
        self.resource.stats()
    }

    /// Lists the holder and the waiters, in the order of the queue. See [`Admin::contenders`](crate::Admin::contenders).
    ///
    /// # Errors
    /// As there.
    ///
    /// # Cancel safety
    /// Dropping it changes nothing.
    pub async fn contenders(&self) -> Result<Vec<ContenderInfo>, Error> {
        self.resource.contenders(Recipe::Mutex).await
    }

    /// Asks the present holder to give up, in the words of `requester`; whether there was one. See
    /// [`Admin::ask_to_release`](crate::Admin::ask_to_release).
    ///
    /// # Errors
    /// As there.
    ///
    /// # Cancel safety
    /// Once polled, it goes on whether or not the future is.
    pub async fn ask_to_release(&self, requester: impl AsRef<str>) -> Result<bool, Error> {
        Ok(self.resource.ask_holders_to_release(Recipe::Mutex, requester.as_ref()).await? > 0)
    }

    /// Asks the present holder to release the lock, and takes it 10 s later if the holder has not. See
    /// [`Admin::force_release`](crate::Admin::force_release).
    ///
    /// # Errors
    /// As there.
    ///
    /// # Cancel safety
    /// Once polled, it goes on whether or not the future is.
    pub async fn force_release(&self, requester: impl AsRef<str>) -> Result<Released, Error> {
        self.resource.force_release_holders(Recipe::Mutex, requester.as_ref(), admin::DEFAULT_GRACE).await
    }

    /// Locks, runs `work` for as long as the lock is held, and releases.
    ///
    /// `work` is given the [`Held`], which it may clone and hand to other tasks. If the lock is lost first, `work` is dropped at the
    /// await it is at. If the coordinator is shut down, `work` goes on, and can see it by
    /// [`Held::cancellation_token`]; the shutdown waits for it.
    ///
    /// ```
    /// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
    /// let sum = coordinator.mutex("cache/users").with(|held| async move {
    ///     println!("under token {}", held.fencing_token());
    ///     1 + 1
    /// }).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Mutex::lock`], and [`Lost`](crate::ErrorKind::Lost) if the lock went away before `work` had ended or before it was released.
    /// A release that the service does not confirm in time is no error here: the removal goes on in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, if it runs, and gives up the lock or the place in the queue, as in [`Mutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.inner.with(work).await
    }

    /// Locks, waiting as long as it takes.
    ///
    /// ```
    /// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
    /// let guard = coordinator.mutex("cache/users").lock().await?;
    /// guard.while_held(async {
    ///     // Dropped if the lock is lost.
    /// }).await?;
    /// guard.release().await?; // dropping the guard releases too, without a word
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName); [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the hold's limits cannot
    /// work; [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down, also while waiting;
    /// [`Unauthenticated`](crate::ErrorKind::Unauthenticated), [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
    /// [`TooLarge`](crate::ErrorKind::TooLarge), … if the service refuses for good. While the service cannot be reached it waits on.
    ///
    /// # Cancel safety
    /// Dropping the future at any point gives up the place in the queue. An entry that exists by then, or that a
    /// request on its way creates later, is removed in the background within about a round trip, at the latest with the
    /// session. Nothing of the lock is held afterwards.
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        let inner = self
            .resource
            .acquire_without_timeout(self.acquire_options("lock", AcquireTimeout::Never))
            .await?;
        Ok(MutexGuard { inner })
    }

    /// Locks if nobody holds or waits; `Ok(None)` if somebody does.
    ///
    /// It never overtakes a waiter and waits for no contender. It takes as long as the service's answer, at most
    /// the request time-out. A busy lock is not written to; on ZooKeeper but for one that becomes busy at that very moment.
    ///
    /// # Errors
    /// As [`Mutex::lock`], and [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not answer within the request time-out.
    ///
    /// # Cancel safety
    /// As [`Mutex::lock`].
    pub async fn try_lock(&self) -> Result<Option<MutexGuard>, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Locks, waiting at most `timeout` in all, for the service's answers as well as for other holders; `Ok(None)` if
    /// others held the lock for that long. A zero timeout is [`Mutex::try_lock`].
    ///
    /// # Errors
    /// As [`Mutex::lock`], and [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`Mutex::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<Option<MutexGuard>, Error> {
        self.acquire("try_lock_for", AcquireTimeout::from(timeout)).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<MutexGuard>, Error> {
        let acquired = self.resource.acquire_within(self.acquire_options(operation, timeout)).await?;
        Ok(acquired.map(|inner| MutexGuard { inner }))
    }

    /// As one of several.
    pub(crate) async fn acquire_internal(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<HeldGuard>, Error> {
        self.resource.acquire_internal(self.acquire_options(operation, timeout)).await
    }

    pub(crate) fn resource(&self) -> &Resource {
        &self.resource
    }

    pub(crate) fn limits(&self) -> HoldLimits {
        self.limits
    }

    pub(crate) fn acquire_options(&self, operation: &'static str, timeout: AcquireTimeout) -> AcquireOptions {
        let options = AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout);
        AcquireOptions { limits: self.limits, ..options }
    }
}

impl fmt::Debug for Mutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mutex").field("name", &self.resource).finish_non_exhaustive()
    }
}

/// A held [`Mutex`]. Owned: it can be kept anywhere and moved to other tasks.
///
/// Dropping it gives the lock up in the background, without waiting and without a word whether it went well; dropping
/// needs no runtime. [`MutexGuard::release`] waits and reports. The backstop of both is the TTL. What a holder knows of its hold
/// are the methods of [`Held`].
#[must_use = "a guard that is dropped at once gives the lock up at once"]
pub struct MutexGuard {
    inner: HeldGuard,
}

guard_methods!(MutexGuard);
