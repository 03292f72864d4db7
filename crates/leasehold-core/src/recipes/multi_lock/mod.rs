//! All-or-nothing acquisition of a set of mutexes.
//!
//! # Implementation
//!
//! 1. **Order.** All processes acquire the members sequentially, ordered by label, namespace and
//!    name. The caller's future owns the guards and the current acquisition; the multi-lock spawns
//!    no task for them.
//! 2. **No deadlock among multi-locks.** A waiter holds only members before the awaited member. The
//!    awaited member's holder can only wait for a later member. So a chain of waiters moves forward
//!    in the order and cannot form a cycle.
//! 3. **All members are held at once.** After the last grant, at time `g`, each earlier member is
//!    checked. An ended hold never resumes, so a member held at the check was also held at `g`.
//! 4. **Tokens rise in the same order for all members.** Take two guards with times `g < h`. For
//!    each member, the first guard's hold contains `g` and the second guard's hold contains `h`. So
//!    the second hold began later.
//! 5. **Loss while waiting.** Acquired members are watched during each wait. A lost member and all
//!    later members are acquired again, since waiting while holding a later member would violate
//!    the order. Earlier members stay held.
//! 6. **Cancellation.** Dropping the future drops the guards and the current acquisition. Each
//!    cleans up on its driver. The same applies during the rollback of a failed try.
//! 7. **The request to stop.** The hold's token is cancelled as soon as the token of any member is
//!    cancelled. See [`CompositeState`].

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::client::lock::impl_lock;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::engine::held::any_lost;
use crate::error::{Error, ErrorKind};
use crate::recipes::composite::guard::{AcquiredMember, MemberOwner, release_all};
use crate::recipes::composite::state::CompositeState;
use crate::recipes::composite::{CompositeGuard, CompositeHeld, CompositeMember};
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};

/// A lock that acquires all of a set of [mutexes](Mutex) or none. The mutexes may be on different
/// services.
///
/// The members are always acquired sequentially in the same order: by label, then namespace, then
/// name. So multi-locks never deadlock each other, however their sets overlap.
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
/// A label is the application's name for a member's service. Labels determine the order, so they
/// **must be the same in all processes**. An address would not work, because a cluster can have
/// many addresses.
///
/// Coordinators with the same label count as the same service. Two members with equal label,
/// namespace and name are duplicates. A service may have two labels, but a lock listed under both
/// would wait for itself. This mistake is rejected only if both members use the same coordinator or
/// its [sessions](crate::Coordinator::to_builder).
///
/// # Guarantees and limits
///
/// A [`CompositeGuard`] is returned only if all members were held at the same instant. Each member
/// has the guarantees of a [`Mutex`] and its own fencing token. **There is no combined token.** A
/// resource needs a fence for each lock protecting it.
///
/// Each member is held from its own grant. So while waiting for a busy member, a multi-lock blocks
/// the contenders of all earlier members. A single mutex acquired *while holding* a multi-lock or
/// another guard is outside the order and can deadlock.
///
/// # Losing members
///
/// If a member is lost during the acquisition, the multi-lock rejoins the end of the member's
/// queue, and also acquires all later members again.
///
/// After the acquisition, the first loss ends the whole hold: [`CompositeHeld::is_held`] returns
/// `false`, and [`MultiLock::with`] drops its work and names the member. The remaining members stay
/// locked until the guard is released or dropped, to protect the holder's cleanup.
///
#[doc = include_str!("links.txt")]
#[doc = include_str!("migration.md")]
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

    /// Returns the backend and path. Members with equal identities are certainly the same lock.
    fn identity(&self) -> (*const (), &KeyPath) {
        let engine = self.mutex.key().coordinator().engine();
        (Arc::as_ptr(&engine.backend).cast(), &self.path)
    }
}

impl MultiLock {
    /// Creates a multi-lock without members.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a member. `label` is any name for the mutex's service, equal in all processes.
    ///
    /// The handle's limits ([`Mutex::min_hold`], [`Mutex::max_hold`]) count from the member's own
    /// grant. The minimum applies only once all members are acquired.
    pub fn member(mut self, label: impl AsRef<str>, mutex: Mutex) -> Self {
        self.members.push(Member { label: label.as_ref().into(), mutex });
        self
    }

    /// Acquires all members, runs `work` while all are held, and releases them.
    ///
    /// If a member is lost first, `work` is dropped at its current await point and the remaining
    /// members are released.
    ///
    /// # Errors
    /// Same as [`MultiLock::lock`], and [`Lost`](ErrorKind::Lost) if a member was lost during
    /// `work` or before the release. A release that is not confirmed in time is not an error, and
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases all members, as in [`MultiLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(CompositeHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires all members, waiting without a timeout.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidArgument`] for no members or a duplicate lock, or
    ///   [`ErrorKind::InvalidName`]. Both are reported before any request.
    /// - Any error of a member's [`Mutex::lock`], naming the member. The call first releases the
    ///   acquired members, and waits up to their request timeouts for confirmation.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws all entries in the background within about a round trip, at
    /// the latest when the sessions end. Nothing stays held.
    pub async fn lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires all members if none has a holder or waiter. Otherwise holds nothing.
    ///
    /// Waits only for the services' replies, in sequence. Of concurrent tries with the same
    /// members, one succeeds.
    ///
    /// # Errors
    /// Same as [`MultiLock::lock`], and:
    ///
    /// - [`ErrorKind::Busy`], naming the member, if a member has a holder or waiter.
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
    /// On timeout, releases the acquired members in the background. A zero
    /// timeout acts like [`MultiLock::try_lock`].
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if a member stayed busy. The error names the member.
    /// - [`ErrorKind::Unavailable`] if a service did not reply within the rest of `timeout`.
    /// - The errors of [`MultiLock::lock`].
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

            let busy = || next.mutex.key().busy_error(operation).with_member(next.label);
            let Some(remaining) = deadline.remaining() else {
                roll_back(acquired, timeout).await;
                return Err(busy());
            };

            let granted = tokio::select! {
                biased;
                granted = next.mutex.acquire_internal(operation, remaining) => granted,
                () = any_lost(acquired.iter().map(|(_, guard)| guard.held())) => continue,
            };
            match granted {
                Ok(Some(guard)) => acquired.push((next.label.clone(), guard)),
                Ok(None) => {
                    roll_back(acquired, timeout).await;
                    return Err(busy());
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

/// Returns the guard of all members. `acquired` has a guard for each member of `order`.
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

/// Releases the members acquired by a failed try.
///
/// Waits for the releases, so the next try does not find these entries. A call with a timeout
/// does not wait, because its time may be used up.
async fn roll_back(acquired: Vec<AcquiredMember>, timeout: AcquireTimeout) {
    match timeout {
        AcquireTimeout::After(_) => drop(acquired),
        // Ignore errors: the try has already failed, and an unconfirmed release continues in
        // the background.
        AcquireTimeout::Immediate | AcquireTimeout::Never => drop(release_all(acquired).await),
    }
}
