//! The blocking counter.

use super::twin;

twin::handle! {
    /// The blocking version of [`Counter`](crate::register::Counter).
    #[doc(alias = "DistributedAtomicLong")]
    Counter of leasehold_core::register::Counter
}

impl Counter {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    twin::waits! {
        /// Returns the current value.
        read() => i64
    }

    twin::waits! {
        /// Adds `amount` and returns the new value.
        add(amount: i64) => i64
    }

    twin::waits! {
        /// Sets the value to `new` if it equals `expected`, and fails with `Conflict` otherwise.
        compare_and_set(expected: i64, new: i64) => ()
    }

    twin::waits! {
        /// Deletes the counter, which resets it to 0. Returns `false` if no value was stored.
        delete() => bool
    }
}
