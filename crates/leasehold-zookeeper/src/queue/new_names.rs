//! Predicts whether the directory for a session's next entry already exists.
//!
//! Creating just the entry fails if the directory is missing, and creating both fails if it exists.
//! We could send the two requests together, but Nagle's algorithm would delay the second. Instead,
//! the session sends whichever one suited its most recent enqueues. A wrong guess costs a round
//! trip and a failed transaction.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// How many new names in a row start a run. Requiring more than one means that an occasional new
/// name doesn't slow down the next enqueue.
const RUN_LENGTH: u8 = 2;

/// How many enqueues in a row have had to create their directory.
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
