//! Keeps a coordinator's abandoned attempts from making a lock look busy to its own `try_lock`.
//!
//! # Implementation
//!
//! 1. **An attempt is *abandoned*** if its caller gets neither a grant nor the answer that the lock
//!    is busy right now, for example because it was cancelled. Its entry may exist until its task
//!    exits, so the task owns a row in the engine's table for that long.
//! 2. **A non-blocking attempt looks at the table twice**: before its enqueue, and when the lock
//!    turns out to be busy. The first look catches an entry that is removed while the reply is in
//!    flight, and the second a task that was slow to notice its cancellation.
//! 3. **If either look finds a row, the call makes another attempt** once the pending rows are
//!    gone. It withdraws its own entry first, so two such calls don't block each other. The
//!    caller's deadline bounds the wait, and a timeout is then `Unavailable`.
//! 4. **This happens at most once.** An attempt that is abandoned any later was a real contender
//!    during the call, so a stream of cancellations can't keep the call from returning `Busy`.
//!
//! A call that gets the lock on its first attempt never waits.

use crate::util::withdrawals::Withdrawals;

/// What a non-blocking call knows about the coordinator's abandoned attempts on its lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AbandonedAhead {
    NoneSeen,
    /// One was pending before the call's enqueue.
    Seen,
    /// The lock was busy, and the next attempt waits for them.
    Suspected,
    /// The call has waited for them, so a busy lock has another contender.
    RuledOut,
}

impl AbandonedAhead {
    /// Returns the state for an attempt that is about to be enqueued.
    pub(super) fn before_enqueue(self, abandoned: &Withdrawals, path: &str) -> Self {
        match self {
            Self::NoneSeen if abandoned.is_pending(path) => Self::Seen,
            Self::Suspected => Self::RuledOut,
            unchanged => unchanged,
        }
    }

    /// Returns `true` if an abandoned attempt may be why the lock was busy.
    pub(super) fn may_have_blocked(self, abandoned: &Withdrawals, path: &str) -> bool {
        match self {
            Self::NoneSeen => abandoned.is_pending(path),
            Self::Seen | Self::Suspected => true,
            Self::RuledOut => false,
        }
    }
}
