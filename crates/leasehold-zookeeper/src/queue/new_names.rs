//! A session's guess whether the directory of its next entry exists.
//!
//! The creation of an entry alone fails without the directory, and the creation of both fails with
//! it. Both requests could be sent together, but Nagle's algorithm would then delay the second. So
//! the session sends the request that fitted its latest enqueues. A wrong guess costs a round trip
//! and a failed transaction.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// The number of successive new names that begins a run. So a single new name among names in use
/// delays no further enqueue.
const RUN_LENGTH: u8 = 2;

/// The number of the session's latest enqueues that have each created their directory.
#[derive(Default)]
pub(crate) struct NewNames(AtomicU8);

impl NewNames {
    /// Returns `true` if the next name is probably new too.
    pub(super) fn is_in_run(&self) -> bool {
        self.0.load(Relaxed) >= RUN_LENGTH
    }

    pub(super) fn record(&self, is_new_name: bool) {
        // A lost update only causes a wrong guess.
        let count = if is_new_name { self.0.load(Relaxed).saturating_add(1) } else { 0 };
        self.0.store(count, Relaxed);
    }
}
