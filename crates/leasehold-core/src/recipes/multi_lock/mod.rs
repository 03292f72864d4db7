//! All-or-nothing acquisition of a set of mutexes.
//!
//! [`order`] validates and sorts the members, and [`acquire`] locks them.

mod acquire;
mod order;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::acquire::MultiAcquire;
use self::order::lock_order;
use crate::client::lock::impl_lock;
use crate::error::Error;
use crate::recipes::composite::{CompositeGuard, CompositeHeld};
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::AcquireTimeout;

/// A lock that acquires several [mutexes](Mutex) on an all-or-nothing basis.
///
/// The mutexes, called *members*, may be on different services. A multi-lock always waits for them
/// in the same order: by label, then namespace, then name. As a result, multi-locks never deadlock
/// with each other, no matter how their members overlap.
///
/// ```
/// # use leasehold_core::composite::MultiLock;
/// # use leasehold_core::Coordinator;
/// # async fn example(old: Coordinator, new: Coordinator) -> Result<(), leasehold_core::Error> {
/// let both = MultiLock::new()
///     .member("old", old.mutex("users"))
///     .member("new", new.mutex("users"));
/// both.with(async |held| {
///     println!("fenced by {:?}", held.member_fencing_token("old", "users"));
/// }).await?;
/// # Ok(()) }
/// ```
///
/// # Labels
///
/// A label is your own name for the service that a member lives on. Because labels determine the
/// lock order, they **must be the same in all processes**. The service's address would not work for
/// this purpose, since a cluster can have many addresses.
///
/// Coordinators with the same label are treated as the same service, so two members with the same
/// label, namespace and name are duplicates. You may give a service two labels, but if you add the
/// same mutex under both, the multi-lock will deadlock with itself. leasehold can catch this
/// mistake only if both members use the same coordinator or [sessions derived from
/// it](crate::Coordinator::to_builder).
///
/// # Guarantees and limits
///
/// You get a [`CompositeGuard`] only if all members were held at the same instant. Each member has
/// its own fencing token and provides the same guarantees as a [`Mutex`]. **There is no combined
/// token**, so a resource must track the highest token separately for each lock that protects it.
///
/// Each member is held from the moment it is granted. This means that while a multi-lock is waiting
/// for a busy member, it blocks anyone who wants a member that comes earlier in the lock order.
/// If you lock an individual mutex *while holding* a multi-lock or another guard, you bypass the
/// lock order and can deadlock.
///
/// # Large sets
///
/// With five or more members, a multi-lock acquires the first one and then tries the others
/// concurrently, in growing batches, so an uncontended set takes only a few round trips. The first
/// batch has 32 members, or fewer on a slow service. If a member is busy, the multi-lock releases
/// those that come after it and joins that member's queue. Other clients may briefly find the rest
/// of the batch locked.
///
/// # Losing members
///
/// If a member is lost while others are still being acquired, the multi-lock goes to the back of
/// that member's queue. It also reacquires every member that comes later in the lock order.
///
/// Once you hold the multi-lock, losing any member means losing the whole lock.
/// [`CompositeHeld::is_held`] returns `false`, and [`MultiLock::with`] cancels your closure and
/// reports which member was lost. The remaining members stay locked until the guard is released or
/// dropped, so you still hold them while your cleanup code runs.
///
#[doc = include_str!("links.txt")]
#[doc = include_str!("migration.md")]
#[doc(alias = "InterProcessMultiLock")]
#[derive(Clone, Default)]
#[must_use = "creating a multi-lock acquires nothing"]
pub struct MultiLock {
    members: Vec<Member>,
}

#[derive(Clone)]
struct Member {
    label: Arc<str>,
    mutex: Mutex,
}

impl MultiLock {
    /// Creates a multi-lock with no members.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a mutex as a member.
    ///
    /// `label` identifies the mutex's service. You can choose any label, as long as all processes
    /// use the same one for that service.
    ///
    /// The mutex's limits ([`Mutex::min_hold`], [`Mutex::max_hold`]) are measured from the moment
    /// that particular mutex is granted. The minimum hold time does not apply until all members
    /// have been acquired.
    pub fn member(mut self, label: impl AsRef<str>, mutex: Mutex) -> Self {
        self.members.push(Member { label: label.as_ref().into(), mutex });
        self
    }

    /// Acquires all members, runs `work` while holding them, and then releases them.
    ///
    /// If a member is lost before `work` finishes, `work` is dropped at its current await point and
    /// the remaining members are released.
    ///
    /// # Errors
    /// Returns the same errors as [`MultiLock::lock`], plus [`Lost`](crate::ErrorKind::Lost) if a
    /// member was lost before it could be released, whether or not `work` had finished. If the
    /// release is not confirmed in time, it continues in the background and no error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases all members, as described for
    /// [`MultiLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(CompositeHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires all members, waiting as long as necessary.
    ///
    /// # Errors
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if there are no members or a lock
    ///   is listed twice, or [`InvalidName`](crate::ErrorKind::InvalidName) if a name is invalid.
    ///   Both are reported before any request is sent.
    /// - Any error from a member's [`Mutex::lock`], tagged with that member's label. Before
    ///   returning, the call releases the members it has acquired. It waits until each release is
    ///   confirmed or that member's request timeout expires.
    ///
    /// # Cancel safety
    /// If you drop the future, nothing is left locked. All entries are withdrawn in the background
    /// within about one round trip, or at the latest when their sessions end.
    pub async fn lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires all members if nobody is holding or waiting for any of them.
    ///
    /// If any member can't be acquired, nothing is left locked. This method waits for the services
    /// to reply, but never waits for a member to become available. If several callers try to lock
    /// the same members concurrently, one of them succeeds. Callers with [large
    /// sets](MultiLock#large-sets) that only partly overlap can all fail, so use
    /// [`MultiLock::try_lock_for`] if one of those must succeed.
    ///
    /// # Errors
    /// Returns the same errors as [`MultiLock::lock`], plus:
    ///
    /// - [`Busy`](crate::ErrorKind::Busy) if someone is holding or waiting for a member. The error
    ///   says which one.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if a service did not reply within its
    ///   request timeout.
    /// - [`Lost`](crate::ErrorKind::Lost) if a member was lost before the last member was acquired.
    ///
    /// # Cancel safety
    /// Same as [`MultiLock::lock`].
    pub async fn try_lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires all members, waiting at most `timeout` in total.
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
    ///
    /// If the timeout expires, any members already acquired are released in the background. If
    /// `timeout` is zero, this behaves like [`MultiLock::try_lock`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if a member was busy when the timeout expired, or until
    ///   just before. The error says which one.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the timeout expired for another reason,
    ///   for example because a service did not reply.
    /// - Any error from [`MultiLock::lock`].
    ///
    /// # Cancel safety
    /// Same as [`MultiLock::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<CompositeGuard, Error> {
        self.acquire("try_lock_for", timeout.into()).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<CompositeGuard, Error> {
        let order = lock_order(&self.members, operation)?;
        MultiAcquire::new(&order, operation, timeout).run().await
    }
}

impl_lock!(MultiLock, CompositeGuard);

impl fmt::Debug for MultiLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.members.iter().map(|member| (&member.label, &member.mutex))).finish()
    }
}
