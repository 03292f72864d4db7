//! A lock over a majority of independent coordinators.
//!
//! # Implementation
//!
//! A member is a mutex on its own coordinator. Holding the lock means holding more than half of the
//! members at the same instant. [`acquire`] acquires the lock, [`maintenance`] keeps it, and
//! [`state`](crate::recipes::composite::state) defines when the hold ends.
//!
//! 1. **Exclusion.** Any two majorities have a member in common, and each member has only one
//!    holder. As long as every member upholds its guarantees, two holds therefore never overlap,
//!    regardless of how or when the members were acquired.
//! 2. **Fast path.** An acquisition first tries all members concurrently, without waiting in any
//!    queue. If a majority are granted, it has the lock, and the maintenance task takes over any
//!    pending requests.
//! 3. **Slow path.** Otherwise, the acquisition releases everything and waits for each reachable
//!    member in label order until it has a majority. Since contenders do not race repeatedly, there
//!    is no need for a random delay under contention.
//! 4. **No deadlock.** A waiter either holds only members that come before the one it is waiting
//!    for, or already holds the lock and does not need any more. A chain of waiters therefore leads
//!    to later members or to a holder, even if the waiters skipped different members.
//! 5. **Bounded overtaking.** All waiters queue at the first reachable member, in FIFO order. Only
//!    a caller on the fast path can overtake them, and only while the first member's holder has a
//!    minority. Each time that happens, this holder waits at some member, is the next to be granted
//!    it, and ends up holding one more. With n members and a majority of m, it is overtaken at most
//!    n − m times. Processes that can reach different members form several such queues, each of
//!    which makes progress independently.
//! 6. **Unresponsive members.** A round skips members that do not reply within the member timeout.
//!    A member that we are already waiting for is skipped once its session has been suspect for
//!    that long. If too few remain, everything is released, since waiting while holding later
//!    members would violate the order. The next round starts after an exponential backoff.
//! 7. **Ownership.** An acquisition runs as a task on a member's driver, so the caller does not
//!    need a runtime. The task owns the guards and pending requests, and the caller's future owns a
//!    channel receiver. On success, the task passes everything to the maintenance task and sends
//!    the guard, with no await in between.
//! 8. **Cancellation.** If the receiver is dropped, the task drops its guards and requests. Each
//!    withdraws its entry as soon as the service is reachable, or the entry expires with the
//!    session. If a member's runtime shuts down, its acquisitions restart on another member's
//!    runtime.
//! 9. **A backlog waits in the process.** If thousands of tasks tried the members at the same time,
//!    every round would exceed the member timeout. To prevent this, an acquisition that is allowed
//!    to wait keeps a [place](crate::engine::queue_places) across all its rounds. These places are
//!    separate from the members' own, and a task does not hold any members while waiting for one.

mod acquire;
mod maintenance;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::client::coordinator::Coordinator;
use crate::client::lock::impl_lock;
use crate::contract::backend::Capabilities;
use crate::contract::loss::LossReason;
use crate::error::{Error, ErrorKind};
use crate::observability::CallerSpan;
use crate::observability::status::SessionState;
use crate::recipes::composite::{CompositeGuard, CompositeHeld};
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::escape::quoted;

/// The default for [`QuorumLock::member_timeout`].
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// With fewer members, the lock could not tolerate any failures.
const MIN_MEMBERS: usize = 3;

/// A lock that is held on a majority of independent services and keeps working as long as fewer
/// than half of them are down.
///
/// A quorum lock is made up of *members*, each of which is a mutex on a separate service, reached
/// through its own [`Coordinator`]. You might use three or five Redis servers, for example, or any
/// mix of backends. You hold the quorum lock as long as you hold more than half of these mutexes.
/// This is the Redlock algorithm, with two differences: waiters queue instead of polling, and each
/// member is renewed, lost and reacquired independently.
///
/// ```
/// # use leasehold_core::composite::QuorumLock;
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(a: Coordinator, b: Coordinator, c: Coordinator) -> Result<(), Error> {
/// let lock = QuorumLock::new([("a", a), ("b", b), ("c", c)], "cache/users")?;
/// lock.with(async |held| {
///     println!("held by {:?}", held.members());
/// }).await?; // fails if fewer than two members remain held
/// # Ok(()) }
/// ```
///
/// # The members
///
/// **All processes must use the same members**, or two majorities might not have any member in
/// common. You give each member a label to identify its service. Labels must also be the
/// same everywhere, because they determine the order in which callers wait for the members.
///
/// No two members may use the same service. leasehold can catch this mistake only if the two
/// members use the same coordinator or [sessions derived from it](Coordinator::to_builder).
///
/// Use an odd number of members. Going from three to four, for example, costs an extra request
/// without letting you survive another failure. Each member is an ordinary
/// [mutex](Coordinator::mutex) with the same name as the quorum lock, and you can inspect it with
/// [`Admin`](crate::admin::Admin). Locking that mutex directly makes the member busy.
///
/// # Guarantees and limits
///
/// At most one guard holds the lock at any time, **provided that every member upholds its own
/// guarantees**. Two majorities may have just one member in common, so mutual exclusion can depend
/// on that member alone. Whether a guard still holds the lock is determined by its members' local
/// deadlines (see [`CompositeHeld::is_held`]). [`QuorumLock::capabilities`] returns the combined
/// guarantees.
///
/// Some services cannot guarantee that a lock lasts until the holder's local deadline. Redis, for
/// example, bases lock expiry on its wall clock, which can jump forward. If the holder has a bare
/// majority, a single faulty service is enough to let in a second holder. If the holder has every
/// member, a majority of the services would have to misbehave within one TTL for that to happen.
/// This is why the holder keeps trying to acquire any members that it is missing.
///
/// **A member that loses its data must stay down for one TTL.** Otherwise, a restarted Redis server
/// will grant its mutex again while the first holder is still relying on it. Redis's [description
/// of the algorithm][redlock] suggests two fixes: use `appendonly yes` with `appendfsync always`,
/// or wait for the longest TTL before restarting a crashed server. The latter needs
/// `accept_data_loss=true`. Promoting a Redis replica can also lose data.
///
/// **There is no fencing token.** The members have independent counters, so no number is guaranteed
/// to increase from one holder to the next. As Martin Kleppmann's [analysis] explains, without such
/// a number, nothing stops a paused holder from resuming its work after it has lost the lock. Use
/// this lock to avoid duplicate work that is wasteful but harmless. To protect data, use the
/// resource's own compare-and-swap, or combine a [fence](crate::fencing) with a [`Mutex`] on a
/// single service that has durable tokens (etcd, ZooKeeper).
///
/// **There are no guarded writes, and grants are not strictly FIFO.** No single service knows who
/// has the majority, so you can't pass the guard to
/// [`Register::write_held`](crate::Register::write_held), and a newcomer can
/// [overtake a waiter](#order).
///
/// # Losing members
///
/// If the holder loses a member, it queues behind that member's waiters and reacquires the member
/// as soon as possible. This lets you keep the lock through a rolling restart of all members, as
/// long as there is time to recover between restarts. A member is not reacquired if it was released
/// by force or its coordinator was shut down.
///
/// If you no longer hold a majority of the members, the lock is lost immediately and permanently.
/// The remaining members stay locked until the guard is released or dropped, so you still hold them
/// while your cleanup code runs.
///
/// # Order
///
/// The members are sorted by label, and the queue on the first reachable member determines which
/// waiter gets the lock next. However, a caller that finds a majority of members free can overtake
/// the next waiter. That waiter can be overtaken at most once if the lock has three members, or
/// twice if it has five. No order is guaranteed between processes that can't reach the same set of
/// members. A waiter also loses its position if it has to start over because too few members are
/// responding.
///
/// [redlock]: https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/
/// [analysis]: https://martin.kleppmann.com/2016/02/08/how-to-do-distributed-locking.html
#[doc(alias = "Redlock")]
#[derive(Clone)]
pub struct QuorumLock {
    /// Sorted by label, which is the order in which callers wait for them.
    members: Arc<[Member]>,
    name: Arc<str>,
    member_timeout: Duration,
}

struct Member {
    label: Arc<str>,
    mutex: Mutex,
}

impl Member {
    fn coordinator(&self) -> &Coordinator {
        self.mutex.key().coordinator()
    }

    /// Waits until the session has been out of the `Live` state for `timeout`.
    async fn wait_unresponsive(&self, timeout: Duration) {
        let mut status = self.coordinator().status();
        // The coordinator owns the sender, and `self` keeps the coordinator alive.
        while status.wait_for(|status| status.state != SessionState::Live).await.is_ok() {
            let live_again = status.wait_for(|status| status.state == SessionState::Live);
            let has_recovered = matches!(tokio::time::timeout(timeout, live_again).await, Ok(Ok(_)));
            if !has_recovered {
                return;
            }
        }
    }
}

impl QuorumLock {
    /// Creates a quorum lock called `name` from a set of labelled coordinators.
    ///
    /// This does not contact any of the services.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidArgument`] if there are fewer than three members, a label is used
    ///   twice, or two members are known to use the same service.
    /// - [`ErrorKind::InvalidName`] if the name is invalid.
    pub fn new<L: AsRef<str>>(
        members: impl IntoIterator<Item = (L, Coordinator)>,
        name: impl AsRef<str>,
    ) -> Result<Self, Error> {
        const OPERATION: &str = "quorum_lock";
        let name: Arc<str> = name.as_ref().into();
        let mut members: Vec<_> = members
            .into_iter()
            .map(|(label, coordinator)| Member {
                label: label.as_ref().into(),
                mutex: coordinator.mutex(&name),
            })
            .collect();

        let refused = |detail: String| {
            Err(Error::new(ErrorKind::InvalidArgument, OPERATION, detail).with_name(name.clone()))
        };
        if members.len() < MIN_MEMBERS {
            let count = members.len();
            return refused(format!("a quorum lock needs at least {MIN_MEMBERS} members, but got {count}"));
        }

        members.sort_by(|a, b| a.label.cmp(&b.label));
        if let Some([member, _]) = members.array_windows().find(|[a, b]| a.label == b.label) {
            return refused(format!("two members have the label {}", quoted(&member.label)));
        }

        let service = |member: &Member| Arc::as_ptr(&member.coordinator().engine().backend).cast::<()>();
        for (index, member) in members.iter().enumerate() {
            member.mutex.key().path(OPERATION).map_err(|error| error.with_member(&member.label))?;

            let earlier = &members[..index];
            if let Some(other) = earlier.iter().find(|other| service(other) == service(member)) {
                return refused(format!(
                    "members {} and {} use the same service",
                    quoted(&other.label),
                    quoted(&member.label)
                ));
            }
        }

        Ok(Self { members: members.into(), name, member_timeout: MEMBER_TIMEOUT })
    }

    /// Sets how long a member may take to reply before it is considered down.
    ///
    /// The default is 500 ms. Choose a value well below the TTL and well above the round-trip time.
    /// This timeout does not limit how long you wait for a busy lock.
    #[must_use]
    pub fn member_timeout(mut self, time: Duration) -> Self {
        self.member_timeout = time;
        self
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the members' labels in sorted order. Callers wait for the members in this order.
    pub fn labels(&self) -> impl ExactSizeIterator<Item = &str> {
        self.members.iter().map(|member| &*member.label)
    }

    /// Returns the number of members needed to hold the lock.
    pub fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns the combined guarantees of the members.
    ///
    /// `durable_tokens` is always `false`, because a quorum lock has no fencing token. The lock as
    /// a whole has a safe deadline if every pair of majorities shares at least one member whose
    /// deadline is safe. With an odd number of members, any member could be the only one that two
    /// majorities have in common, so every member needs a safe deadline.
    pub fn capabilities(&self) -> Capabilities {
        let members = || self.members.iter().map(|member| member.coordinator().capabilities());
        let min_ttl = members().map(|member| member.min_ttl).max().unwrap_or_default();
        let max_value_bytes = members().map(|member| member.max_value_bytes).min().unwrap_or_default();
        let unsafe_members = members().filter(|member| !member.safe_deadline).count();
        let overlap_of_majorities = 2 * self.majority() - self.members.len();

        let mut combined = Capabilities::full(min_ttl, max_value_bytes);
        combined.safe_deadline = unsafe_members < overlap_of_majorities;
        combined.durable_tokens = false;
        combined
    }

    /// Acquires the lock, runs `work` while holding a majority of the members, and then releases
    /// them.
    ///
    /// If the lock is lost before `work` finishes, `work` is dropped at its current await point and
    /// the remaining members are released.
    ///
    /// # Errors
    /// Returns the same errors as [`QuorumLock::lock`], plus [`Lost`](ErrorKind::Lost) if the lock
    /// was lost while `work` was running or before it could be released. If the release is not
    /// confirmed in time, it continues in the background and no error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases all members, as described for
    /// [`QuorumLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(CompositeHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting as long as necessary.
    ///
    /// # Errors
    /// If so many members fail permanently that a majority is impossible, this returns one of their
    /// errors, such as [`ErrorKind::Closed`] or [`ErrorKind::PermissionDenied`]. If too few members
    /// are reachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// If you drop the future, all entries are withdrawn in the background and nothing is left
    /// locked. This takes about one round trip for reachable members. On an unreachable member, the
    /// entry remains until the service responds again or the session ends.
    pub async fn lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if a majority of its members are free.
    ///
    /// This method stops waiting as soon as it has enough replies to know the outcome, or when the
    /// [member timeout](QuorumLock::member_timeout) expires. If the attempt fails, the method may
    /// wait for up to another member timeout while it releases any members it acquired. When
    /// several callers try at the same time, they may all fail.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if too many members are busy.
    /// - [`ErrorKind::Unavailable`] if too few members replied to form a majority.
    /// - Any error from [`QuorumLock::lock`].
    ///
    /// # Cancel safety
    /// Same as [`QuorumLock::lock`].
    pub async fn try_lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the services. If the lock is still busy
    /// when the timeout expires, any members already acquired are released in the background. If
    /// `timeout` is zero, this behaves like [`QuorumLock::try_lock`].
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if the lock stayed busy until the timeout.
    /// - [`ErrorKind::Unavailable`] if too few members replied within `timeout` to form a majority.
    /// - Any error from [`QuorumLock::lock`].
    ///
    /// # Cancel safety
    /// Same as [`QuorumLock::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<CompositeGuard, Error> {
        self.acquire("try_lock_for", timeout.into()).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<CompositeGuard, Error> {
        for member in &*self.members {
            let (reply, answer) = oneshot::channel();
            let lock = self.clone();
            let engine = member.coordinator().engine();
            let parent = CallerSpan::current(engine.origin());
            engine.driver.handle().spawn(async move {
                parent.apply(acquire::acquire_and_reply(lock, operation, timeout, reply)).await;
            });

            if let Ok(answer) = answer.await {
                return answer?.ok_or_else(|| Error::busy(operation).with_name(self.name.clone()));
            }
        }

        let gone = LossReason::DriverGone.to_string();
        Err(Error::new(ErrorKind::DriverGone, operation, gone).with_name(self.name.clone()))
    }
}

impl_lock!(QuorumLock, CompositeGuard);

impl fmt::Debug for QuorumLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumLock")
            .field("name", &self.name)
            .field("members", &self.labels().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
