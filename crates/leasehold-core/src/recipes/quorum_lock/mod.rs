//! A lock over a majority of independent coordinators.
//!
//! # Implementation
//!
//! A member is a mutex on its own coordinator. Holding the lock means holding more than half of the
//! members at the same instant. [`acquire`] acquires the lock, [`maintenance`] keeps it, and
//! [`state`](crate::recipes::composite::state) defines when the hold ends.
//!
//! 1. **Exclusion.** Two majorities share a member, and a member has a single holder. So two holds
//!    never overlap while each member meets its guarantees. How and when the members were acquired
//!    does not matter.
//! 2. **Fast path.** An acquisition first tries all members concurrently, without waiting in any
//!    queue. A majority of grants acquires the lock. The maintenance task takes over pending
//!    requests.
//! 3. **Slow path.** Otherwise the acquisition releases everything. It then waits for each
//!    reachable member in label order, until it has a majority. There is no repeated race, so
//!    contention needs no random delay.
//! 4. **No deadlock.** A waiter holds only members before the awaited member, or already holds the
//!    lock and needs no more. So a chain of waiters leads to later members or to a holder, even if
//!    the waiters skipped different members.
//! 5. **Bounded overtaking.** All waiters queue at the first reachable member, in FIFO order. Only
//!    a fast path can overtake, and only while the first member's holder has a minority. Each time,
//!    this holder waits at some member, is granted next, and so holds one more. With n members and
//!    a majority of m, it is overtaken at most n − m times. Processes that reach different members
//!    form several such queues, and each progresses independently.
//! 6. **Unresponsive members.** A round skips members without a reply within the member timeout.
//!    During a wait, a member is skipped once its session has been suspect for the same time. If
//!    too few remain, everything is released, since waiting while holding later members would
//!    violate the order. The next round starts after a growing delay.
//! 7. **Ownership.** An acquisition is a task on a member's driver, so the caller needs no runtime.
//!    The task owns the guards and pending requests, and the caller's future owns a channel
//!    receiver. On success, the task passes everything to the maintenance task and sends the guard,
//!    with no await in between.
//! 8. **Cancellation.** If the receiver is dropped, the task drops its guards and requests. Each
//!    withdraws its entry as soon as the service is reachable, or the entry expires with the
//!    session. If a member's runtime shuts down, its acquisitions restart on another member's
//!    runtime.
//! 9. **A backlog waits in the process.** The tries of thousands of tasks would outlast the member
//!    timeout in each round. So an acquisition that may wait keeps a
//!    [place](crate::engine::queue_places) over all its rounds. These places are separate from
//!    those of the members, and a task that waits for one holds no member.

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

/// The default for [`QuorumLock::member_timeout`].
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// Fewer members tolerate no failure.
const MIN_MEMBERS: usize = 3;

/// A lock held on a majority of independent services. Works while fewer than half of them are down.
///
/// Each member is a [`Coordinator`] for a separate service, for example three or five Redis
/// servers, or any mix of backends. The lock is held while more than half of the members are held.
/// This is the Redlock algorithm, but with queues instead of polling. Members are renewed, lost and
/// acquired again individually.
///
/// ```
/// # use leasehold_core::composite::QuorumLock;
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(a: Coordinator, b: Coordinator, c: Coordinator) -> Result<(), Error> {
/// let lock = QuorumLock::new([("a", a), ("b", b), ("c", c)], "cache/users")?;
/// lock.with(async |held| {
///     println!("held by {:?}", held.members());
/// }).await?; // an error if fewer than two members were left
/// # Ok(()) }
/// ```
///
/// # The members
///
/// **All processes must use the same members.** With different sets, two majorities may share no
/// member. A label is the application's name for a member's service. Labels determine the waiting
/// order, so they must also be the same everywhere.
///
/// Two members must not use the same service. This mistake is rejected only if both use the same
/// coordinator or its [sessions](Coordinator::to_builder).
///
/// Use an odd number: a fourth member adds a request but tolerates no additional failure. On each
/// member, the lock is the [mutex](Coordinator::mutex) of the same name, visible to an
/// [`Admin`](crate::admin::Admin). Locking this mutex directly makes the member busy.
///
/// # Guarantees and limits
///
/// At any time, at most one guard is held according to the local deadlines
/// ([`CompositeHeld::is_held`]), **provided every member meets its own guarantees**. Exclusion
/// depends on the member shared by two majorities. [`QuorumLock::capabilities`] returns the
/// combined guarantees.
///
/// Some services have no safe deadline, such as Redis with its wall clock. If the holder has a bare
/// majority, a single faulty service can admit a second holder. If all members are held, a majority
/// must be faulty within a TTL. The holder therefore keeps acquiring missing members.
///
/// **A member that loses its data must stay down for a TTL.** Otherwise a restarted Redis server
/// grants its mutex again while the first holder still counts on it. Redis's [description of the
/// algorithm][redlock] gives two remedies: use `appendonly yes` with `appendfsync always`, or
/// restart a crashed server only after the longest TTL. Promoting a Redis replica can also lose
/// data.
///
/// **There is no fencing token.** The members count independently, so no number is certain to rise
/// from holder to holder. Nothing stops a holder paused after checking its lock; see Martin
/// Kleppmann's [analysis]. Use this lock to avoid duplicate work that is wasteful but harmless. To
/// protect data, use the resource's own compare-and-set, or a [fence](crate::fencing) with a
/// [`Mutex`] on a single service with durable tokens (etcd, ZooKeeper).
///
/// **There are no guarded writes, and grants are not strictly FIFO.** No single service knows who
/// has the majority, so you can't pass the guard to
/// [`Register::write_held`](crate::Register::write_held), and a newcomer can
/// [overtake a waiter](#order).
///
/// # Losing members
///
/// The holder acquires a lost member again as soon as possible, behind the member's waiters. So a
/// hold survives a rolling restart of all members, given time to recover between restarts. A member
/// is not acquired again after a forced release or its coordinator's shutdown.
///
/// Below a majority, the lock is lost immediately and permanently. The remaining members stay
/// locked until the guard is released or dropped, to protect the holder's cleanup.
///
/// # Order
///
/// Waiters are granted in order of arrival at the first reachable member. A caller that finds a
/// majority free can overtake the next waiter: once with three members, twice with five. There is
/// no order among processes that reach different members. A waiter also loses its position when it
/// restarts because too few members remain.
///
/// [redlock]: https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/
/// [analysis]: https://martin.kleppmann.com/2016/02/08/how-to-do-distributed-locking.html
#[derive(Clone)]
pub struct QuorumLock {
    /// Sorted by label, which is the waiting order.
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

    /// Waits until the session has not been live for `timeout`.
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
    /// Creates the lock `name` over the labelled members. Performs no I/O.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidArgument`] for fewer than three members, a duplicate label, or two
    ///   members known to use the same service.
    /// - [`ErrorKind::InvalidName`].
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
        if let Some(pair) = members.windows(2).find(|pair| pair[0].label == pair[1].label) {
            return refused(format!("two members have the label {:?}", pair[0].label));
        }

        let service = |member: &Member| Arc::as_ptr(&member.coordinator().engine().backend).cast::<()>();
        for (index, member) in members.iter().enumerate() {
            member.mutex.key().path(OPERATION).map_err(|error| error.with_member(&member.label))?;

            let earlier = &members[..index];
            if let Some(other) = earlier.iter().find(|other| service(other) == service(member)) {
                return refused(format!(
                    "members {:?} and {:?} use the same service",
                    other.label, member.label
                ));
            }
        }

        Ok(Self { members: members.into(), name, member_timeout: MEMBER_TIMEOUT })
    }

    /// Sets how long a member may take to reply before counting as down. The default is 500 ms.
    ///
    /// Choose a time well below the TTL and well above a round trip. This timeout does not limit
    /// the wait for a busy lock.
    #[must_use]
    pub fn member_timeout(mut self, time: Duration) -> Self {
        self.member_timeout = time;
        self
    }

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the members' labels in waiting order.
    pub fn labels(&self) -> impl ExactSizeIterator<Item = &str> {
        self.members.iter().map(|member| &*member.label)
    }

    /// Returns the number of members needed to hold the lock.
    pub fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns the combined guarantees of the members.
    ///
    /// `durable_tokens` is always `false`, because a quorum lock has no fencing token. The deadline
    /// is safe if any two majorities share a member with a safe deadline. With an odd number of
    /// members, all members need a safe deadline.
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

    /// Acquires the lock, runs `work` while a majority is held, and releases.
    ///
    /// If the lock is lost first, `work` is dropped at its current await point and the remaining
    /// members are released.
    ///
    /// # Errors
    /// Same as [`QuorumLock::lock`], and [`Lost`](ErrorKind::Lost) if the lock was lost during
    /// `work` or before the release. A release that is not confirmed in time is not an error, and
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases all members, as in [`QuorumLock::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(CompositeHeld) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting without a timeout.
    ///
    /// # Errors
    /// A member's permanent error ([`ErrorKind::Closed`], [`ErrorKind::PermissionDenied`], …) if
    /// such errors make a majority impossible. While too few members are reachable, the call keeps
    /// waiting.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws all entries in the background, and nothing stays held. This
    /// takes about a round trip on reachable members. On unreachable members, the entry stays until
    /// they reply again or the session ends.
    pub async fn lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if a majority is free.
    ///
    /// Waits only for the necessary replies, at most for the member timeout. Releasing after a
    /// failed try can take as long again. Concurrent tries may all fail.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if too many members are busy.
    /// - [`ErrorKind::Unavailable`] if no majority replied.
    /// - The errors of [`QuorumLock::lock`].
    ///
    /// # Cancel safety
    /// Same as [`QuorumLock::lock`].
    pub async fn try_lock(&self) -> Result<CompositeGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, waiting at most `timeout`, including the time for requests.
    ///
    /// If the lock stayed busy, releases the acquired members in the
    /// background. A zero timeout acts like [`QuorumLock::try_lock`].
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if the lock stayed busy.
    /// - [`ErrorKind::Unavailable`] if no majority replied within `timeout`.
    /// - The errors of [`QuorumLock::lock`].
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
