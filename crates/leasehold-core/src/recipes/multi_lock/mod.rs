//! All-or-nothing acquisition of a set of mutexes.
//!
//! # Implementation
//!
//! 1. **Order.** All processes acquire the members one at a time, ordered by label, namespace and
//!    name. The caller's future owns the guards and the current acquisition, so the multi-lock does
//!    not spawn a task for them.
//! 2. **No deadlock among multi-locks.** A waiter only holds members that come before the one it is
//!    waiting for, and that member's holder can only be waiting for a later one. A chain of waiters
//!    therefore moves forward in the order and cannot form a cycle.
//! 3. **All members are held at the same time.** After the last member is granted, at time `g`,
//!    each earlier member is checked. A hold never resumes once it has ended, so a member that
//!    passes the check was also held at `g`.
//! 4. **Tokens increase in the same order for all members.** Consider two guards with times
//!    `g < h`. For each member, the first guard's hold contains `g` and the second guard's hold
//!    contains `h`, which means that the second hold began later.
//! 5. **Loss while waiting.** While waiting for a member, we watch the ones already acquired. If
//!    one is lost, we reacquire it and all later members, since waiting while holding a later
//!    member would violate the order. Earlier members stay locked.
//! 6. **Cancellation.** Dropping the future drops the guards and the current acquisition, each of
//!    which cleans up on its own driver. The same is true while a failed attempt is being rolled
//!    back.
//! 7. **Stop requests.** The hold's cancellation token is cancelled as soon as any member's token
//!    is. See [`CompositeState`].

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::client::lock::impl_lock;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::any_lost;
use crate::error::{Error, ErrorKind};
use crate::recipes::composite::guard::{AcquiredMember, MemberOwner, release_all};
use crate::recipes::composite::state::CompositeState;
use crate::recipes::composite::{CompositeGuard, CompositeHeld, CompositeMember};
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};

/// A lock that acquires several [mutexes](Mutex) on an all-or-nothing basis.
///
/// The mutexes, called *members*, may be on different services. They are always acquired one at a
/// time and in the same order: by label, then namespace, then name. As a result, multi-locks never
/// deadlock with each other, no matter how their members overlap.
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
/// for a busy member, it blocks anyone who wants one of the members that it has already acquired.
/// If you lock an individual mutex *while holding* a multi-lock or another guard, you bypass the
/// lock order and can deadlock.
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

/// A member with a validated path, for sorting into lock order.
struct OrderedMember<'a> {
    label: &'a Arc<str>,
    mutex: &'a Mutex,
    path: KeyPath,
}

impl OrderedMember<'_> {
    fn sort_key(&self) -> (&str, &str, &str) {
        (self.label, self.mutex.key().coordinator().namespace().as_str(), self.mutex.name())
    }

    /// Returns the backend and path. Members with the same identity are definitely the same lock.
    fn identity(&self) -> (*const (), &KeyPath) {
        let engine = self.mutex.key().coordinator().engine();
        (Arc::as_ptr(&engine.backend).cast(), &self.path)
    }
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
    /// Returns the same errors as [`MultiLock::lock`], plus [`Lost`](ErrorKind::Lost) if a member
    /// was lost before it could be released, whether or not `work` had finished. If the release is
    /// not confirmed in time, it continues in the background and no error is returned.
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
    /// - [`ErrorKind::InvalidArgument`] if there are no members or a lock is listed twice, or
    ///   [`ErrorKind::InvalidName`] if a name is invalid. Both are reported before any request is
    ///   sent.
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
    /// If any member can't be acquired, nothing is left locked. This method contacts the services
    /// one at a time. It waits for each reply, but never waits for a member to become available. If
    /// several callers try to lock the same members concurrently, one of them succeeds.
    ///
    /// # Errors
    /// Returns the same errors as [`MultiLock::lock`], plus:
    ///
    /// - [`ErrorKind::Busy`] if someone is holding or waiting for a member. The error says which
    ///   one.
    /// - [`ErrorKind::Unavailable`] if a service did not reply within its request timeout.
    /// - [`ErrorKind::Lost`] if a member was lost before the last member was acquired.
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
    /// - [`ErrorKind::Busy`] if a member was busy when the timeout expired, or until just before.
    ///   The error says which one.
    /// - [`ErrorKind::Unavailable`] if the timeout expired for another reason, for example because
    ///   a service did not reply.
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
        let order = self.lock_order(operation)?;
        let deadline = Deadline::new(timeout);
        let mut acquired: Vec<AcquiredMember> = Vec::with_capacity(order.len());
        let mut last_busy = None;
        let mut handoff_at = None;

        loop {
            if let Some((index, reason)) = first_lost(&acquired) {
                if timeout == AcquireTimeout::Immediate {
                    let (label, lost) = &acquired[index];
                    let error = lost.held().state().error(operation, reason).with_member(label);
                    roll_back(acquired, timeout).await;
                    return Err(error);
                }
                acquired.truncate(index);
            }

            let Some(next) = order.get(acquired.len()) else {
                return Ok(deliver(&order, acquired));
            };

            let has_waited = Arc::new(AtomicBool::new(false));
            let options = AcquireOptions {
                waiting_flag: Some(has_waited.clone()),
                handoff_at,
                ..next.mutex.acquire_options(operation, deadline.next_timeout())
            };
            let granted = tokio::select! {
                biased;
                granted = next.mutex.key().acquire_internal(options) => granted,
                () = any_lost(acquired.iter().map(|(_, guard)| guard.held())) => continue,
            };
            if has_waited.load(Ordering::Relaxed) {
                last_busy = Some(next);
                handoff_at = Some(Instant::now());
            }

            match granted {
                Ok(Some(guard)) => acquired.push((next.label.clone(), guard)),
                Ok(None) => {
                    roll_back(acquired, timeout).await;
                    let busy = last_busy.unwrap_or(next);
                    return Err(busy.mutex.key().busy_error(operation).with_member(busy.label));
                }
                Err(error) => {
                    roll_back(acquired, timeout).await;
                    return Err(error.with_member(next.label));
                }
            }
        }
    }

    /// Validates the members and returns them in lock order.
    fn lock_order(&self, operation: &'static str) -> Result<Vec<OrderedMember<'_>>, Error> {
        if self.members.is_empty() {
            return Err(Error::new(ErrorKind::InvalidArgument, operation, "the multi-lock has no members"));
        }

        let mut order = Vec::with_capacity(self.members.len());
        for Member { label, mutex } in &self.members {
            let path = mutex.key().path(operation).map_err(|error| error.with_member(label))?;
            order.push(OrderedMember { label, mutex, path });
        }
        order.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));

        let twice = |member: &OrderedMember<'_>, detail: &str| {
            let error = member.mutex.key().error(ErrorKind::InvalidArgument, operation, detail);
            Err(error.with_member(member.label))
        };
        if let Some(pair) = order.windows(2).find(|pair| pair[0].sort_key() == pair[1].sort_key()) {
            return twice(&pair[0], "the lock is listed twice");
        }

        let mut labels = HashMap::with_capacity(order.len());
        for member in &order {
            let other_label = labels.insert(member.identity(), member.label);
            if let Some(other) = other_label {
                return twice(member, &format!("the lock is listed twice, also as member {other:?}"));
            }
        }
        Ok(order)
    }
}

impl_lock!(MultiLock, CompositeGuard);

impl fmt::Debug for MultiLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.members.iter().map(|member| (&member.label, &member.mutex))).finish()
    }
}

/// Returns a guard that covers all members. `acquired` has a guard for each member of `order`.
fn deliver(order: &[OrderedMember<'_>], acquired: Vec<AcquiredMember>) -> CompositeGuard {
    let mut members = Vec::new();
    for (member, (label, guard)) in order.iter().zip(&acquired) {
        guard.mark_delivered();
        members.push(CompositeMember::new(label.clone(), member.mutex, Some(guard.held().clone())));
    }

    let (_, first) = &acquired[0];
    let timer = first.coordinator().engine().timer.clone();
    let state = CompositeState::new(None, members.len(), members, timer);
    CompositeGuard::new(state, MemberOwner::Guard(acquired))
}

fn first_lost(acquired: &[AcquiredMember]) -> Option<(usize, LossReason)> {
    acquired
        .iter()
        .enumerate()
        .find_map(|(index, (_, guard))| Some((index, guard.held().state().end_reason()?)))
}

/// Releases the members acquired by a failed attempt.
///
/// Waits for the releases so that the next `try_lock` does not run into these entries. A call with
/// a timeout does not wait, because it may have run out of time.
async fn roll_back(acquired: Vec<AcquiredMember>, timeout: AcquireTimeout) {
    match timeout {
        AcquireTimeout::After(_) => drop(acquired),
        // Ignore errors: the attempt has already failed, and an unconfirmed release continues in
        // the background.
        AcquireTimeout::Immediate | AcquireTimeout::Never => drop(release_all(acquired).await),
    }
}
