//! The grant rule for mutexes and elections.
//!
//! # Implementation
//!
//! The first entry is granted. Every later entry waits for its predecessor.
//!
//! *Mutual exclusion:*
//!
//! 1. The service orders all entries and only ever appends, so only one entry is first, and it
//!    stays first until it is removed.
//! 2. Grants never share an entry, because every acquisition has its own, even within a process.
//! 3. The owner learns of every removal: either it withdraws the entry itself, its local deadline
//!    passes before the session expires, or its watch reports that an administrator removed it.
//!
//! *No lost wake-up:*
//!
//! 1. Each waiter has exactly one predecessor and watches it.
//! 2. A removal changes the predecessor of at most one waiter, which was watching the removed
//!    entry.
//! 3. A release therefore wakes one waiter. Withdrawing from the middle of the queue wakes the
//!    successor, which then watches its new predecessor. A backend may also let the second waiter
//!    [prepare for its grant](crate::backend::WaitOutcome::First).

use super::{Decision, GrantRule};
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::queue::WatchTarget;

/// The rule that grants only the first entry.
pub(crate) struct FifoRule;

impl GrantRule for FifoRule {
    fn needs_only_predecessor(&self) -> bool {
        true
    }

    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        if queue.get(me).is_none() {
            return Decision::NotQueued;
        }

        match queue.ahead_of(me).next() {
            None => Decision::Granted,
            Some(predecessor) => Decision::WaitFor(WatchTarget::Entry {
                attempt: predecessor.attempt,
                mode: predecessor.mode,
                version: None,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::contenders::{AttemptIds, Contender, Mode};

    #[test]
    fn first_entry_is_granted_and_others_wait_for_their_predecessor() {
        let ids = AttemptIds::new().unwrap();
        let a = ids.next();
        let b = ids.next();
        let c = ids.next();
        let not_queued = ids.next();
        let mode = Mode::Exclusive;
        let queue: Contenders = [(a, 5), (b, 6), (c, 9)]
            .map(|(attempt, position)| Contender { attempt, position, mode })
            .into_iter()
            .collect();

        let wait_for = |attempt| Decision::WaitFor(WatchTarget::Entry { attempt, mode, version: None });
        assert_eq!(FifoRule.decide(&queue, a), Decision::Granted);
        assert_eq!(FifoRule.decide(&queue, b), wait_for(a));
        assert_eq!(FifoRule.decide(&queue, c), wait_for(b));
        assert_eq!(FifoRule.decide(&queue, not_queued), Decision::NotQueued);
    }
}
