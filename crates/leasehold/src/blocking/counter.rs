//! The blocking counter.

use super::macros;

macros::handle! {
    /// The blocking version of [`Counter`](crate::register::Counter).
    #[doc(alias = "DistributedAtomicLong")]
    Counter of leasehold_core::register::Counter
}

impl Counter {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::method! {
        /// Returns the current value.
        read() => i64
    }

    macros::method! {
        /// Adds `amount` and returns the new value.
        add(amount: i64) => i64
    }

    macros::method! {
        /// Sets the value to `new` if it equals `expected`, and fails with `Conflict` otherwise.
        compare_and_set(expected: i64, new: i64) => ()
    }

    macros::method! {
        /// Deletes the counter, which resets it to 0. Returns `false` if no value was stored.
        delete() => bool
    }
}
