//! Which member has each item of a partition, as seen by any client of the group.
//!
//! # Implementation
//!
//! The members publish their claims in their entries, so an assignment is a function of the group's
//! state. The stream gets these states from a [queue watcher](crate::client::queue_watcher), and
//! only runs when it is polled.

use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::{Stream, StreamExt};

use super::plan::claims_by_precedence;
use crate::client::key_handle::KeyHandle;
use crate::client::queue_watcher::{QueueStates, WatchScope};
use crate::contract::queue::Entry;
use crate::engine::claims::{Claims, ItemKey};
use crate::engine::entry_value::EntryValue;
use crate::error::Error;
use crate::recipes::group::{DecodedEntries, Group, Member};

/// The member that a [`Partition`](crate::group::Partition) has chosen for each of its items.
///
/// Use this to route a request to the process that works on an item. The router doesn't have to be
/// a member or know the list of items. Cloning an `Assignment` is cheap.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let assignment = coordinator.group("indexers").assignment().await?;
/// match assignment.member_for("shard-7") {
///     Some(member) => println!("forwarding to {:?}", member.value()),
///     None => println!("nobody has this shard yet"),
/// }
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// **An assignment is only a hint.** A member is chosen before it gets the item's lock, a crashed
/// member keeps its items until its session expires, and your copy can be stale. The receiver of a
/// request must therefore check that it holds the [`OwnedItem`](crate::group::OwnedItem), and
/// refuse the request otherwise. Callers must retry after a refusal, and while an item has no
/// member.
#[derive(Clone, PartialEq, Eq)]
pub struct Assignment(Arc<Routes>);

#[derive(PartialEq, Eq)]
struct Routes {
    members: Vec<Member>,
    /// The index of each claimed item's member.
    by_item: HashMap<ItemKey, usize>,
}

/// A member that claims at least one item.
struct Claimant {
    member: Member,
    claims: Claims,
}

impl Claimant {
    fn decode(entry: &Entry, epoch: u32) -> Option<Self> {
        let value = EntryValue::decode(&entry.value)?;
        let claims = Claims::decode(value.claims.as_ref()?)?;
        if claims.keys.is_empty() {
            return None;
        }
        Some(Self { member: Member::new(entry, value, epoch), claims })
    }
}

impl Assignment {
    /// `claimants` are in join order.
    fn new<'a>(claimants: impl IntoIterator<Item = &'a Claimant>) -> Self {
        let (members, claims): (Vec<_>, Vec<_>) =
            claimants.into_iter().map(|claimant| (claimant.member.clone(), &claimant.claims)).unzip();

        let mut by_item = HashMap::with_capacity(claims.iter().map(|claims| claims.keys.len()).sum());
        by_item.extend(claims_by_precedence(&claims));
        Self(Arc::new(Routes { members, by_item }))
    }

    /// Returns the member that has been chosen for `item`, or `None` if no member claims it.
    ///
    /// The member's [value](Member::value) is the one that it passed to
    /// [`Partition::value`](crate::group::Partition::value), such as its address. This doesn't
    /// contact the service.
    pub fn member_for(&self, item: impl AsRef<str>) -> Option<&Member> {
        let Routes { members, by_item } = &*self.0;
        let index = by_item.get(&ItemKey::of(item.as_ref()))?;
        Some(&members[*index])
    }
}

impl fmt::Debug for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Routes { members, by_item } = &*self.0;
        f.debug_struct("Assignment").field("members", members).field("items", &by_item.len()).finish()
    }
}

impl Group {
    /// Reads which member has each item of the group's [partition](Group::partition).
    ///
    /// This reads every member's entry. To look up items often, use [`Group::watch_assignment`].
    ///
    /// # Errors
    /// Same as [`Group::members`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn assignment(&self) -> Result<Assignment, Error> {
        let key = self.key();
        let entries = key.entries("assignment", key.path("assignment")?).await?;

        let epoch = key.coordinator().engine().epoch;
        let claimants: Vec<_> = entries.iter().filter_map(|entry| Claimant::decode(entry, epoch)).collect();
        Ok(Assignment::new(&claimants))
    }

    /// Returns a stream that yields the current [`Assignment`], followed by a new one after each
    /// change.
    ///
    /// The stream has the same guarantees and costs as [`Group::watch`], and shares its view of the
    /// group.
    ///
    /// # Errors
    /// Returns [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    pub fn watch_assignment(&self) -> Result<AssignmentStream, Error> {
        let key = self.key().clone();
        let states = key.coordinator().watch_queue(key.path("watch_assignment")?, WatchScope::All);
        Ok(AssignmentStream { states, key, claimants: DecodedEntries::new(), last: None })
    }
}

/// A stream of a partition's assignments, returned by [`Group::watch_assignment`].
///
/// The stream pauses while the service is unreachable and ends only when its coordinator shuts
/// down.
#[must_use = "a stream does nothing unless it is polled"]
pub struct AssignmentStream {
    states: QueueStates,
    /// Identifies the group and keeps the session alive.
    key: KeyHandle,
    claimants: DecodedEntries<Claimant>,
    /// The last delivered item.
    last: Option<Assignment>,
}

impl AssignmentStream {
    /// Returns the name that the group was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Waits for a new assignment and returns the latest one, or `None` once the coordinator has
    /// shut down.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Assignment> {
        StreamExt::next(self).await
    }
}

impl Stream for AssignmentStream {
    type Item = Assignment;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Assignment>> {
        let epoch = self.key.coordinator().engine().epoch;
        loop {
            let Some(entries) = ready!(self.states.poll_next(context)) else { return Poll::Ready(None) };
            let claimants = self.claimants.update(entries, |entry| Claimant::decode(entry, epoch));
            let assignment = Assignment::new(claimants);

            // A member also publishes changes that don't move any item.
            if self.last.as_ref() != Some(&assignment) {
                self.last = Some(assignment.clone());
                return Poll::Ready(Some(assignment));
            }
        }
    }
}

impl fmt::Debug for AssignmentStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AssignmentStream").field("group", &self.key).finish_non_exhaustive()
    }
}
