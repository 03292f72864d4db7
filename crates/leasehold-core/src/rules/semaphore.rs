//! The grant rule for semaphores.
//!
//! # Implementation
//!
//! Each entry records how many permits it requests and its owner's limit, neither of which ever
//! changes. An entry's **prefix** consists of the entry itself and all entries ahead of it, granted
//! or not. An entry **fits**, and is granted, if the total permits in its prefix do not exceed the
//! smallest limit in that prefix. An entry from another recipe counts as one permit with a limit of
//! one.
//!
//! *The held permits never exceed the smallest limit among the holders:*
//!
//! 1. Removing entries from a set cannot raise its total or lower its smallest limit. It follows
//!    that if a set is within its smallest limit, so is every subset, whatever the weights.
//! 2. Since the service orders all entries and only ever appends, a prefix can only shrink, and by
//!    (1) an entry that fits continues to fit. A smaller limit behind a holder does not revoke
//!    anything.
//! 3. At any time, take the last holder in the queue. It fits by (2), and the holders are a subset
//!    of its prefix. The claim follows by (1).
//!
//! *Partial views are safe:*
//!
//! 1. A read that shows an entry also shows every existing entry ahead of it. The rule never uses
//!    the predecessor-only view, because it leaves `needs_only_predecessor` unset.
//! 2. A stale read may also show removed entries. The real prefix is a subset of what it shows, so
//!    at worst the entry waits longer.
//! 3. A read may miss entries behind the reader, but those are not in its prefix.
//!
//! *No overtaking and no starvation:*
//!
//! 1. A prefix contains the prefixes of all entries ahead, so an entry that does not fit blocks all
//!    later entries, even those with fewer permits or a larger limit.
//! 2. A request is always within its own limit, so it fits by the time it reaches the head of the
//!    queue. This is true even if it asks for more permits than an earlier entry's limit.
//!
//! # Wake-ups
//!
//! A waiter cannot just watch a single entry, because any holder may release first and a release
//! may make any number of waiters fit. Instead, it waits in its session's
//! [wait list](crate::engine::semaphore_waiters), where only the earliest waiter, the *follower*,
//! watches the queue.
//!
//! *No lost wake-up:*
//!
//! 1. Let P be an entry that fits but is still waiting, and let F be its session's follower.
//! 2. F is either P or ahead of P. Since a prefix contains the prefixes of all entries ahead,
//!    either F fits too or its entry was removed.
//! 3. F applies the rule to every new state of the queue. In either case it leaves the wait list,
//!    and the next waiter becomes the follower. Only finitely many waiters are ahead of P, so P
//!    eventually leaves the wait list.
//!
//! None of these steps depends on another session, so a frozen process keeps its own permits but
//! doesn't delay any other grant.
//!
//! # Cost
//!
//! * A permit costs two writes, the enqueue and the withdrawal, whether or not it had to wait.
//! * A release grants all waiters that fit, with no writes in between. It wakes those waiters and
//!   each waiting session's new follower.
//! * Each waiting session receives every change to the queue.
//! * A decision scans entries only until the permits are used up, however long the queue is.
//!
//! # The `marked` flag
//!
//! The rule ignores a mode's `marked` flag, which semaphores never set.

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
        if permits_fit(prefix) { Decision::Granted } else { Decision::JoinWaitList }
    }
}

#[cfg(test)]
#[path = "semaphore_tests.rs"]
mod tests;
