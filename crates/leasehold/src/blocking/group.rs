//! The blocking group.

use leasehold_core::group::{Assignment, GroupEvent, Member, MemberId};
use leasehold_core::{Error, Held, IntoValue};

use super::macros;
use super::wait::wait;

macros::handle! {
    /// The blocking version of [`Group`](crate::group::Group).
    ///
    /// ```
    /// use leasehold::group::GroupEvent;
    /// use leasehold::blocking;
    /// use std::time::Duration;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let workers = blocking::connect("memory://")?.group("workers");
    /// let membership = workers.join("10.0.0.7:8080")?;
    /// let mut events = workers.events()?;
    /// let event = events.next_for(Duration::from_secs(10))?;
    /// assert!(matches!(event, Some(GroupEvent::Joined(seen)) if seen.id() == membership.id()));
    /// membership.release()?;
    /// # Ok(()) }
    /// ```
    Group of leasehold_core::group::Group
}

macros::guard! {
    /// A guard that represents membership of a [`Group`].
    Membership of leasehold_core::group::Membership, Held
}

macros::stream! {
    /// An iterator that yields the member list after each change; see [`Group::watch`].
    MemberStream in group of Vec<Member>
}

macros::stream! {
    /// An iterator over the events of a group; see [`Group::events`].
    GroupEventStream in group of GroupEvent
}

macros::stream! {
    /// An iterator that yields a partition's assignment after each change; see
    /// [`Group::watch_assignment`].
    AssignmentStream in group of Assignment
}

impl Group {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::method! {
        /// Joins the group and publishes `value`.
        join(value: impl IntoValue) -> Membership
    }

    macros::method! {
        /// Joins the group and rejoins whenever the membership is lost; see
        /// [`Group::join_persistent`](crate::group::Group::join_persistent).
        join_persistent(value: impl IntoValue) -> PersistentMembership
    }

    macros::method! {
        /// Returns the members in join order.
        members() => Vec<Member>
    }

    /// Returns an iterator that yields the current member list, then a new list after each change;
    /// see [`Group::watch`](crate::group::Group::watch). This call doesn't block, but iterating
    /// does.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn watch(&self) -> Result<MemberStream, Error> {
        self.inner.watch().map(From::from)
    }

    /// Returns an iterator over joins, value changes and departures; see
    /// [`Group::events`](crate::group::Group::events). This call doesn't block, but iterating does.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn events(&self) -> Result<GroupEventStream, Error> {
        self.inner.events().map(From::from)
    }

    macros::method! {
        /// Reads which member has each item of the group's partition.
        assignment() => Assignment
    }

    /// Returns an iterator that yields the current assignment, then a new one after each change;
    /// see [`Group::watch_assignment`](crate::group::Group::watch_assignment). This call doesn't
    /// block, but iterating does.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn watch_assignment(&self) -> Result<AssignmentStream, Error> {
        self.inner.watch_assignment().map(From::from)
    }
}

impl Membership {
    /// Returns the id of this membership.
    pub fn id(&self) -> MemberId {
        self.inner.id()
    }

    macros::method! {
        /// Publishes a new value without changing the order of the members.
        set_value(value: impl IntoValue) => ()
    }
}

/// The blocking version of [`PersistentMembership`](crate::group::PersistentMembership), which
/// rejoins its [`Group`] in the background whenever the membership is lost.
///
/// If you drop it, the member leaves the group in the background. Dropping never blocks or panics.
#[derive(Debug)]
#[must_use = "dropping it leaves the group; keep it in a named variable, as `let _ =` drops it too"]
pub struct PersistentMembership {
    inner: leasehold_core::group::PersistentMembership,
}

impl PersistentMembership {
    /// Returns the current member id, or `None` while rejoining.
    pub fn id(&self) -> Option<MemberId> {
        self.inner.id()
    }

    /// Publishes a new value in the background. The member keeps that value if it has to rejoin.
    pub fn set_value(&self, value: impl IntoValue) {
        self.inner.set_value(value);
    }

    /// Returns a future that resolves when the membership ends permanently; see
    /// [`PersistentMembership::ended`](crate::group::PersistentMembership::ended). A thread can
    /// [block](crate::blocking::wait) on it.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn ended(&self) -> impl Future<Output = Error> + Send + 'static + use<> {
        self.inner.ended()
    }

    /// Runs `work`, then leaves the group; see
    /// [`PersistentMembership::with`](crate::group::PersistentMembership::with).
    ///
    /// `work` keeps running even if the membership ends.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). The member
    /// leaves the group despite the panic.
    #[track_caller]
    pub fn with<T>(
        self,
        work: impl FnOnce(&leasehold_core::group::PersistentMembership) -> T,
    ) -> Result<T, Error> {
        wait(self.inner.with(async |membership| work(membership)))
    }

    /// Leaves the group and waits for the service to confirm.
    ///
    /// This succeeds even if the member is in the middle of rejoining.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). The member
    /// leaves the group despite the panic.
    #[track_caller]
    pub fn release(self) -> Result<(), Error> {
        wait(self.inner.release())
    }

    /// Converts to the async type.
    pub fn into_async(self) -> leasehold_core::group::PersistentMembership {
        self.inner
    }
}

impl From<leasehold_core::group::PersistentMembership> for PersistentMembership {
    fn from(inner: leasehold_core::group::PersistentMembership) -> Self {
        Self { inner }
    }
}
