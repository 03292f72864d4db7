//! Predicts whether the directory for a session's next entry already exists.
//!
//! Creating just the entry fails if the directory is missing, and creating both fails if it exists.
//! We could send the two requests together, but Nagle's algorithm would delay the second. Instead,
//! the session sends whichever one suited its most recent enqueues. A wrong guess costs a round
//! trip and a failed transaction.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// How many directories in a row must be missing before we expect the next one to be missing too.
/// Requiring more than one means that an occasional new name doesn't slow down the next enqueue.
const STREAK_THRESHOLD: u8 = 2;

/// How many enqueues in a row have had to create their directory.
#[derive(Default)]
pub(crate) struct DirectoryPredictor(AtomicU8);

impl DirectoryPredictor {
    /// Returns `true` if the next directory is probably missing too.
    pub(super) fn predicts_missing(&self) -> bool {
        self.0.load(Relaxed) >= STREAK_THRESHOLD
    }

    pub(super) fn record(&self, is_new_directory: bool) {
        // A lost update only causes a wrong guess.
        let count = if is_new_directory { self.0.load(Relaxed).saturating_add(1) } else { 0 };
        self.0.store(count, Relaxed);
    }
}
