//! Items divided among the members of a group.
//!
//! # Implementation
//!
//! 1. **Exclusion.** Each process computes the *intended* owners by [rendezvous
//!    hashing](assignment), and processes may disagree for a while. A lock per item decides the
//!    *actual* owner. So a process's view of the group only selects the locks to wait for, and
//!    cannot cause two owners.
//! 2. **Ownership.** The future of [`Partition::run`] owns the member's task. This task owns a
//!    [`PersistentMembership`], and [a task](item_tasks) for each item that is owned, awaited or
//!    being released. So items move however the application polls the future.
//! 3. **Wake-ups.** The run assigns the items only when the members, the items or its own
//!    membership change. It revokes the items that it has lost, and starts the new items. The
//!    engine wakes the next owner of a released lock.
//! 4. **Progress.** Once all views agree, each item is assigned to a single member. The rest have
//!    revoked the item: they stop waiting, or release after their work ends. A lost member's locks
//!    and membership end with the same session.
//! 5. **Cancellation.** Dropping the future aborts the member's task, which aborts the items' tasks
//!    and drops the membership. The engine withdraws their entries.
//! 6. **Normal end.** The run revokes all items, and leaves the group at once, so the remaining
//!    members queue for its items. It returns when all tasks have ended.
//! 7. **A full session.** An item that does not fit waits in the [`overflow`], and the run goes on.

mod assignment;
mod item_tasks;
mod overflow;
mod owned_item;
mod task_set;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use self::assignment::assigned;
use self::item_tasks::{ItemTasks, lock_of};
pub use self::owned_item::OwnedItem;
use self::task_set::TaskSet;
use crate::client::work_loop::{DEFAULT_GRACE, stop_on};
use crate::engine::hold_task::StopPolicy;
use crate::error::{BoxError, Error, ErrorKind};
use crate::recipes::group::{Group, MemberId, MemberStream, MembershipState, PersistentMembership};
use crate::recipes::into_value::IntoValue;

/// A set of items, such as shards, queues or tenants, divided among the members of a [`Group`].
///
/// ```
/// # use std::sync::Arc;
/// # use leasehold_core::{Coordinator, Error, FencingToken};
/// # struct Index;
/// # impl Index {
/// #     async fn update(&self, _: &str, _: FencingToken) -> std::io::Result<()> { Ok(()) }
/// # }
/// # async fn example(
/// #     coordinator: Coordinator,
/// #     index: Arc<Index>,
/// #     shutdown: impl Future,
/// # ) -> Result<(), Error> {
/// let partition = coordinator.group("indexers").partition(["shard-0", "shard-1", "shard-2"])?;
/// partition.run(shutdown, async move |shard| loop {
///     shard.check_stop()?;
///     index.update(shard.item(), shard.fencing_token()).await?;
/// }).await?;
/// # Ok(()) }
/// ```
///
/// Each participating process calls [`Partition::run`]. Each item has its own lock and fencing
/// token, held by a single process during the work. When one of *n* members joins or leaves, only
/// about 1/*n* of the items move.
///
/// All processes must use the same items. An item has no owner while its assigned member does not
/// know the item. Each set of items needs its own group. Members that [join](Group::join) without
/// running the partition get no items.
///
/// # Guarantees and limits
///
/// No two processes own an item at once, within the limits of a [`Mutex`](crate::Mutex). Send the
/// [fencing token](crate::Held::fencing_token) to the item's resource.
///
/// Every item gets an owner once the group is stable and the former owners' work has ended. Shares
/// are only statistically even. With many items, each member gets about 1/*n*. With few items, a
/// member may get twice as many as another. If only one member loses its rights, it keeps its share
/// until its session ends, and cannot acquire further items. An item with failing work stays with
/// its member, even if the work would succeed on another host.
///
/// A ZooKeeper session has room for about 2,000 items. A member keeps the items that fit, raises
/// [`Alert::PartitionFull`](crate::observability::Alert::PartitionFull), and retries the rest.
/// These items have no owner until further members join, and the status is unhealthy meanwhile.
#[derive(Clone)]
pub struct Partition {
    group: Group,
    items: watch::Sender<Items>,
    value: Bytes,
    grace: Duration,
}

type Items = Arc<BTreeSet<Arc<str>>>;

impl Group {
    /// Returns a [`Partition`] of `items` among the members that [run](Partition::run) it. Performs
    /// no I/O.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName) if an item combined with the group's name is
    /// not a valid name.
    pub fn partition<I>(&self, items: I) -> Result<Partition, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        Partition::new(self.clone(), items)
    }
}

impl Partition {
    pub(crate) fn new<I>(group: Group, items: I) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let items = validate_items(&group, items)?;
        Ok(Self { group, items: watch::Sender::new(items), value: Bytes::new(), grace: DEFAULT_GRACE })
    }

    /// Sets the member value published by runs of this handle.
    #[must_use]
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.value = value.into_value();
        self
    }

    /// Sets the time that the work of an item gets to return after a stop request. See
    /// [`Election::grace`](crate::Election::grace).
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Replaces the items of this handle, its clones and their runs. Removed items are released.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName) if an item combined with the group's name is
    /// not a valid name. The items are then unchanged.
    pub fn set_items<I>(&self, items: I) -> Result<(), Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        self.items.send_replace(validate_items(&self.group, items)?);
        Ok(())
    }

    /// Joins the group and runs `work` for each owned item, until `shutdown` resolves or the
    /// coordinator shuts down. [`Partition`] has an example.
    ///
    /// Each item has its own task on the caller's Tokio runtime, and each start calls a clone of
    /// `work`. So write the closure with `async move`, and capture shared state in an `Arc`.
    ///
    /// An item restarts and stops like the [work of a leader](crate::Election::lead), without
    /// affecting the remaining items. A move or a removal of the item is a further stop request.
    /// The next owner starts when the work has returned, or a TTL after the
    /// [grace period](Partition::grace).
    ///
    /// At a shutdown, the call leaves the group, and returns `Ok` when all work has ended.
    ///
    /// # Errors
    /// Same as [`Election::lead`](crate::Election::lead), and [`ErrorKind::InvalidConfig`] outside
    /// a Tokio runtime. An item that is [`TooLarge`](ErrorKind::TooLarge) for the session is
    /// retried instead. All work has ended when an error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future aborts the tasks of all items, and leaves the group in the background.
    /// The lock of an item is released when its task has ended.
    pub async fn run<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let resource = self.group.resource();
        let draining = &resource.coordinator().engine().draining;
        let stop = draining.child_token();
        let policy = StopPolicy::new(stop.clone(), self.grace);

        let mut member = TaskSet::new(resource)?;
        let items = ItemTasks::new(resource, policy, Box::new(work))?;
        member.spawn(self.clone().run_as_member(stop.clone(), items));

        // Busy work in the caller's task can use up Tokio's budget before each poll of this future.
        let ended = pin!(unconstrained(member.join_next()));
        let ended = stop_on(shutdown, &stop, ended).await;
        match ended.expect("the member's task was spawned")? {
            Err(error) if error.kind() == ErrorKind::Closed && draining.is_cancelled() => Ok(()),
            outcome => outcome,
        }
    }

    async fn run_as_member<F, W>(self, stop: CancellationToken, mut tasks: ItemTasks<F>) -> Result<(), Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let members = self.group.watch()?;
        let membership = tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            joined = self.group.join_for_partition("run", self.value.clone()) => joined?,
        };

        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            error = self.keep_assigning(members, &membership, &mut tasks) => Err(error),
        };

        // Ignore errors from leaving the group: only releasing the items matters. The entry also
        // ends with its session, so a blocked driver does not keep this task waiting.
        let leaving = async {
            tokio::select! {
                biased;
                _ = membership.release() => {}
                () = self.group.resource().coordinator().engine().wait_session_lost() => {}
            }
        };
        let (stopped, ()) = tokio::join!(tasks.stop(), leaving);
        outcome.and(stopped)
    }

    /// Keeps the tasks equal to this member's share of the items, until an error.
    async fn keep_assigning<F, W>(
        &self,
        mut members: MemberStream,
        membership: &PersistentMembership,
        tasks: &mut ItemTasks<F>,
    ) -> Error
    where
        F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let closed = || self.group.resource().closed_error("run");
        let mut items = self.items.subscribe();
        let mut own_state = membership.state();
        let mut eligible = Vec::<MemberId>::new();
        loop {
            let own = match &*own_state.borrow_and_update() {
                MembershipState::Ended(error) => return error.clone(),
                state => state.id(),
            };
            let all_items = items.borrow_and_update().clone();
            tasks.reconcile(own.map(|own| assigned(&all_items, &eligible, own)).unwrap_or_default());

            // Wait for a change that affects the assignment.
            loop {
                tokio::select! {
                    biased;
                    Some(ended) = tasks.join_next() => {
                        if let Err(error) = ended {
                            return error;
                        }
                    }
                    seen = members.next() => {
                        let Some(seen) = seen else { return closed() };
                        let takers = seen.iter().filter(|member| member.takes_items);
                        let now_eligible: Vec<_> = takers.map(|member| member.id()).collect();
                        if now_eligible != eligible {
                            eligible = now_eligible;
                            break;
                        }
                    }
                    changed = own_state.changed() => match changed {
                        Ok(()) => break,
                        Err(_) => return closed(),
                    },
                    // `self` has the sender, so this does not fail.
                    Ok(()) = items.changed() => break,
                }
            }
        }
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition")
            .field("group", &self.group)
            .field("items", &self.items.borrow().len())
            .finish_non_exhaustive()
    }
}

/// Collects the items. Each must form a valid name with the group's name.
fn validate_items<I>(group: &Group, items: I) -> Result<Items, Error>
where
    I: IntoIterator,
    I::Item: AsRef<str>,
{
    let items = items.into_iter().map(|item| {
        lock_of(group.resource(), item.as_ref()).path("partition")?;
        Ok(Arc::from(item.as_ref()))
    });
    Ok(Arc::new(items.collect::<Result<_, Error>>()?))
}
