//! Streams of a group's states and of the differences between them.
//!
//! # Implementation
//!
//! 1. A [`MemberStream`] receives states from a [queue watcher](crate::client::queue_watcher),
//!    which may skip any state except the latest. The code in this module runs only when a stream
//!    is polled. Dropping the last stream stops the watcher.
//! 2. [`GroupEventStream`] delivers the whole diff between two states before it takes another
//!    state. After the last event of a diff, the events therefore add up to exactly the newer
//!    state.
//! 3. Member ids are never reused, so an event never undoes an earlier one in the same diff.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::stream::{Stream, StreamExt};

use super::decoded_entries::DecodedEntries;
use super::member::Member;
use crate::client::key_handle::KeyHandle;
use crate::client::queue_watcher::{QueueStates, WatchScope};
use crate::error::Error;

/// A stream of a group's member lists, returned by [`Group::watch`](crate::group::Group::watch).
///
/// The stream pauses while the service is unreachable and ends only when its coordinator shuts
/// down.
#[must_use = "a stream does nothing unless it is polled"]
pub struct MemberStream {
    states: QueueStates,
    /// Identifies the group and keeps the session alive.
    key: KeyHandle,
    members: DecodedEntries<Member>,
    /// The last delivered item.
    last: Option<Vec<Member>>,
}

impl MemberStream {
    pub(super) fn new(key: KeyHandle, operation: &'static str) -> Result<Self, Error> {
        let path = key.path(operation)?;
        let states = key.coordinator().watch_queue(path, WatchScope::All);
        Ok(Self { states, key, members: DecodedEntries::new(), last: None })
    }

    /// Returns the name that the group was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Waits for a new member list and returns the latest one, or `None` once the coordinator has
    /// shut down.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Vec<Member>> {
        StreamExt::next(self).await
    }
}

impl Stream for MemberStream {
    type Item = Vec<Member>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Vec<Member>>> {
        let epoch = self.key.coordinator().engine().epoch;
        loop {
            let Some(entries) = ready!(self.states.poll_next(context)) else { return Poll::Ready(None) };
            let members = self.members.update(entries, |entry| Member::decode(entry, epoch));
            let state: Vec<_> = members.cloned().collect();

            // The queue can change without affecting the member list.
            if self.last.as_ref() != Some(&state) {
                self.last = Some(state.clone());
                return Poll::Ready(Some(state));
            }
        }
    }
}

impl fmt::Debug for MemberStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberStream").field("group", &self.key).finish_non_exhaustive()
    }
}

/// A change in a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupEvent {
    /// A member joined.
    Joined(Member),
    /// A member published a new value, which is included in the event.
    Changed(Member),
    /// A member left or its session ended. The event contains the member as it was last seen.
    Left(Member),
}

/// A stream of changes to a group, returned by [`Group::events`](crate::group::Group::events).
///
/// The stream ends only when its coordinator shuts down.
#[derive(Debug)]
#[must_use = "a stream does nothing unless it is polled"]
pub struct GroupEventStream {
    states: MemberStream,
    known: Vec<Member>,
    pending: VecDeque<GroupEvent>,
}

impl GroupEventStream {
    pub(super) fn new(states: MemberStream) -> Self {
        Self { states, known: Vec::new(), pending: VecDeque::new() }
    }

    /// Returns the name that the group was created with.
    pub fn name(&self) -> &str {
        self.states.name()
    }

    /// Waits for the next event, or returns `None` once the coordinator has shut down.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<GroupEvent> {
        StreamExt::next(self).await
    }
}

impl Stream for GroupEventStream {
    type Item = GroupEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<GroupEvent>> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Poll::Ready(Some(event));
            }

            let Some(state) = ready!(self.states.poll_next_unpin(context)) else { return Poll::Ready(None) };
            self.pending = difference(&self.known, &state);
            self.known = state;
        }
    }
}

/// Returns the events from `before` to `after`: `Left`, then `Changed`, then `Joined`, each in join
/// order.
fn difference<'a>(before: &'a [Member], after: &'a [Member]) -> VecDeque<GroupEvent> {
    let by_id = |members: &'a [Member]| {
        members.iter().map(|member| (member.id(), member)).collect::<BTreeMap<_, _>>()
    };
    let old = by_id(before);
    let new = by_id(after);

    let left = before.iter().filter(|member| !new.contains_key(&member.id()));
    let changed = after.iter().filter(|member| old.get(&member.id()).is_some_and(|old| old != member));
    let joined = after.iter().filter(|member| !old.contains_key(&member.id()));

    left.cloned()
        .map(GroupEvent::Left)
        .chain(changed.cloned().map(GroupEvent::Changed))
        .chain(joined.cloned().map(GroupEvent::Joined))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::contract::contenders::{AttemptIds, Mode};
    use crate::contract::holder_info::HolderInfo;
    use crate::contract::queue::Entry;
    use crate::engine::entry_value::EntryValue;

    #[test]
    fn membership_diff_reports_joins_departures_and_changes() {
        let ids = AttemptIds::new().unwrap();
        let attempts = [(); 4].map(|()| ids.next());
        let member = |index: usize, value: &'static str| {
            let value =
                EntryValue::new(Arc::new(HolderInfo::this_process()), UNIX_EPOCH, value.into()).encode();
            let attempt = attempts[index];
            let order = index as u64;
            let entry = Entry { attempt, order, mode: Mode::Shared, value, version: order };
            Member::decode(&entry, 0).unwrap()
        };
        let [a, b, c, d] = [0, 1, 2, 3].map(|index| member(index, "a"));
        let changed = member(1, "b");

        assert_eq!(
            difference(&[a.clone(), b.clone(), c.clone()], &[changed.clone(), c.clone(), d.clone()]),
            [GroupEvent::Left(a.clone()), GroupEvent::Changed(changed), GroupEvent::Joined(d)]
        );
        assert_eq!(difference(&[], &[a.clone(), b.clone()]), [a.clone(), b].map(GroupEvent::Joined));

        let unchanged = [a];
        assert_eq!(difference(&unchanged, &unchanged), []);
    }
}
