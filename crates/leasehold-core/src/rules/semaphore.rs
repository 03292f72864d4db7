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
//! 3. A read may lack entries behind the reader. These entries affect only the announcement.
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
//! A release may make any number of waiters fit, and must not wake the rest.
//!
//! * The **first waiter**, the first entry that does not fit, watches the queue. A waiter ignores
//!   its own limit when it checks that its predecessor fits. Otherwise a waiter with a small limit
//!   could mistake a holder for a waiter, and miss the releases of the other holders.
//! * Every later waiter watches its predecessor for a removal or an **announcement**. A contender
//!   announces its grant by changing its mode, if an entry is behind it. The woken successor either
//!   fits and announces too, or becomes the first waiter.
//!
//! So a release wakes the waiters that are granted, plus one. (Spurious wake-ups are possible: on a
//! busy ZooKeeper, up to two wake-ups per announcement were measured.) Announcements decide
//! nothing: only the queue determines which entries fit.
//!
//! *No lost wake-up:*
//!
//! 1. Let P be the first entry that fits but is not granted. All entries ahead fit, so they are
//!    granted.
//! 2. Assume that P has no pending wake-up. Then its watch target is unchanged since its last read,
//!    in which P did not fit.
//! 3. If all entries ahead fitted in that read, P watches the queue. The queue is unchanged, so P
//!    still does not fit: a contradiction.
//! 4. Otherwise P watches its predecessor N, which did not fit either. All readers of a state agree
//!    on this, whatever their limits. So N was granted in a later state, with P behind it. Then N
//!    announces or withdraws, which wakes P.
//! 5. A newcomer behind an unannounced holder needs no announcement: the sums show that all entries
//!    ahead fit.
//! 6. A waiter's withdrawal can only make a run of entries directly behind it fit, and wakes the
//!    first entry of this run. This also holds if the waiter had the smallest limit.
//!
//! The proof assumes that reads show real states in order, and that granted contenders act. Both
//! assumptions can fail. A process may freeze before its announcement, or the service may refuse
//! the announcement. A replica may show a removal before an earlier enqueue. So announcements are
//! only *hints*, and the engine also polls: soon after the enqueue, when all replicas contain the
//! entry, and then three times per TTL. This bounds the delay. A hint never causes a grant or a
//! loss.
//!
//! # Cost
//!
//! * A grant with no entry behind costs only the enqueue. Otherwise the announcement is written
//!   after the caller gets the permit.
//! * Waiters admitted by the same release are granted in sequence, with an announcement in between.
//!   So while waiters queue, holds shorter than a round trip or two do not use all permits.
//! * Only the first waiter is woken needlessly: by each enqueue, each withdrawal behind it, and
//!   announcements ahead. Each wake-up costs a read: no request with a replica, or a listing on
//!   ZooKeeper.
//! * A decision scans entries only until the permits are used up, however long the queue is.

use super::{Decision, GrantRule};
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode, permits_fit};
use crate::contract::queue::WatchTarget;

/// The rule that grants an entry if its permits and all permits ahead are within their limits.
pub(crate) struct SemaphoreRule;

impl GrantRule for SemaphoreRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        let Some(Contender { mode, .. }) = queue.get(me) else { return Decision::NotQueued };
        // The engine only evaluates entries that still have their original mode.
        let Mode::Permits { count, limit, .. } = mode else { return Decision::NotQueued };
        let ahead = || queue.iter().take_while(|other| other.attempt != me).map(|other| other.mode);
        if !permits_fit(ahead().chain([mode])) {
            return match queue.ahead_of(me).next() {
                Some(Contender { attempt, mode, .. }) if !permits_fit(ahead()) => {
                    Decision::WaitOrPoll(WatchTarget::Entry { attempt, mode, version: None })
                }
                _ => Decision::WaitFor(WatchTarget::Queue { revision: queue.revision() }),
            };
        }
        let last = queue.iter().next_back().is_none_or(|contender| contender.attempt == me);
        Decision::Granted { announce: (!last).then_some(Mode::Permits { count, limit, granted: true }) }
    }
}

#[cfg(test)]
#[path = "semaphore_tests.rs"]
mod tests;
