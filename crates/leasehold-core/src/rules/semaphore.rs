//! The grant rule of the semaphore.
//!
//! # Implementation
//!
//! Each entry states its requested permits and its owner's limit. Neither number ever changes. An
//! entry's **prefix** consists of the entry and all entries ahead, granted or not. An entry
//! **fits**, and is granted, if the total permits of its prefix are within the smallest limit of
//! its prefix. An entry of another recipe counts as one permit with a limit of one.
//!
//! *The held permits never exceed the smallest limit among the holders:*
//!
//! 1. Removing entries from a set cannot raise its total or lower its smallest limit. So if a set
//!    is within its smallest limit, every subset is too, whatever the weights.
//! 2. The service orders all entries and only appends. So a prefix only shrinks, and by (1) an
//!    entry that fits keeps fitting. A smaller limit behind a holder revokes nothing.
//! 3. At any time, take the last holder in the queue. It fits by (2), and the holders are a subset
//!    of its prefix. The claim follows by (1).
//!
//! *Partial views are safe:*
//!
//! 1. A read that shows an entry also shows every existing entry ahead. The rule never uses the
//!    view that has only predecessors, because it leaves `needs_only_predecessor` unset.
//! 2. A stale read may also show removed entries. The real prefix is a subset, so such a read only
//!    causes waiting.
//! 3. A read may lack entries behind the reader. These entries are not in its prefix.
//!
//! *No overtaking and no starvation:*
//!
//! 1. A prefix contains the prefixes of all entries ahead. So an entry that does not fit blocks all
//!    later entries, even those with fewer permits or a larger limit.
//! 2. A request is within its own limit, so it fits at the head of the queue at the latest. This
//!    includes a request for more permits than the limit of an entry ahead.
//!
//! # Wake-ups
//!
//! A release may make any number of waiters fit, and any holder may release first. So a waiter
//! cannot watch a single entry. It waits in its session's [line](crate::engine::waiting_line), in
//! which only the earliest waiter, the *follower*, watches the queue.
//!
//! *No lost wake-up:*
//!
//! 1. Let P be an entry that fits, but still waits. Let F be the follower of its session.
//! 2. F is P, or is ahead of P. A prefix contains the prefixes of all entries ahead. So F fits too,
//!    unless its entry was removed.
//! 3. F applies the rule to every new state of the queue. In both cases, F leaves the line, and the
//!    next waiter becomes the follower. Finitely many waiters are ahead of P, so P leaves the line.
//!
//! No step depends on another session. So a frozen process keeps its own permits, but delays no
//! further grant.
//!
//! # Cost
//!
//! * A permit costs two writes, the enqueue and the withdrawal, whether or not it had to wait.
//! * A release grants all waiters that fit, without a write in between. It wakes these waiters, and
//!   the new follower of each waiting session.
//! * Each waiting session receives every change of the queue.
//! * A decision scans entries only until the permits are used up, however long the queue is.
//!
//! # Version 0.1
//!
//! A holder of 0.1 may add the `marked` flag to its mode, which the rule ignores. A waiter of 0.1
//! may wait for this flag on its predecessor. This version never sets the flag, so such a waiter
//! is granted at its next poll, within a third of its TTL.

use super::{Decision, GrantRule};
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode, permits_fit};

/// The rule that grants an entry if its permits and all permits ahead are within their limits.
pub(crate) struct SemaphoreRule;

impl GrantRule for SemaphoreRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        // The engine only evaluates entries that still have their original mode.
        let Some(Contender { mode: mode @ Mode::Permits { .. }, .. }) = queue.get(me) else {
            return Decision::NotQueued;
        };

        let ahead = queue.iter().take_while(|other| other.attempt != me);
        let prefix = ahead.map(|other| other.mode).chain([mode]);
        if permits_fit(prefix) { Decision::Granted } else { Decision::WaitInLine }
    }
}

#[cfg(test)]
#[path = "semaphore_tests.rs"]
mod tests;
