//! Items divided among the members of a group.
//!
//! # Implementation
//!
//! ```text
//! run_item:  wait for the lock → owned: work → (work ended, item revoked) → release → end
//!                │      ↑            └ lost or stopped: retry ──────┐
//!                │      └───────────────────────────────────────────┘
//!                └ revoked: end
//! ```
//!
//! 1. **Exclusion.** Each process computes the *intended* owners by [rendezvous
//!    hashing](assignment), and processes may disagree for a while. A lock per item decides the
//!    *actual* owner. So a process's view of the group only selects the locks to wait for, and
//!    cannot cause two owners.
//! 2. **Ownership.** The future of [`Partition::run`] owns a
//!    [`PersistentMembership`](crate::group::PersistentMembership), and a `run_item` future for
//!    each item that is owned, awaited or being released. `active` has a token per item, cancelled
//!    to revoke the item.
//! 3. **Wake-ups.** `reconcile` runs only when the members, the items or the run's membership
//!    change. It revokes unassigned items and starts assigned, inactive items. An item reassigned
//!    during its release restarts when its `run_item` ends. The engine wakes the next owner of a
//!    released lock.
//! 4. **Progress.** Once all views agree, each item is assigned to a single member. The rest have
//!    revoked the item: they stop waiting, or release after their work ends. A lost member's locks
//!    and membership end with the same session.
//! 5. **Cancellation.** Dropping the future drops the work, then the guards and the membership. The
//!    engine withdraws their entries.
//! 6. **Normal end.** The run first leaves the group, so the remaining members queue for its items.
//!    It returns when all work has ended.
//! 7. **A full session.** An item that does not fit waits in the [`Overflow`], and the run goes on.

mod assignment;
mod overflow;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::assignment::assigned;
use self::overflow::Overflow;
use crate::client::coordinator::Resource;
use crate::contract::key_path::{KeyKind, join_names};
use crate::engine::held::Held;
use crate::engine::held::work::{Ending, Scope};
use crate::engine::queue_entry::transient_backoff;
use crate::error::Error;
use crate::recipes::group::{Group, MemberId, MembershipState};
use crate::recipes::into_value::IntoValue;

/// A set of items, such as shards, queues or tenants, divided among the members of a [`Group`].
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
/// [fencing token](Held::fencing_token) to the item's resource.
///
/// Every item gets an owner once the group is stable and the former owners' work has ended. Shares
/// are only statistically even. With many items, each member gets about 1/*n*. With few items, a
/// member may get twice as many as another. If only one member loses its rights, it keeps its share
/// until its session ends, and cannot acquire further items.
///
/// A ZooKeeper session has room for about 2,000 items. A member keeps the items that fit, raises
/// [`Alert::PartitionFull`](crate::observability::Alert::PartitionFull), and retries the rest.
/// These items have no owner until further members join, and the status is unhealthy meanwhile.
#[derive(Clone)]
pub struct Partition {
    group: Group,
    items: watch::Sender<Items>,
    value: Bytes,
}

type Items = Arc<BTreeSet<Arc<str>>>;

/// An item owned by this process, passed to the work. Dereferences to its [`Held`].
#[derive(Clone)]
pub struct OwnedItem {
    item: Arc<str>,
    held: Held,
}

impl OwnedItem {
    /// Returns the item as given.
    pub fn item(&self) -> &str {
        &self.item
    }

    /// Returns the hold of the item's lock, with its fencing token and state.
    pub fn held(&self) -> &Held {
        &self.held
    }
}

impl Deref for OwnedItem {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

impl fmt::Debug for OwnedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedItem")
            .field("item", &self.item)
            .field("held", &self.held)
            .finish_non_exhaustive()
    }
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
        Ok(Self { group, items: watch::Sender::new(items), value: Bytes::new() })
    }

    /// Sets the member value published by runs of this handle.
    #[must_use]
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.value = value.into_value();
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

    /// Joins the group and runs `work` for each owned item, until `shutdown` resolves.
    ///
    /// An item's [token](Held::cancellation_token) is cancelled when the item is reassigned or
    /// removed, and at a shutdown. `work` should then return soon, because the next owner waits.
    ///
    /// * If the item is **lost**, `work` is dropped at its current await point, and restarted when
    ///   the item is owned again.
    /// * If `work` **stops on request** as in [`Election::lead`](crate::Election::lead), the item
    ///   is released and acquired again, and `work` is restarted.
    /// * If `work` **finishes**, it is not restarted while this process keeps the item.
    ///
    /// Items run concurrently, so each start calls a clone of `work`. Keep shared, changing state
    /// in an atomic or a mutex, which the closure borrows or captures in an `Arc`.
    ///
    /// This future polls the work of all items, so spawn long computations. After `shutdown`
    /// resolves, the call leaves the group and returns when all work has ended.
    ///
    /// ```
    /// # use leasehold_core::group::OwnedItem;
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(
    /// #     coordinator: Coordinator,
    /// #     shutdown: impl Future<Output = ()>,
    /// # ) -> Result<(), Error> {
    /// let partition = coordinator.group("indexers").partition(["shard-0", "shard-1", "shard-2"])?;
    /// partition.run(shutdown, async |item: OwnedItem| {
    ///     let stop = item.cancellation_token();
    ///     while !stop.is_cancelled() {
    ///         // One step of the work, under item.held().fencing_token().
    /// #       stop.cancelled().await;
    ///     }
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Group::join_persistent`], for the membership and for each item's lock. An item
    /// that is [`TooLarge`](crate::ErrorKind::TooLarge) for the session is retried instead.
    /// [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down before `shutdown`
    /// resolves. All work has ended when an error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops all work, and withdraws the entries of the items and the
    /// membership as in [`Mutex::lock`](crate::Mutex::lock).
    pub async fn run<F, W>(&self, shutdown: impl Future<Output = ()>, work: F) -> Result<(), Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone,
        W: Future<Output = ()>,
    {
        let mut shutdown = pin!(shutdown);
        let work = Box::new(work);
        let resource = self.group.resource();
        let mut members = self.group.watch()?;
        let membership = tokio::select! {
            biased;
            () = &mut shutdown => return Ok(()),
            membership = self.group.join_for_partition("run", self.value.clone()) => membership?,
        };
        let mut items = self.items.subscribe();
        let mut membership_state = membership.state();
        let draining = &resource.coordinator().engine().draining;
        let mut known = Vec::<MemberId>::new();
        let mut is_outdated = true;
        let mut active = ActiveItems::default();
        let overflow = Overflow::new(resource);
        let mut item_tasks = FuturesUnordered::new();
        let mut outcome = loop {
            if std::mem::take(&mut is_outdated) {
                let own = membership_state.borrow_and_update().id();
                let items_now = items.borrow_and_update().clone();
                let wanted = own.map(|own| assigned(&items_now, &known, own)).unwrap_or_default();
                for (item, revoked) in active.reconcile(wanted) {
                    item_tasks.push(self.run_item(item, revoked, &overflow, work.clone()));
                }
            }
            tokio::select! {
                biased;
                () = &mut shutdown => break Ok(()),
                () = draining.cancelled() => break Err(resource.closed_error("run")),
                Some((item, ended)) = item_tasks.next() => {
                    if let Err(error) = ended {
                        break Err(error);
                    }
                    if let Some(revoked) = active.end(&item) {
                        item_tasks.push(self.run_item(item, revoked, &overflow, work.clone()));
                    }
                }
                seen = members.next() => match seen {
                    Some(seen) => {
                        let eligible = seen.iter().filter(|member| member.takes_items).map(|member| member.id());
                        is_outdated = std::mem::replace(&mut known, eligible.collect()) != known;
                    }
                    None => break Err(resource.closed_error("run")),
                },
                changed = membership_state.changed() => {
                    let ended = match &*membership_state.borrow() {
                        MembershipState::Ended(error) => Some(error.clone()),
                        _ if changed.is_err() => Some(resource.closed_error("run")),
                        _ => None,
                    };
                    if let Some(error) = ended {
                        break Err(error);
                    }
                    is_outdated = true;
                }
                // `self` has the sender, so this does not fail.
                Ok(()) = items.changed() => is_outdated = true,
            }
        };
        active.reconcile(BTreeSet::new());
        let works = async {
            while let Some((_, ended)) = item_tasks.next().await {
                outcome = std::mem::replace(&mut outcome, Ok(())).and(ended);
            }
        };
        // Ignore errors from leaving the group: only releasing the items matters.
        let (_left, ()) = tokio::join!(membership.release(), works);
        outcome
    }

    /// Owns an item until the item is revoked and its work has ended.
    async fn run_item<F, W>(
        &self,
        item: Arc<str>,
        revoked: CancellationToken,
        overflow: &Overflow<'_>,
        work: F,
    ) -> (Arc<str>, Result<(), Error>)
    where
        F: FnOnce(OwnedItem) -> W + Clone,
        W: Future<Output = ()>,
    {
        let resource = self.lock_of(&item);
        let mut backoff = transient_backoff(&resource.coordinator().engine().random_source);
        loop {
            let acquired = tokio::select! {
                biased;
                () = revoked.cancelled() => return (item, Ok(())),
                acquired = overflow.acquire(&resource) => acquired,
            };
            let guard = match acquired {
                Ok(guard) => guard,
                Err(error) => return (item, Err(error)),
            };
            let held = guard.held();
            let name = item.clone();
            let work = work.clone();
            let work = |held| work(OwnedItem { item: name, held });
            match held.run_work(Scope::OwnHold, revoked.cancelled(), work).await {
                Ending::Lost(_) => continue,
                Ending::Stopped(()) => {}
                Ending::Finished(()) => drop(revoked.run_until_cancelled(held.lost()).await),
            }
            // The work ended under the lock. A failed release affects only the next owner.
            let _released = guard.release().await;
            // The next hold may get the same warning at once.
            revoked.run_until_cancelled(resource.sleep(backoff.next_delay())).await;
        }
    }

    fn lock_of(&self, item: &str) -> Resource {
        lock_of(&self.group, item)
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

#[derive(Default)]
struct ActiveItems {
    wanted: BTreeSet<Arc<str>>,
    /// The items that are owned, awaited or being released, each with its revocation token.
    running: BTreeMap<Arc<str>, CancellationToken>,
}

impl ActiveItems {
    /// Revokes the items not in `wanted`, and returns the items to start.
    fn reconcile(&mut self, wanted: BTreeSet<Arc<str>>) -> Vec<(Arc<str>, CancellationToken)> {
        self.running
            .iter()
            .filter(|(item, _)| !wanted.contains(*item))
            .for_each(|(_, revoked)| revoked.cancel());
        let new = wanted.iter().filter(|item| !self.running.contains_key(*item));
        let begun: Vec<_> = new.map(|item| (item.clone(), CancellationToken::new())).collect();
        self.running.extend(begun.iter().cloned());
        self.wanted = wanted;
        begun
    }

    /// Records the end of a `run_item`. Returns a new token if the item has been assigned again.
    fn end(&mut self, item: &Arc<str>) -> Option<CancellationToken> {
        self.running.remove(item);
        self.wanted.contains(item).then(|| self.running.entry(item.clone()).or_default().clone())
    }
}

fn lock_of(group: &Group, item: &str) -> Resource {
    Resource::new(group.resource().coordinator().clone(), KeyKind::Partition, &join_names(group.name(), item))
}

/// Collects the items. Each must form a valid name with the group's name.
fn validate_items<I>(group: &Group, items: I) -> Result<Items, Error>
where
    I: IntoIterator,
    I::Item: AsRef<str>,
{
    let items = items.into_iter().map(|item| {
        lock_of(group, item.as_ref()).path("partition")?;
        Ok(Arc::from(item.as_ref()))
    });
    Ok(Arc::new(items.collect::<Result<_, Error>>()?))
}
