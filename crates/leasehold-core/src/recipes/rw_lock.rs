//! The read/write lock.
//!
//! [`RwLockRule`] decides which entries hold the lock. Its module explains why this is safe and how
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
use crate::engine::held::Held;
use crate::engine::hold_task::EntryPatch;
use crate::error::Error;
use crate::rules::RwLockRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed read/write lock that allows any number of readers or a single writer.
///
/// Readers and writers from all processes share one queue, in the order in which the service
/// received their requests. A writer waits for everyone ahead of it. A reader waits for every
/// *writer* ahead of it, even if that writer is itself waiting and only readers hold the lock. This
/// way, neither readers nor writers can starve.
///
/// ```
/// # use leasehold_core::{Coordinator, Error, ErrorKind};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let lock = coordinator.rw_lock("routes");
/// let one = lock.read().await?;
/// let other = lock.read().await?;
/// assert_eq!(lock.try_write().await.unwrap_err().kind(), ErrorKind::Busy);
/// one.release().await?;
/// other.release().await?;
///
/// let writer = lock.write().await?;
/// let reader = writer.downgrade().await?; // no other writer can get in between
/// reader.release().await?;
/// # Ok(()) }
/// ```
///
/// An `RwLock` is just a name and a [`Coordinator`], so creating one involves no I/O. The lock is
/// not reentrant: a task that holds a read lock will deadlock if it requests the write lock, or if
/// it requests a second read lock while a writer is waiting.
///
/// Readers that queue behind the same writer get the lock together. As with a
/// [`Mutex`](crate::Mutex), up to 128 tasks per coordinator can wait in the queue. Each coordinator
/// also has about 1,000 extra places for readers, or fewer if lock names are long or the
/// coordinator holds many other locks. Tasks that don't get a place wait inside the process, where
/// newer readers can overtake them.
///
/// # Guarantees and limits
///
/// For a given name, a write guard never holds the lock at the same time as another guard. A guard
/// stops counting as a holder once its local deadline has passed (see [`Held::is_held`]). Mutual
/// exclusion is subject to the backend's [`Capabilities`](crate::backend::Capabilities). No
/// lease-based lock can guarantee that your *code* never runs concurrently, because a process may
/// be paused right after checking its lock and resume after losing it. Only fencing tokens protect
/// a resource from such a process.
///
/// # Fencing with two marks
///
/// Every guard has a [fencing token](Held::fencing_token). A writer's token is higher than that of
/// every earlier holder, and a reader's token is higher than that of every earlier writer.
///
/// Concurrent readers have different tokens, so a resource that remembered only the highest token
/// would reject valid readers. Instead, it must store **two** high-water marks: the highest token
/// from a writer (the *writer mark*) and the highest from a reader. It must then check the token on
/// reads as well as writes:
///
/// * Accept a reader's token unless it is lower than the writer mark.
/// * Accept a writer's token only if it is at least as high as both marks.
///
/// A downgraded guard keeps its token but is treated as a reader. The token is still accepted
/// because it equals the writer mark.
///
/// # Losing the lock
///
/// As with a [`Mutex`](crate::Mutex), a holder loses the lock if its session is not renewed within
/// the TTL, or if an administrator removes its entry. A *waiter* that loses its session rejoins at
/// the back of the queue under a new session.
#[doc(alias("InterProcessReadWriteLock", "RWMutex"))]
#[derive(Clone)]
pub struct RwLock {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the read/write lock called `name`.
    ///
    /// This does not contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    ///
    /// A mutex or semaphore with the same name is a separate lock and does not conflict with this
    /// one.
    pub fn rw_lock(&self, name: impl AsRef<str>) -> RwLock {
        RwLock::from_key(KeyHandle::new(self.clone(), KeyKind::RwLock, name.as_ref()))
    }
}

impl ForeignPath {
    /// Returns the read/write lock at this path.
    ///
    /// # Errors
    /// Same as [`ForeignPath::mutex`].
    pub fn rw_lock(&self) -> Result<RwLock, Error> {
        Ok(RwLock::from_key(self.key(Recipe::RwLock, None)?))
    }
}

impl RwLock {
    fn from_key(key: KeyHandle) -> Self {
        Self { key }
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Acquires a read lock, runs `work` and then releases the lock.
    ///
    /// `work` receives a [`Held`], which it can clone and pass to other tasks. If the lock is lost
    /// before `work` finishes, `work` is dropped at its current await point.
    ///
    /// # Errors
    /// Returns the same errors as [`RwLock::read`], plus [`Lost`](crate::ErrorKind::Lost) if the
    /// lock was lost while `work` was running or before it could be released. If the release is not
    /// confirmed in time, it continues in the background and no error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and either releases the lock or leaves the queue, as
    /// described for [`RwLock::read`].
    pub async fn with_read<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.read().await?.with(work).await
    }

    /// Acquires the write lock, runs `work` and then releases the lock.
    ///
    /// See [`RwLock::with_read`] for details.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let sum = coordinator.rw_lock("routes").with_write(async |held| {
    ///     println!("alone, under token {}", held.fencing_token());
    ///     1 + 1
    /// }).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`RwLock::with_read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::with_read`].
    pub async fn with_write<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.write().await?.with(work).await
    }

    /// Acquires a read lock, waiting as long as necessary.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down before or during the
    ///   call.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
    ///   [`TooLarge`](crate::ErrorKind::TooLarge) or a similar error if the service rejects the
    ///   request permanently.
    ///
    /// If the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// If you drop the future, you lose your place in the queue and nothing is left locked. Your
    /// queue entry is removed in the background within about one round trip, or at the latest when
    /// the session ends. The entry is removed even if the request that creates it is still in
    /// flight.
    #[doc(alias("readLock", "RLock"))]
    pub async fn read(&self) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("read", AcquireTimeout::Never).await
    }

    /// Acquires a read lock if no writer is holding the lock or waiting for it.
    ///
    /// This method never overtakes a waiter in the queue. It waits only for the service to reply,
    /// up to the request timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if a writer is holding the lock or waiting for it.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - Any error from [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_read(&self) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("try_read", AcquireTimeout::Immediate).await
    }

    /// Acquires a read lock, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the service. If `timeout` is zero, this
    /// behaves like [`RwLock::try_read`].
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is still a writer ahead of you when the timeout
    ///   expires.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - Any error from [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_read_for(&self, timeout: Duration) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("try_read_for", timeout.into()).await
    }

    /// Acquires the write lock, waiting as long as necessary.
    ///
    /// # Errors
    /// Same as [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`]. Later readers proceed as if the writer had never queued.
    #[doc(alias = "writeLock")]
    pub async fn write(&self) -> Result<RwLockWriteGuard, Error> {
        self.acquire_write("write", AcquireTimeout::Never).await
    }

    /// Acquires the write lock if nobody is holding the lock or waiting for it.
    ///
    /// This method never overtakes a waiter in the queue. It waits only for the service to reply,
    /// up to the request timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if someone is holding the lock or waiting for it.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - Any error from [`RwLock::write`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_write(&self) -> Result<RwLockWriteGuard, Error> {
        self.acquire_write("try_write", AcquireTimeout::Immediate).await
    }

    /// Acquires the write lock, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the service. If `timeout` is zero, this
    /// behaves like [`RwLock::try_write`].
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy until the timeout.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - Any error from [`RwLock::write`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::write`].
    pub async fn try_write_for(&self, timeout: Duration) -> Result<RwLockWriteGuard, Error> {
        self.acquire_write("try_write_for", timeout.into()).await
    }

    async fn acquire_read(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<RwLockReadGuard, Error> {
        let options = AcquireOptions::new(operation, &RwLockRule, Mode::Shared, timeout);
        let inner = self.key.acquire(options).await?;
        Ok(RwLockReadGuard { inner })
    }

    async fn acquire_write(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<RwLockWriteGuard, Error> {
        let options = AcquireOptions::new(operation, &RwLockRule, Mode::Exclusive, timeout);
        let inner = self.key.acquire(options).await?;
        Ok(RwLockWriteGuard { inner })
    }
}

impl_lock!(RwLock, RwLockWriteGuard, write, try_write, try_write_for);

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RwLock").field("name", &self.key).finish_non_exhaustive()
    }
}

/// An owned guard for an [`RwLock`] that is locked for reading, possibly by several readers at
/// once.
///
/// The guard dereferences to [`Held`] and can be moved between tasks. Dropping it releases the lock
/// in the background, even if you drop it outside a runtime, and any errors are ignored. To wait
/// for the release and see whether it succeeded, call [`RwLockReadGuard::release`]. In both cases,
/// if the release never reaches the service, the lock is freed when the session expires.
///
/// See [`RwLock`] for how a resource should check the guard's fencing token.
///
/// You can't upgrade a read lock, because two readers that upgraded at the same time would
/// deadlock. Instead, release the guard, call [`RwLock::write`] and *read the data again*. If you
/// can't allow another writer to get in between, start with the write lock and
/// [downgrade](RwLockWriteGuard::downgrade) it after your last write.
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct RwLockReadGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockReadGuard);

/// An owned guard for an [`RwLock`] that is locked exclusively for writing.
///
/// The guard dereferences to [`Held`] and can be moved between tasks. Dropping it releases the lock
/// in the background, even if you drop it outside a runtime, and any errors are ignored. To wait
/// for the release and see whether it succeeded, call [`RwLockWriteGuard::release`]. In both cases,
/// if the release never reaches the service, the lock is freed when the session expires.
///
/// See [`RwLock`] for how a resource should check the guard's fencing token.
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct RwLockWriteGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockWriteGuard);

impl RwLockWriteGuard {
    /// Converts the write lock into a read lock without letting another writer in.
    ///
    /// You keep the same [`Held`] and fencing token, but once this call returns they represent a
    /// read lock. Waiting readers get the lock too, unless they are queued behind a writer. A
    /// pending [guarded write](crate::Register::write_held) is either applied before the downgrade
    /// or not applied at all.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if the lock was lost before the service confirmed the
    ///   change. The change may still have been applied.
    /// - [`Unsupported`](crate::ErrorKind::Unsupported) if the lock uses [another client's
    ///   layout](crate::Coordinator::at).
    /// - [`PermissionDenied`](crate::ErrorKind::PermissionDenied) or a similar error if the service
    ///   rejects the request permanently.
    ///
    /// The lock is released on any error. If the service stays unreachable, the call waits until
    /// the lock is lost.
    ///
    /// # Cancel safety
    /// Dropping the future releases the lock in the background within about one round trip, or at
    /// the latest when the session ends.
    pub async fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        let change = EntryPatch { mode: Some(Mode::Shared), ..EntryPatch::default() };
        self.inner.change("downgrade", change).await?;
        Ok(RwLockReadGuard { inner: self.inner })
    }
}
