//! The read/write lock.
//!
//! [`RwLockRule`] decides which entries hold. Its module explains safety and wake-ups.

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

/// A fair distributed read/write lock: any number of readers, or one writer.
///
/// Readers and writers of all processes share a queue, in the order in which the service received
/// their requests. A writer waits for all earlier contenders. A reader waits for all earlier
/// *writers*, including waiting writers, even while readers hold the lock. So neither readers nor
/// writers starve.
///
/// Readers that queue behind the same writer get the lock together. As with a
/// [`Mutex`](crate::Mutex), a coordinator has 128 places in the queue, but readers can take extra
/// ones: about 1,000 per coordinator, or fewer if names are long or it holds many other locks. Any
/// remaining tasks wait in the process, where newer readers can overtake them.
///
/// An `RwLock` is a name and a [`Coordinator`]. Creating it performs no I/O. The lock is not
/// reentrant. A task with a read lock deadlocks if it requests the write lock, or a second read
/// lock behind a waiting writer.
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
/// let reader = writer.downgrade().await?; // without letting a writer in between
/// reader.release().await?;
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// A write guard is never held together with another guard of the name, according to the local
/// deadlines ([`Held::is_held`]) and subject to the backend's
/// [`Capabilities`](crate::backend::Capabilities). No lease-based lock can guarantee this for
/// *code*: a process may be paused right after checking its lock. Only fencing tokens close this
/// gap.
///
/// # Fencing with two marks
///
/// Every guard has a [fencing token](Held::fencing_token). A writer's token is higher than the
/// tokens of all earlier holders. A reader's token is higher than the tokens of all earlier
/// writers.
///
/// Concurrent readers have different tokens, so a resource storing only the highest token would
/// reject valid readers. The resource must store **two** marks, the highest writer token and the
/// highest reader token, and check both reads and writes:
///
/// * Accept a reader's token unless lower than the writer mark.
/// * Accept a writer's token unless lower than either mark.
///
/// A downgraded guard keeps its token and counts as a reader. Its token equals the writer mark, and
/// so is accepted.
///
/// # Losing the lock
///
/// As with a [`Mutex`](crate::Mutex), a holder loses the lock if its session is not renewed for a
/// TTL, or if an administrator removes its entry. If a *waiter* loses its session, it rejoins the
/// end of the queue with a new session.
#[derive(Clone)]
pub struct RwLock {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the read/write lock `name`. Performs no I/O; an invalid name is reported
    /// on first use.
    ///
    /// A mutex or a semaphore of the same name is a separate lock, and does not exclude this lock.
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

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Acquires a read lock, runs `work` while the lock is held, and releases.
    ///
    /// `work` receives the [`Held`] and may pass clones to other tasks. If the lock is lost first,
    /// `work` is dropped at its current await point.
    ///
    /// # Errors
    /// Same as [`RwLock::read`], and [`Lost`](crate::ErrorKind::Lost) if the lock was lost during
    /// `work` or before the release. A release that is not confirmed in time is not an error, and
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases the lock or leaves the queue as in
    /// [`RwLock::read`].
    pub async fn with_read<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.read().await?.with(work).await
    }

    /// Acquires the write lock, runs `work` while the lock is held, and releases. See
    /// [`RwLock::with_read`].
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

    /// Acquires a read lock, waiting without a timeout.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName).
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down, even during the
    ///   wait.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
    ///   [`TooLarge`](crate::ErrorKind::TooLarge), … if the service refuses permanently.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the position in the queue, and nothing stays held. The entry is
    /// withdrawn in the background within about a round trip, at the latest when the session ends.
    /// This includes an entry created later by a request in flight.
    pub async fn read(&self) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("read", AcquireTimeout::Never).await
    }

    /// Acquires a read lock if no writer holds or waits.
    ///
    /// Never overtakes a waiter in the queue. Waits only for the service's reply, at most for the
    /// request timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if a writer holds or waits.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - The errors of [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_read(&self) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("try_read", AcquireTimeout::Immediate).await
    }

    /// Acquires a read lock, waiting at most `timeout`, including the time for requests. A zero
    /// timeout acts like [`RwLock::try_read`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if a writer is still ahead.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - The errors of [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_read_for(&self, timeout: Duration) -> Result<RwLockReadGuard, Error> {
        self.acquire_read("try_read_for", timeout.into()).await
    }

    /// Acquires the write lock, waiting without a timeout.
    ///
    /// # Errors
    /// Same as [`RwLock::read`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`]. Later readers proceed as if the writer had never queued.
    pub async fn write(&self) -> Result<RwLockWriteGuard, Error> {
        self.acquire_write("write", AcquireTimeout::Never).await
    }

    /// Acquires the write lock if there is no holder or waiter.
    ///
    /// Never overtakes a waiter in the queue. Waits only for the service's reply, at most for the
    /// request timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is a holder or waiter.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - The errors of [`RwLock::write`].
    ///
    /// # Cancel safety
    /// Same as [`RwLock::read`].
    pub async fn try_write(&self) -> Result<RwLockWriteGuard, Error> {
        self.acquire_write("try_write", AcquireTimeout::Immediate).await
    }

    /// Acquires the write lock, waiting at most `timeout`, including the time for requests. A zero
    /// timeout acts like [`RwLock::try_write`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - The errors of [`RwLock::write`].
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

/// An [`RwLock`] held for reading, shared with any number of readers. The guard is owned and can
/// move between tasks.
///
/// Dropping the guard releases the lock in the background, ignores errors and needs no runtime.
/// [`RwLockReadGuard::release`] waits and reports errors. The TTL is the fallback for both. The
/// guard dereferences to [`Held`]. See [`RwLock`] for how to check its token.
///
/// There is no upgrade, because two readers upgrading at the same time would deadlock. Release the
/// guard, call [`RwLock::write`], and *read the data again*. If no writer may come in between,
/// start with the write lock and [downgrade](RwLockWriteGuard::downgrade) after the last write.
#[must_use = "dropping the guard releases the lock immediately"]
pub struct RwLockReadGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockReadGuard);

/// An [`RwLock`] held exclusively, for writing. The guard is owned and can move between tasks.
///
/// Dropping the guard releases the lock in the background, ignores errors and needs no runtime.
/// [`RwLockWriteGuard::release`] waits and reports errors. The TTL is the fallback for both. The
/// guard dereferences to [`Held`]. See [`RwLock`] for how to check its token.
#[must_use = "dropping the guard releases the lock immediately"]
pub struct RwLockWriteGuard {
    inner: HeldGuard,
}

guard_methods!(RwLockWriteGuard);

impl RwLockWriteGuard {
    /// Converts the write lock into a read lock, without admitting a writer in between.
    ///
    /// The [`Held`] and the token stay the same, and count as a reader's once this call returns.
    /// Waiting readers are granted, unless they are behind a waiting writer. A pending
    /// [guarded write](crate::Register::write_held) is applied before the downgrade, or never.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if the lock was lost before the service confirmed the
    ///   change. The change may still have been applied.
    /// - [`Unsupported`](crate::ErrorKind::Unsupported) at a path in [another client's
    ///   layout](crate::Coordinator::at).
    /// - [`PermissionDenied`](crate::ErrorKind::PermissionDenied), … if the service refuses
    ///   permanently.
    ///
    /// Any error releases the lock. While the service is unreachable, the call waits until the lock
    /// is lost.
    ///
    /// # Cancel safety
    /// Dropping the future releases the lock in the background within about a round trip, at the
    /// latest when the session ends.
    pub async fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        let change = EntryPatch { mode: Some(Mode::Shared), ..EntryPatch::default() };
        self.inner.change("downgrade", change).await?;
        Ok(RwLockReadGuard { inner: self.inner })
    }
}
