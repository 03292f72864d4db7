//! Items divided among the members of a group.
//!
//! # Implementation
//!
//! 1. **Exclusion.** Each member publishes [claims](crate::engine::claims) in its group entry, and
//!    members may temporarily disagree. Ownership is decided by a per-item lock, and claims only
//!    determine which locks to wait for. A bad [plan] can waste time, but it can't give an item two
//!    owners.
//! 2. **Ownership.** The future returned by [`Partition::run`] owns the [member]'s task, which in
//!    turn owns the membership and [a task](item_tasks) for each item that is owned, awaited or
//!    being released. Items therefore keep moving regardless of how the application polls the
//!    future.
//! 3. **Moving an item.** A member publishes a claim with a higher stamp and queues for the item's
//!    lock. The previous owner's [claimant] sees the claim and revokes the item. Once the lock is
//!    released, the engine wakes the new owner.
//! 4. **Progress.** Once all views agree, each item has a single winning claim. The other members
//!    stop waiting, or release the lock when their work finishes. A lost member's locks and claims
//!    expire with the same session, and an unclaimed item becomes open to every member.
//! 5. **Cancellation.** Dropping the future aborts the member's task.

mod assignment;
mod capacity;
mod claimant;
mod health;
mod item_list;
mod item_tasks;
mod member;
mod open_items;
mod owned_item;
mod peers;
mod plan;
mod publisher;
mod report;
mod run_history;
mod task_set;
mod while_member;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

pub use self::assignment::{Assignment, AssignmentStream};
use self::claimant::RunState;
use self::health::Health;
use self::item_list::ItemList;
use self::item_tasks::ItemTasks;
use self::member::Member;
pub use self::owned_item::OwnedItem;
use self::task_set::TaskSet;
use crate::client::work_loop::{DEFAULT_GRACE, stop_on};
use crate::engine::hold_task::StopPolicy;
use crate::error::{BoxError, Error, ErrorKind};
use crate::recipes::group::Group;
use crate::recipes::into_value::IntoValue;

const DEFAULT_SETTLING_TIME: Duration = Duration::from_secs(30);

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
/// Every participating process calls [`Partition::run`]. Each item has its own lock and fencing
/// token, and a process holds the lock while it works on the item. Rebalancing is automatic, and
/// only about 1/*n* of the items move when one of *n* members joins or leaves.
///
/// Each member has its own list of items and claims only items on that list. It's fine for the
/// lists to differ, for example during a deploy. You need a separate group for each set of items.
/// Members that [join](Group::join) the group without running the partition aren't assigned any
/// items.
///
/// # Guarantees and limits
///
/// No two processes own an item at the same time, with the same caveats as for a
/// [`Mutex`](crate::Mutex): a paused process, for example, can resume after losing its lock. Pass
/// the [fencing token](crate::Held::fencing_token) to any resource that you access for the item.
///
/// - An unclaimed item is picked up within seconds, provided that some member has the item on its
///   list and that member's session has room for another lock.
/// - One member can briefly own every item, for example at a cold start or after an outage, so
///   don't assume an even share when you size a process.
/// - If all members are healthy and have the same item list, they rebalance until their shares
///   differ by at most one item. After that, no items move and the partition writes nothing to the
///   service.
/// - A new member takes items from other members only after its
///   [settling time](Partition::settling_time) has passed.
/// - An item counts as failing when your closure fails or panics on it three times in a row. If
///   most of a member's items are failing, that member *offers* its items to the other members. It
///   keeps working on the items until healthy members take over. After backing off for 1 to 32
///   minutes, the failing member takes a single item to see whether the closure works again.
/// - Being stopped or losing the lock doesn't count as a failure. An item's failure count is reset
///   when your closure returns `Ok` or runs for 70 s. However, if each attempt takes the same
///   amount of time to fail, the closure is probably hitting a timeout. In that case, the count is
///   reset after five minutes of running instead of 70 s.
/// - If your closure keeps failing on all members, every item still has an owner, and items
///   eventually stop moving between members. If there are more members than items, however, each
///   idle member periodically takes over an item to see whether the closure works again. The
///   interval between these attempts grows to 32 minutes, and is reset once there are as many
///   healthy members as items.
///
/// A task that hangs doesn't count as failed, so put a timeout on each operation that your closure
/// waits for. A member that is stuck or has lost its permissions keeps its items until its session
/// ends.
///
/// A ZooKeeper session has room for about 2,000 items. A member that reaches this limit keeps the
/// items that fit, raises [`Alert::PartitionFull`](crate::observability::Alert::PartitionFull) and
/// leaves the rest to other members. Its coordinator's status is unhealthy for as long as nobody
/// has room for the remaining items.
#[derive(Clone)]
pub struct Partition {
    group: Group,
    items: watch::Sender<Arc<ItemList>>,
    value: Bytes,
    grace: Duration,
    settling_time: Duration,
}

impl Group {
    /// Creates a [`Partition`] that divides `items` among the members that [run](Partition::run)
    /// it.
    ///
    /// This doesn't contact the service.
    ///
    /// # Errors
    /// Returns [`InvalidName`](crate::ErrorKind::InvalidName) if combining the group's name with an
    /// item produces an invalid name.
    pub fn partition<I>(&self, items: I) -> Result<Partition, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let items = ItemList::new(self.key(), items)?;
        Ok(Partition {
            group: self.clone(),
            items: watch::Sender::new(Arc::new(items)),
            value: Bytes::new(),
            grace: DEFAULT_GRACE,
            settling_time: DEFAULT_SETTLING_TIME,
        })
    }
}

impl Partition {
    /// Sets the value that this member publishes to the group while it runs the partition.
    ///
    /// Publish your address here so that others can find an item's member in the [`Assignment`].
    #[must_use]
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.value = value.into_value();
        self
    }

    /// Sets how long an item's task may take to return after it is asked to stop.
    ///
    /// See [`Election::grace`](crate::Election::grace) for details.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets how long a member waits after joining or rejoining before it takes items from other
    /// members.
    ///
    /// The default is 30 s. During this period, the member only takes unclaimed items, so a process
    /// that crashes before the period is over doesn't interrupt items that are running elsewhere. A
    /// rolling deploy moves each item just once, provided that each old process stops before its
    /// replacement's settling time is up.
    ///
    /// A member has *settled* once its settling time has passed. If no member has settled yet, the
    /// items are divided immediately. If a member leaves before it has settled, the settled members
    /// get first pick of unclaimed items for another settling period.
    #[must_use]
    pub fn settling_time(mut self, time: Duration) -> Self {
        self.settling_time = time;
        self
    }

    /// Replaces the item list for this handle and its clones, including any that are running.
    ///
    /// When you remove an item, this member releases it, but **if another member still lists the
    /// item, that member takes it over**. To retire an item, remove it in every process.
    ///
    /// # Errors
    /// Returns [`InvalidName`](crate::ErrorKind::InvalidName), leaving the list unchanged, if
    /// combining the group's name with an item produces an invalid name.
    pub fn set_items<I>(&self, items: I) -> Result<(), Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let items = ItemList::new(self.group.key(), items)?;
        self.items.send_replace(Arc::new(items));
        Ok(())
    }

    /// Joins the group and runs `work` for each item this member owns, until `shutdown` resolves or
    /// the coordinator shuts down.
    ///
    /// Each item gets its own task on your Tokio runtime. Whenever the task starts or restarts, it
    /// calls a fresh clone of `work`. Use an `async move` closure and keep shared state in an
    /// `Arc`. Changes to variables captured by value are lost on each restart. See [`Partition`]
    /// for an example.
    ///
    /// Each item's task restarts and stops independently of the others, following the same rules as
    /// a [leader's task](crate::Election::lead). The task is also asked to stop when its item is
    /// reassigned or removed. The item's next owner starts once `work` returns. If `work` doesn't
    /// return within the [grace period](Partition::grace), the next owner starts one TTL after that
    /// period expires.
    ///
    /// On shutdown, this method leaves the group and returns `Ok` once every item's task has
    /// stopped.
    ///
    /// # Errors
    /// Same as [`Election::lead`](crate::Election::lead), plus [`ErrorKind::InvalidConfig`] if
    /// called outside a Tokio runtime. If the session has no room for another item's lock, this
    /// method leaves the item to other members instead of returning
    /// [`TooLarge`](ErrorKind::TooLarge). By the time an error is returned, every item's task has
    /// stopped.
    ///
    /// # Cancel safety
    /// Dropping the future aborts every item's task, and the member is removed from the group in
    /// the background. Each item's lock is released once its task has exited.
    pub async fn run<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let group = self.group.key();
        let draining = &group.coordinator().engine().draining;
        let stop = draining.child_token();
        let policy = StopPolicy::new(stop.clone(), self.grace);

        let run = RunState {
            list: self.items.subscribe(),
            settling_time: self.settling_time,
            tasks: ItemTasks::new(group, policy, Box::new(work))?,
            health: Health::new(),
        };
        let mut member = TaskSet::new(group)?;
        member.spawn(Member::new(group.clone(), self.value.clone(), run).run(stop.clone()));

        // If the caller's task is busy with other work, it can exhaust Tokio's cooperative budget
        // before every poll of this future.
        let ended = pin!(unconstrained(member.join_next()));
        let ended = stop_on(shutdown, &stop, ended).await;
        match ended.expect("the member's task was spawned")? {
            Err(error) if error.kind() == ErrorKind::Closed && draining.is_cancelled() => Ok(()),
            outcome => outcome,
        }
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition")
            .field("group", &self.group)
            .field("items", &self.items.borrow().keys().len())
            .finish_non_exhaustive()
    }
}
