//! Items divided among the members of a group.
//!
//! # Implementation
//!
//! 1. **Exclusion.** Each member publishes [claims](crate::engine::claims) in its group entry, and
//!    members may disagree for a while. A lock per item decides the owner. So claims only select
//!    the locks to wait for: a wrong [plan] costs time, and cannot cause two owners.
//! 2. **Ownership.** The future of [`Partition::run`] owns the [member]'s task. This task owns the
//!    membership, and [a task](item_tasks) for each item that is owned, awaited or being released.
//!    So items move however the application polls the future.
//! 3. **A move.** A member publishes a claim with a higher stamp, and queues for the item's lock.
//!    The former owner's [claimant] sees the claim, and revokes the item. After the release, the
//!    engine wakes the next owner.
//! 4. **Progress.** Once all views agree, a single claim wins each item. The remaining members stop
//!    waiting, or release after their work ends. A lost member's locks and claims end with the same
//!    session, and an unclaimed item opens to every member.
//! 5. **Cancellation.** Dropping the future aborts the member's task.
//! 6. **Version 0.2** counts only members in the exclusive mode, and publishes no claims. So each
//!    version divides all items among its own members, and the locks keep both apart.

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
mod room;
mod runs;
mod task_set;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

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
/// Each participating process calls [`Partition::run`]. Each item has its own lock and fencing
/// token, held by a single process during the work. When one of *n* members joins or leaves, only
/// about 1/*n* of the items move.
///
/// Each member claims items from its own list, so the lists may differ, as during a deploy. Each
/// set of items needs its own group. Members that [join](Group::join) without running the partition
/// get no items.
///
/// # Guarantees and limits
///
/// No two processes own an item at once, within the limits of a [`Mutex`](crate::Mutex). Send the
/// [fencing token](crate::Held::fencing_token) to the item's resource.
///
/// - An unclaimed item is claimed within seconds by a member that lists the item and has room.
/// - One member can briefly own every item, for example at a cold start or after an outage, so
///   don't size a process for an even share only.
/// - With equal lists and healthy members, the shares come to differ by at most one. Then nothing
///   moves, and nothing is written.
/// - A new member takes items from other members only after its
///   [settling time](Partition::settling_time).
/// - A member *offers* its items if most of them fail or panic three times in a row. It works on
///   until healthy members take the items. After 1 to 32 minutes, it tries again with a single
///   item. A stop or a loss does not count. `Ok` resets an item's count. So does a run of 70 s,
///   unless the runs keep failing after the same time of less than five minutes, as by a timeout.
/// - If the work keeps failing on all members, each item stays claimed. Items eventually stop
///   moving, unless there are more members than items: idle members keep trying an item, at
///   intervals that grow to 32 minutes.
///
/// Hung work is no failure, so give each step a timeout. A member that is stuck or has lost its
/// rights keeps its items until its session ends.
///
/// A ZooKeeper session has room for about 2,000 items. A member keeps the items that fit, raises
/// [`Alert::PartitionFull`](crate::observability::Alert::PartitionFull), and leaves the rest to
/// other members. While no member has room for these items, its status is unhealthy.
#[derive(Clone)]
pub struct Partition {
    group: Group,
    items: watch::Sender<Arc<ItemList>>,
    value: Bytes,
    grace: Duration,
    settling_time: Duration,
}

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

    /// Sets the time after each join in which the member takes only unclaimed items. The default is
    /// 30 s.
    ///
    /// So a process that crashes within this time stops no running item. A deploy moves each item
    /// once if each old process stops within this time after its replacement has started.
    ///
    /// If no member has settled yet, the members divide the
    /// items at once. After a member has left within its settling time, unclaimed items go to the
    /// settled members first, for the same time.
    #[must_use]
    pub fn settling_time(mut self, time: Duration) -> Self {
        self.settling_time = time;
        self
    }

    /// Replaces the items of this handle, its clones and their runs.
    ///
    /// This member releases a removed item. **The item then runs on any member that still lists
    /// it**, so remove the item in every process.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName) if an item combined with the group's name is
    /// not a valid name. The items are then unchanged.
    pub fn set_items<I>(&self, items: I) -> Result<(), Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let items = ItemList::new(self.group.key(), items)?;
        self.items.send_replace(Arc::new(items));
        Ok(())
    }

    /// Joins the group and runs `work` for each owned item, until `shutdown` resolves or the
    /// coordinator shuts down. [`Partition`] has an example.
    ///
    /// Each item has its own task on the caller's Tokio runtime, and each start calls a clone of
    /// `work`. So write the closure with `async move`, and capture shared state in an `Arc`.
    /// Changes to variables captured by value are lost when the item restarts.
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
    /// left to other members instead. All work has ended when an error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future aborts the tasks of all items, and leaves the group in the background.
    /// The lock of an item is released when its task has ended.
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

        // Busy work in the caller's task can use up Tokio's budget before each poll of this future.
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
