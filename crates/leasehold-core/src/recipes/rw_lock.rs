//! The read/write lock.
//!
//! [`RwLockRule`] decides which entries hold. Its file has the argument for safety and for wake-ups.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::time::Duration;

use crate::client::coordinator::{AcquireOptions, Coordinator, HeldGuard, Resource};
use crate::client::foreign_path::ForeignPath;
use crate::client::guard::guard_methods;
use crate::contract::contenders::Mode;
use crate::contract::key_path::Kind;
use crate::contract::recipe::Recipe;
use crate::engine::held::Held;
use crate::engine::hold_task::EntryPatch;
use crate::error::{Error, ErrorKind};
use crate::observability::stats::Stats;
use crate::rules::RwLockRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed read/write lock: any number of readers, or one writer.
///
/// Readers and writers, of this process or any other, stand in one queue in the order in which the service received
/// their requests. A writer is granted when everybody who came before it is gone; a reader when every *writer* who came
/// before it is. So a reader that comes while a writer waits is granted after that writer, even if other readers hold
/// the lock at the time: neither side starves the other.
///
/// An `RwLock` is a name and a [`Coordinator`]; making one costs nothing and touches no service. It is not reentrant: a
/// task that reads and then writes waits for itself, and so does one that reads twice if a writer came in between.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
/// let lock = coordinator.rw_lock("routes");
/// let (one, other) = (lock.read().await?, lock.read().await?);
/// assert!(lock.try_write().await?.is_none(), "there are readers");
/// one.release().await?;
/// other.release().await?;
///
/// let writer = lock.write().await?;
/// let reader = writer.downgrade().await?; // without letting a writer in between
/// reader.release().await?;
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// By the local deadline ([`Held::is_held`]) a writer's guard is never held at the same time as any other guard of the
/// name, as far as the backend's capabilities say (see [`Capabilities`](crate::Capabilities)). Like every lock with a
/// lease it cannot promise that of *code*: a process may be paused right after it looked. Only the tokens close that
/// gap.
///
/// # Fencing with two marks
///
/// Every guard has a [fencing token](Held::fencing_token). A writer's is greater than the token of everybody who held
/// the lock before, a reader's is greater than that of every writer before. Readers that hold the lock side by side
/// have different ones, though, in no order that matters: a resource that kept only the highest token it has seen would
/// reject the reader with the lower one. So it keeps **two** marks, the highest token of a writer and the highest of a
/// reader, and checks reads as well as writes:
///
/// * a reader's token `t` passes if it is at least the highest writer's mark;
/// * a writer's token `t` passes if it is at least both marks.
///
/// A guard that was downgraded keeps its token and comes as a reader from then on; its token passes, being the highest
/// writer's mark itself.
///
/// # Losing the lock
///
/// As with the [`Mutex`](crate::Mutex): the lock goes away under its holder when the service does not hear of the
/// process for a TTL, or when an administrator removes the entry. A session that is lost while *waiting* is replaced,
/// and the wait goes on at the queue's end.
#[derive(Clone)]
pub struct RwLock {
    resource: Resource,
}

impl Coordinator {
    /// The read/write lock of that name. It costs nothing; a name that cannot be used is reported when it is locked.
    pub fn rw_lock(&self, name: impl AsRef<str>) -> RwLock {
        RwLock::from_resource(Resource::new(self.clone(), Kind::RwLock, name.as_ref()))
    }
}

impl ForeignPath {
    /// The read/write lock of that path.
    ///
    /// # Errors
    /// As [`ForeignPath::mutex`].
    pub fn rw_lock(&self) -> Result<RwLock, Error> {
        Ok(RwLock::from_resource(self.resource(Recipe::RwLock, None)?))
    }
}

impl RwLock {
    fn from_resource(resource: Resource) -> Self {
        Self { resource }
    }

    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// What became of the acquisitions through this handle and its clones, of readers and writers together, and how long they waited and held.
    pub fn stats(&self) -> Stats {
        self.resource.stats()
    }

    /// Locks for reading, runs `work` for as long as the lock is held, and releases.
    ///
    /// `work` is given the [`Held`], which it may clone and hand to other tasks. If the lock is lost first, `work` is
    /// dropped at the await it is at.
    ///
    /// # Errors
    /// As [`RwLock::read`], and [`Lost`](ErrorKind::Lost) if the lock went away before `work` had ended or before it
    /// was released. A release that the service does not confirm in time is no error here: the removal goes on in the
    /// background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, if it runs, and gives up the lock or the place in the queue, as in
    /// [`RwLock::read`].
    pub async fn with_read<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.read().await?.inner.with(work).await
    }

    /// Locks for writing, runs `work` for as long as the lock is held, and releases. See [`RwLock::with_read`].
    ///
    /// ```
    /// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
    /// let sum = coordinator.rw_lock("routes").with_write(|held| async move {
    ///     println!("alone, under token {}", held.fencing_token());
    ///     1 + 1
    /// }).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`RwLock::with_read`].
    ///
    /// # Cancel safety
    /// As [`RwLock::with_read`].
    pub async fn with_write<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.write().await?.inner.with(work).await
    }

    /// Locks for reading, waiting as long as it takes.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`]; [`ErrorKind::Closed`] if the coordinator is shut down, also while waiting;
    /// [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], [`ErrorKind::TooLarge`], … if the service
    /// refuses for good. While the service cannot be reached it waits on.
    ///
    /// # Cancel safety
    /// Dropping the future at any point gives up the place in the queue. An entry that exists by then, or that a
    /// request on its way creates later, is removed in the background within about a round trip, at the latest with the
    /// session. Nothing of the lock is held afterwards.
    pub async fn read(&self) -> Result<RwLockReadGuard, Error> {
        let options = AcquireOptions::new("read", &RwLockRule, Mode::Shared, AcquireTimeout::Never);
        Ok(RwLockReadGuard { inner: self.resource.acquire_without_timeout(options).await? })
    }

    /// Locks for reading if no writer holds the lock or waits for it; `Ok(None)` if one does.
    ///
    /// It never overtakes a waiter and waits for no contender. It takes as long as the service's answer, at most
    /// the request time-out.
    ///
    /// # Errors
    /// As [`RwLock::read`], and [`ErrorKind::Unavailable`] if the service did not answer within the request time-out.
    ///
    /// # Cancel safety
    /// As [`RwLock::read`].
    pub async fn try_read(&self) -> Result<Option<RwLockReadGuard>, Error> {
        self.try_to_read("try_read", AcquireTimeout::Immediate).await
    }

    /// Locks for reading, waiting at most `timeout` in all, for the service's answers as well as for writers;
    /// `Ok(None)` if writers were ahead for that long. A zero timeout is [`RwLock::try_read`].
    ///
    /// # Errors
    /// As [`RwLock::read`], and [`ErrorKind::Unavailable`] if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`RwLock::read`].
    pub async fn try_read_for(&self, timeout: Duration) -> Result<Option<RwLockReadGuard>, Error> {
        self.try_to_read("try_read_for", timeout.into()).await
    }

    /// Locks for writing, waiting as long as it takes.
    ///
    /// # Errors
    /// As [`RwLock::read`].
    ///
    /// # Cancel safety
    /// As [`RwLock::read`]; readers that queued behind go on as if the writer had never come.
    pub async fn write(&self) -> Result<RwLockWriteGuard, Error> {
        let options = AcquireOptions::new("write", &RwLockRule, Mode::Exclusive, AcquireTimeout::Never);
        Ok(RwLockWriteGuard { inner: self.resource.acquire_without_timeout(options).await? })
    }

    /// Locks for writing if nobody holds the lock or waits for it; `Ok(None)` if somebody does.
    ///
    /// It never overtakes a waiter and waits for no contender. It takes as long as the service's answer, at most
    /// the request time-out.
    ///
    /// # Errors
    /// As [`RwLock::try_read`].
    ///
    /// # Cancel safety
    /// As [`RwLock::read`].
    pub async fn try_write(&self) -> Result<Option<RwLockWriteGuard>, Error> {
        self.try_to_write("try_write", AcquireTimeout::Immediate).await
    }

    /// Locks for writing, waiting at most `timeout` in all, for the service's answers as well as for other holders;
    /// `Ok(None)` if others held the lock for that long. A zero timeout is [`RwLock::try_write`].
    ///
    /// # Errors
    /// As [`RwLock::try_read_for`].
    ///
    /// # Cancel safety
    /// As [`RwLock::write`].
    pub async fn try_write_for(&self, timeout: Duration) -> Result<Option<RwLockWriteGuard>, Error> {
        self.try_to_write("try_write_for", timeout.into()).await
    }

    async fn try_to_read(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<RwLockReadGuard>, Error> {
        let options = AcquireOptions::new(operation, &RwLockRule, Mode::Shared, timeout);
        Ok(self.resource.acquire_within(options).await?.map(|inner| RwLockReadGuard { inner }))
    }

    async fn try_to_write(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<RwLockWriteGuard>, Error> {
        let options = AcquireOptions::new(operation, &RwLockRule, Mode::Exclusive, timeout);
        Ok(self.resource.acquire_within(options).await?.map(|inner| RwLockWriteGuard { inner }))
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RwLock").field("name", &self.resource).finish_non_exhaustive()
    }
}

/// A [`RwLock`] held for reading, beside any number of other readers. Owned: it can be kept anywhere and moved to other
/// tasks.
///
/// Dropping it gives the lock up in the background, without waiting and without a word whether it went well; dropping
/// needs no runtime. [`RwLockReadGuard::release`] waits and reports. The backstop of both is the TTL. What a holder
/// knows of its hold are the methods of [`Held`]; how a resource checks its token, see [`RwLock`].
#[must_use = "a guard that is dropped at once gives the lock up at once"]
pub struct RwLockReadGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockReadGuard);

impl RwLockReadGuard {
    /// Is always refused; the lock stays held for reading as it was, and the service is not asked.
    ///
    /// Each of two readers that became writers without letting go would wait until the other had let go: for ever.
    /// Release the guard, take [`RwLock::write`], and then *read again* what the decision to write rested on: another
    /// writer may have come in between. Where that must not happen, take [`RwLock::write`] from the start, and
    /// [`RwLockWriteGuard::downgrade`] when nothing is left to be written.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`], always.
    pub fn upgrade(&self) -> Result<Infallible, Error> {
        let why = "two readers that both became writers would wait for each other for ever: release, take the write lock, \
                   and read again what may have changed";
        Err(self.inner.held().state().add_context(Error::new(ErrorKind::Unsupported, "upgrade", why)))
    }
}

/// A [`RwLock`] held for writing, by nobody else in any way. Owned: it can be kept anywhere and moved to other tasks.
///
/// Dropping it gives the lock up in the background, without waiting and without a word whether it went well; dropping
/// needs no runtime. [`RwLockWriteGuard::release`] waits and reports. The backstop of both is the TTL. What a holder
/// knows of its hold are the methods of [`Held`]; how a resource checks its token, see [`RwLock`].
#[must_use = "a guard that is dropped at once gives the lock up at once"]
pub struct RwLockWriteGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockWriteGuard);

impl RwLockWriteGuard {
    /// Turns the hold into one for reading: readers that wait come in, and no writer has come in between.
    ///
    /// The hold stays the same, with its [`Held`] and its token; it counts as a reader's from when this returns.
    /// Readers behind a writer that waits go on waiting for that writer.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the lock was lost before the service had confirmed the change, which may have been made all the same;
    /// [`ErrorKind::Unsupported`] at a path in [another client's layout](crate::Coordinator::at); [`ErrorKind::PermissionDenied`], … if the service
    /// refuses it for good. In any case the lock is given up. While the service cannot be reached it waits on, until
    /// the lock is lost.
    ///
    /// # Cancel safety
    /// Dropping the future gives the lock up: in the background within about a round trip, at the latest with the
    /// session.
    pub async fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        let change = EntryPatch { mode: Some(Mode::Shared), ..EntryPatch::default() };
        self.inner.change("downgrade", change).await?;
        Ok(RwLockReadGuard { inner: self.inner })
    }
}
