//! The grant rule of the mutex and of the election.
//!
//! # Implementation
//!
//! The rule: an entry is granted when it is first in its queue, else it waits for the entry next ahead.
//!
//! *Exclusion.* The service orders the entries of a queue totally and never puts a new one before an old one. So two
//! entries are never first at once, and an entry that was first stays first until it is removed. Every acquisition has an entry
//! of its own (also two tasks of one process), so two grants never share one. An entry is removed by its owner's
//! withdrawal, by the end of its session, which the owner's local deadline anticipates, or by an administrator, of which
//! the owner hears by the watch of its own entry.
//!
//! *No lost wake-up.* An entry that is not first has exactly one next ahead, and waits for that. Each removal changes the
//! neighbour of at most one entry, which is the one that waits for it; so a release wakes one waiter, and a waiter that left
//! from the middle of the queue wakes the one behind, which goes on to wait for the next ahead.

use super::{Decision, GrantRule};
use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, Contenders};

/// The rule of the mutex: granted when first, else waits for the entry next ahead.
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
            None => Decision::GRANTED,
            Some(next) => Decision::WaitFor(WatchTarget::Entry {
                attempt: next.attempt,
                mode: next.mode,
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
        let [a, b, c, stranger] = [ids.next(), ids.next(), ids.next(), ids.next()];
        let mode = Mode::Exclusive;
        let queue: Contenders = [(a, 5), (b, 6), (c, 9)]
            .map(|(attempt, position)| Contender { attempt, position, mode })
            .into_iter()
            .collect();
        let wait_for = |attempt| Decision::WaitFor(WatchTarget::Entry { attempt, mode, version: None });
        assert_eq!(FifoRule.decide(&queue, a), Decision::GRANTED);
        assert_eq!(FifoRule.decide(&queue, b), wait_for(a));
        assert_eq!(FifoRule.decide(&queue, c), wait_for(b));
        assert_eq!(FifoRule.decide(&queue, stranger), Decision::NotQueued);
    }
}
