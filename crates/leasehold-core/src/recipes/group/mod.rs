//! Group membership.
//!
//! # Implementation
//!
//! 1. A group is a queue without waiters. Each entry is a member, its payload is the member's
//!    value, and the queue order is the join order.
//! 2. The rule grants every entry, so all that `join` has to do is enqueue one. The engine treats a
//!    member like a lock holder when its entry is lost, released, dropped or changed.
//! 3. The service alone decides who is a member, since an entry belongs to a session and expires
//!    with it. Watchers may disagree while their watches lag behind, but they eventually converge.

mod decoded_entries;
mod member;
mod persistent;
mod streams;

use std::fmt;

use bytes::Bytes;

use crate::client::coordinator::Coordinator;
use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::KeyKind;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::hold_task::EntryPatch;
use crate::error::Error;
use crate::recipes::into_value::IntoValue;
use crate::rules::AlwaysGranted;
use crate::util::acquire_timeout::AcquireTimeout;

pub(crate) use decoded_entries::DecodedEntries;
pub(crate) use member::MEMBER_MODE;
pub use member::{Member, MemberId};
pub use persistent::PersistentMembership;
pub use streams::{GroupEvent, GroupEventStream, MemberStream};

/// A group of live members, each of which publishes a value.
///
/// Use a group for service discovery or to keep track of which workers are running. Members join
/// with [`Group::join`] or [`Group::join_persistent`], and any client can list or watch them.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let workers = coordinator.group("workers");
/// let membership = workers.join("10.0.0.7:8080").await?;
/// for member in workers.members().await? {
///     println!("{:?} on {}", member.value(), member.holder().host);
/// }
/// membership.release().await?;
/// # Ok(()) }
/// ```
///
/// A `Group` is just a name and a [`Coordinator`], so creating one involves no I/O.
///
/// # Guarantees and limits
///
/// A member that leaves is removed immediately. One that crashes is removed when its session
/// expires, which takes up to one TTL plus a bounded delay that depends on the backend.
///
/// All watchers eventually see the same members in the same order. However, two processes may see
/// different members until a change has reached both of them, and a disconnected process sees stale
/// data. You therefore need a lock for any job that must not run twice. To divide work among the
/// members, see [`Group::partition`].
#[doc(alias("GroupMember", "ServiceDiscovery"))]
#[derive(Clone)]
pub struct Group {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the group called `name`.
    ///
    /// This does not contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    pub fn group(&self, name: impl AsRef<str>) -> Group {
        Group { key: KeyHandle::new(self.clone(), KeyKind::Group, name.as_ref()) }
    }
}

impl Group {
    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Joins the group and publishes `value`.
    ///
    /// This waits only for the service, never for other members. Each call creates a separate
    /// membership that doesn't outlive the current session. To rejoin automatically, use
    /// [`Group::join_persistent`].
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    ///   The limit applies to the encoded value, which can be three times as large as the original.
    /// - [`PermissionDenied`](crate::ErrorKind::PermissionDenied) or a similar error if the service
    ///   rejects the request permanently.
    ///
    /// If the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call. Your queue entry is removed in the background within
    /// about one round trip, or at the latest when the session ends. Until the entry is gone,
    /// watchers may see the member. The entry is removed even if the request that creates it is
    /// still in flight.
    pub async fn join(&self, value: impl IntoValue) -> Result<Membership, Error> {
        let options = AcquireOptions::new("join", &AlwaysGranted, MEMBER_MODE, AcquireTimeout::Never);
        let options = AcquireOptions { payload: value.into_value(), ..options };
        Ok(Membership { inner: self.key.acquire(options).await? })
    }

    /// Joins the group and rejoins whenever the membership is lost.
    ///
    /// The membership lasts until you drop the handle, call
    /// [`release`](PersistentMembership::release) or shut down the coordinator. A shutdown does not
    /// have to wait for you to drop the handle.
    ///
    /// # Errors
    /// Same as [`Group::join`], except that this method retries rejected requests in the same way
    /// as [`Election::lead`](crate::Election::lead).
    ///
    /// # Cancel safety
    /// Same as [`Group::join`].
    pub async fn join_persistent(&self, value: impl IntoValue) -> Result<PersistentMembership, Error> {
        PersistentMembership::join(self, value.into_value()).await
    }

    /// Lists the members in the order in which they joined.
    ///
    /// The list is as up to date as a [`Register`](crate::Register) read.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - The underlying error if the service rejects the request.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[doc(alias = "getCurrentMembers")]
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let path = self.key.path("members")?;
        let entries = self.key.entries("members", path).await?;

        let epoch = self.key.coordinator().engine().epoch;
        Ok(entries.iter().filter_map(|entry| Member::decode(entry, epoch)).collect())
    }

    /// Returns a stream that yields the current member list, followed by a new list after each
    /// change.
    ///
    /// The stream may skip intermediate states, but never the latest one. It keeps working if the
    /// connection or session is lost.
    ///
    /// All the streams on a coordinator share one view of the group. The coordinator reads every
    /// member's value whenever you open a stream, and again after reconnecting. After that, each
    /// change costs one notification from the service and at most one read.
    ///
    /// # Errors
    /// Returns [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    pub fn watch(&self) -> Result<MemberStream, Error> {
        MemberStream::new(self.key.clone(), "watch")
    }

    /// Returns a stream of events for members that join, leave or change their value.
    ///
    /// The stream starts with a [`Joined`](GroupEvent::Joined) event for each current member. After
    /// that, it reports the differences between successive member lists from [`Group::watch`].
    ///
    /// It may take several events to get from one snapshot of the group to the next. Once you have
    /// applied all of those events, your member list matches a state that the group was actually
    /// in. Your list eventually catches up with the current state. A member that both joins and
    /// leaves between two snapshots does not produce any events.
    ///
    /// **Identify members by [`Member::id`], not by their value.** If a process crashes and
    /// restarts at the same address, you get `Joined` for its new membership and, once the old
    /// session expires, `Left` for the old one. A routing table keyed by address would then drop a
    /// live server.
    ///
    /// ```
    /// # use leasehold_core::Error;
    /// # use leasehold_core::group::{Group, GroupEvent};
    /// # async fn example(group: Group) -> Result<(), Error> {
    /// let mut routes = std::collections::HashMap::new();
    /// let mut events = group.events()?;
    /// while let Some(event) = events.next().await {
    ///     match event {
    ///         GroupEvent::Joined(member) | GroupEvent::Changed(member) => {
    ///             routes.insert(member.id(), member.value().clone());
    ///         }
    ///         GroupEvent::Left(member) => {
    ///             routes.remove(&member.id());
    ///         }
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    pub fn events(&self) -> Result<GroupEventStream, Error> {
        Ok(GroupEventStream::new(MemberStream::new(self.key.clone(), "events")?))
    }

    pub(crate) fn key(&self) -> &KeyHandle {
        &self.key
    }

    /// Joins on behalf of a persistent membership.
    async fn join_with_retry(&self, value: Bytes) -> Result<Membership, Error> {
        let options = AcquireOptions::persistent("join_persistent", &AlwaysGranted, MEMBER_MODE, value);
        Ok(Membership { inner: self.key.acquire(options).await? })
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("name", &self.key).finish_non_exhaustive()
    }
}

/// An owned guard that represents membership of a [`Group`].
///
/// The guard dereferences to [`Held`](crate::Held) and can be moved between tasks. When you drop
/// it, the member is removed from the group in the background. To leave and wait for confirmation,
/// call [`Membership::release`]. If the session ends, the membership is [lost](crate::Held::lost).
#[must_use = "dropping the membership leaves the group; keep it in a named variable, as `let _ =` drops it too"]
pub struct Membership {
    inner: HeldGuard,
}

guard_methods!(Membership);

impl Membership {
    /// Returns the id of this membership.
    pub fn id(&self) -> MemberId {
        let (_path, attempt) = self.inner.held().state().entry();
        MemberId::from_attempt(attempt)
    }

    /// Replaces the published value without changing the order of the members.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if the membership has ended.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit. Any
    ///   other permanent error from the service is also returned. In both cases, the old value
    ///   stays in place.
    ///
    /// If the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the operation continues even if the future is dropped.
    pub async fn set_value(&self, value: impl IntoValue) -> Result<(), Error> {
        let change = EntryPatch { payload: Some(value.into_value()), ..EntryPatch::default() };
        self.inner.change("set_value", change).await
    }
}
