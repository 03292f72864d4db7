//! The blocking admin API.

use std::time::Duration;

use leasehold_core::admin::{ContenderInfo, EntryId, Recipe, Released, Stored, WaitChain};
use leasehold_core::schedule::{ScheduleInfo, Skipped};

use super::macros;

macros::handle! {
    /// The blocking version of [`Admin`](crate::admin::Admin).
    ///
    /// ```
    /// use leasehold::admin::Recipe;
    /// use leasehold::blocking;
    ///
    /// # fn main() -> Result<(), leasehold::Error> {
    /// let admin = blocking::connect("memory://")?.admin();
    /// for name in admin.names(Recipe::Mutex, "cache/")? {
    ///     for contender in admin.contenders(Recipe::Mutex, &name)? {
    ///         println!("{name}: {contender}");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    Admin of leasehold_core::admin::Admin
}

impl Admin {
    /// Sets how long [`Admin::force_release`] waits for a voluntary release. The default is 10 s.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        self.inner.grace(grace).into()
    }

    macros::method! {
        /// Returns the holders and waiters of `name` in queue order, or an empty list if there are
        /// none.
        contenders(recipe: Recipe, name: impl AsRef<str>) => Vec<ContenderInfo>
    }

    macros::method! {
        /// Explains what is blocking the waiters for `name`; see
        /// [`Admin::why`](crate::admin::Admin::why).
        why(recipe: Recipe, name: impl AsRef<str>) => WaitChain
    }

    macros::method! {
        /// Returns the sorted names of all `recipe` queues that have contenders and whose names
        /// start with `prefix`.
        names(recipe: Recipe, prefix: impl AsRef<str>) => Vec<String>
    }

    macros::method! {
        /// Asks the current holders to release the lock, and returns the number of holders.
        ask_to_release(recipe: Recipe, name: impl AsRef<str>, requester: impl AsRef<str>) => usize
    }

    macros::method! {
        /// Asks the owner of `entry` to release it. Returns `true` if the entry exists.
        ask_entry_to_release(recipe: Recipe, name: impl AsRef<str>, entry: EntryId, requester: impl AsRef<str>) => bool
    }

    macros::method! {
        /// Asks the current holders to release the lock, then forces the release if necessary; see
        /// [`Admin::force_release`](crate::admin::Admin::force_release).
        force_release(recipe: Recipe, name: impl AsRef<str>, requester: impl AsRef<str>) => Released
    }

    macros::method! {
        /// Forces the release of an entry; see
        /// [`Admin::force_release_entry`](crate::admin::Admin::force_release_entry).
        force_release_entry(recipe: Recipe, name: impl AsRef<str>, entry: EntryId, requester: impl AsRef<str>) => Released
    }

    macros::method! {
        /// Lists one kind of stored data, returning the names that start with `prefix` in sorted
        /// order.
        stored(stored: Stored, prefix: impl AsRef<str>) => Vec<String>
    }

    macros::method! {
        /// Describes the schedules whose names start with `prefix`.
        schedules(prefix: impl AsRef<str>) => Vec<ScheduleInfo>
    }

    macros::method! {
        /// Describes the schedule called `name`, if it exists.
        schedule(name: impl AsRef<str>) => Option<ScheduleInfo>
    }

    macros::method! {
        /// Requests a run of a schedule; see [`Admin::run_now`](crate::admin::Admin::run_now).
        run_now(name: impl AsRef<str>) => ()
    }

    macros::method! {
        /// Pauses a schedule. Fails with `NotFound` if there is no such schedule.
        pause(name: impl AsRef<str>) => ()
    }

    macros::method! {
        /// Resumes a paused schedule. Fails with `NotFound` if there is no such schedule.
        resume(name: impl AsRef<str>) => ()
    }

    macros::method! {
        /// Resumes a paused schedule, skipping its pending runs; see
        /// [`Admin::resume_skipping`](crate::admin::Admin::resume_skipping).
        resume_skipping(name: impl AsRef<str>) => Option<Skipped>
    }

    macros::method! {
        /// Deletes the state of a schedule that no replica is running. Returns `false` if there was
        /// no state.
        delete_schedule(name: impl AsRef<str>) => bool
    }
}
