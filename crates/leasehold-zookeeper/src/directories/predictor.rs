//! Predicts whether the directory for a session's next entry already exists.
//!
//! Creating just the entry fails if the directory is missing, and creating both fails if it exists.
//! We could send the two requests together, but Nagle's algorithm would delay the second. Instead,
//! the session sends whichever one suited its most recent enqueues. A wrong guess costs a round
//! trip and a failed transaction, and in a [batch](crate::queue::write_batch), it fails the others
//! too.

use leasehold_core::backend::sync::Mutex;

/// How many directories in a row must be missing before we expect the next one to be missing too.
/// Requiring more than one means that an occasional new name doesn't slow down the next enqueue.
const STREAK_THRESHOLD: u32 = 2;

/// How many directories in a row must be in the same state before we risk a batch on the
/// prediction. This is several times the length of a batch.
const CONFIDENT_STREAK: u32 = 256;

/// Whether a queue's directory exists.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    #[default]
    Existing,
    Missing,
}

/// How sure we are of a [`DirectoryState`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confidence {
    /// The server has just reported it, or it has been the same for many enqueues in a row.
    High,
    /// It is only a guess.
    Low,
}

/// The latest enqueues that all found their directory in the same state.
#[derive(Default)]
struct Streak {
    state: DirectoryState,
    length: u32,
}

#[derive(Default)]
pub(crate) struct DirectoryPredictor(Mutex<Streak>);

impl DirectoryPredictor {
    /// Returns the probable state of the next directory.
    pub(crate) fn predict(&self) -> (DirectoryState, Confidence) {
        let streak = self.0.lock();
        match streak.length {
            ..STREAK_THRESHOLD => (DirectoryState::Existing, Confidence::Low),
            STREAK_THRESHOLD..CONFIDENT_STREAK => (streak.state, Confidence::Low),
            CONFIDENT_STREAK.. => (streak.state, Confidence::High),
        }
    }

    /// Records the state in which an enqueue found its directory.
    pub(crate) fn record(&self, state: DirectoryState) {
        let mut streak = self.0.lock();
        let length = if streak.state == state { streak.length.saturating_add(1) } else { 1 };
        *streak = Streak { state, length };
    }
}
