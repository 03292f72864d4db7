//! The grant rule of the mutex and of the election.
//!
//! # Implementation
//!
//! The first entry is granted. Every later entry waits for its predecessor.
//!
//! *Mutual exclusion:*
//!
//! 1. The service orders all entries and only appends. So only one entry is first, and it stays
//!    first until removed.
//! 2. Every acquisition has its own entry, even within a process. So grants never share an entry.
//! 3. The owner learns of every removal. It withdraws the entry itself, or its local deadline
//!    passes before the session expires, or its watch reports a removal by an administrator.
//!
//! *No lost wake-up:*
//!
//! 1. Each waiter has exactly one predecessor and watches it.
//! 2. A removal changes the predecessor of at most one waiter, which was watching the removed
//!    entry.
//! 3. So a release wakes one waiter. A withdrawal from the middle wakes the successor, which then
//!    watches its new predecessor. A backend may also let the second waiter
//!    [prepare its grant](crate::backend::WaitOutcome::First).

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
        let stranger = ids.next();
        let mode = Mode::Exclusive;
        let queue: Contenders = [(a, 5), (b, 6), (c, 9)]
            .map(|(attempt, position)| Contender { attempt, position, mode })
            .into_iter()
            .collect();

        let wait_for = |attempt| Decision::WaitFor(WatchTarget::Entry { attempt, mode, version: None });
        assert_eq!(FifoRule.decide(&queue, a), Decision::Granted);
        assert_eq!(FifoRule.decide(&queue, b), wait_for(a));
        assert_eq!(FifoRule.decide(&queue, c), wait_for(b));
        assert_eq!(FifoRule.decide(&queue, stranger), Decision::NotQueued);
    }
}
