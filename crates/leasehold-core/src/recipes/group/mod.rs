//! Groups of members.
//!
//! # Implementation
//!
//! 1. A group is a queue without waiters. Each entry is a member, its payload is the member's
//!    value, and the queue order is the join order.
//! 2. The rule grants every entry, so `join` is only an enqueue. The engine treats a member as a
//!    holder for loss, release, drop and entry changes.
//! 3. Only the service decides membership: an entry belongs to a session and expires with it.
//!    Watchers may disagree while their watches lag, but agree eventually.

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

pub(crate) use member::MEMBER_MODE;
pub use member::{Member, MemberId};
pub use persistent::PersistentMembership;
pub use streams::{GroupEvent, GroupEventStream, MemberStream};

/// A group of live members, each with a public value.
///
/// A `Group` is a name and a [`Coordinator`]. Creating it performs no I/O. Members join with
/// [`Group::join`] or [`Group::join_persistent`]. Any client can list and watch the members.
///
/// # Guarantees and limits
///
/// A leaving member is removed immediately. A crashed member is removed when its session expires,
/// within the backend's bound after a TTL.
///
/// All watchers eventually see the same members in the same order. Two processes may disagree for
/// the duration of a message, and a disconnected process sees an old state. Work that must not run
/// twice needs a lock; see [`Group::partition`] for dividing work.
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
#[derive(Clone)]
pub struct Group {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the group `name`. Performs no I/O; an invalid name is reported on first
    /// use.
    pub fn group(&self, name: impl AsRef<str>) -> Group {
        Group { key: KeyHandle::new(self.clone(), KeyKind::Group, name.as_ref()) }
    }
}

impl Group {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Joins the group with a public value. Waits only for the service.
    ///
    /// Each call creates a separate membership, which ends with the session.
    /// [`Group::join_persistent`] rejoins automatically.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName).
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    ///   Encoding can triple its size.
    /// - [`PermissionDenied`](crate::ErrorKind::PermissionDenied), … if the service refuses
    ///   permanently.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the join. The entry is withdrawn in the background within about
    /// a round trip, at the latest when the session ends. This includes an entry created later by a
    /// request in flight. Watchers may see the member until then.
    pub async fn join(&self, value: impl IntoValue) -> Result<Membership, Error> {
        let options = AcquireOptions::new("join", &AlwaysGranted, MEMBER_MODE, AcquireTimeout::Never);
        let options = AcquireOptions { payload: value.into_value(), ..options };
        Ok(Membership { inner: self.key.acquire(options).await? })
    }

    /// Joins the group, and rejoins whenever the membership is lost.
    ///
    /// The membership ends on drop, on [`release`](PersistentMembership::release) or on coordinator
    /// shutdown. A shutdown need not wait for the handle.
    ///
    /// # Errors
    /// Same as [`Group::join`], but the call waits out refusals like
    /// [`Election::lead`](crate::Election::lead).
    ///
    /// # Cancel safety
    /// Same as [`Group::join`].
    pub async fn join_persistent(&self, value: impl IntoValue) -> Result<PersistentMembership, Error> {
        PersistentMembership::join(self, value.into_value()).await
    }

    /// Lists the members in join order.
    ///
    /// The list reflects this session's own joins and leaves. Changes by other sessions may appear
    /// slightly later, depending on the backend.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) or [`Closed`](crate::ErrorKind::Closed).
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - Any refusal by the service.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let path = self.key.path("members")?;
        let entries = self.key.entries("members", path).await?;
        Ok(member::members(&entries, self.key.coordinator().engine().epoch))
    }

    /// Returns a stream of member lists: the current list, then the list after each change.
    ///
    /// Intermediate states may be skipped, but never the latest state. The stream survives lost
    /// connections and sessions.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName)
    pub fn watch(&self) -> Result<MemberStream, Error> {
        MemberStream::new(self.key.clone(), "watch")
    }

    /// Returns a stream of the differences between the states of [`Group::watch`]. The stream
    /// starts with a [`Joined`](GroupEvent::Joined) for each current member.
    ///
    /// After each complete difference, the events add up to a real state of the group, and
    /// eventually to the current state. A member that joined and left between two states produces
    /// no event.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName)
    pub fn events(&self) -> Result<GroupEventStream, Error> {
        Ok(GroupEventStream::new(MemberStream::new(self.key.clone(), "events")?))
    }

    pub(crate) fn key(&self) -> &KeyHandle {
        &self.key
    }

    /// Joins for a persistent membership.
    async fn join_patiently(&self, value: Bytes) -> Result<Membership, Error> {
        let options = AcquireOptions::persistent("join_persistent", &AlwaysGranted, MEMBER_MODE, value);
        Ok(Membership { inner: self.key.acquire(options).await? })
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("name", &self.key).finish_non_exhaustive()
    }
}

/// A membership in a [`Group`]. The guard is owned and can move between tasks.
///
/// Dropping the guard leaves the group in the background. [`Membership::release`] leaves and waits
/// for confirmation. The guard dereferences to [`Held`](crate::Held). The membership is
/// [lost](crate::Held::lost) with the session.
#[must_use = "dropping the membership leaves the group immediately"]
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

    /// Replaces the published value. The order of the members is unchanged.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if the membership has ended.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit, or any
    ///   other permanent refusal. The old value then remains.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    pub async fn set_value(&self, value: impl IntoValue) -> Result<(), Error> {
        let change = EntryPatch { payload: Some(value.into_value()), ..EntryPatch::default() };
        self.inner.change("set_value", change).await
    }
}
