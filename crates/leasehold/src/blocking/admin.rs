//! The blocking twin of administration.

use std::time::Duration;

use leasehold_core::{ContenderInfo, EntryId, Recipe, Released};

use super::twin;

twin::handle! {
    /// The blocking twin of [`Admin`](crate::Admin).
    ///
    /// ```
    /// use leasehold::{Recipe, blocking};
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
    Admin
}

impl Admin {
    /// The same, but [`Admin::force_release`] waits this long for the holder to release the lock itself; 10 s if not set.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        self.inner.grace(grace).into()
    }

    twin::waits! {
        /// Lists the holders and waiters of that name, in the order of the queue. The list is empty if there is no queue.
        contenders(recipe: Recipe, name: impl AsRef<str>) => Vec<ContenderInfo>
    }

    twin::waits! {
        /// The names of one recipe that begin with `prefix` and have contenders, sorted.
        names(recipe: Recipe, prefix: impl AsRef<str>) => Vec<String>
    }

    twin::waits! {
        /// Asks the present holders to give up, and answers how many were asked.
        ask_to_release(recipe: Recipe, name: impl AsRef<str>, requester: impl AsRef<str>) => usize
    }

    twin::waits! {
        /// Asks the owner of one entry to give up, and answers whether there was such an entry.
        ask_entry_to_release(recipe: Recipe, name: impl AsRef<str>, entry: EntryId, requester: impl AsRef<str>) => bool
    }

    twin::waits! {
        /// Asks the present holders to release the lock, and takes it from those that do not; see
        /// [`Admin::force_release`](crate::Admin::force_release).
        force_release(recipe: Recipe, name: impl AsRef<str>, requester: impl AsRef<str>) => Released
    }

    twin::waits! {
        /// Takes away one entry; see [`Admin::force_release_entry`](crate::Admin::force_release_entry).
        force_release_entry(recipe: Recipe, name: impl AsRef<str>, entry: EntryId, requester: impl AsRef<str>) => Released
    }
}
