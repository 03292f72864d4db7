//! The grant rule of the semaphore.
//!
//! # Implementation
//!
//! Each entry states its requested permits and its owner's limit. An entry **fits**, and is
//! granted, if its permits plus the permits of all entries ahead (granted or not) are within the
//! limit. An entry ahead with a different mode or limit counts as taking all permits.
//!
//! *The limit is never exceeded:*
//!
//! 1. The service orders all entries and only appends. A read shows every existing entry ahead of
//!    the reader.
//! 2. At any time, take the last holder in the queue. All other holders were ahead of it at its
//!    grant, and fitted together with it. So they also use the same limit.
//! 3. A stale read shows too many entries ahead, which only causes waiting.
//!
//! *No overtaking.* The sums grow along the queue, so the fitting entries form a prefix. An entry
//! that does not fit blocks all later entries, so large requests do not starve.
//!
//! *Conflicting limits.* The first semaphore entry in the queue defines the limit. A later
//! contender with a different limit is refused and withdraws; until then, entries behind it wait.
//! So the misconfigured newcomer gets the error, not the existing contenders.
//!
//! # Wake-ups
//!
//! A release may make any number of waiters fit, and must not wake the rest.
//!
//! * The **first waiter**, the first entry that does not fit, watches the queue.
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
//! 4. Otherwise P watches its predecessor N, which did not fit either. N was granted in a later
//!    state, with P behind it. So N announces or withdraws, which wakes P.
//! 5. A newcomer behind an unannounced holder needs no announcement: the sums show that all entries
//!    ahead fit.
//! 6. A waiter's withdrawal can only make a run of entries directly behind it fit, and wakes the
//!    first entry of this run.
//!
//! The proof assumes that reads show real states in order, and that granted contenders act. Both
//! assumptions can fail. A process may freeze before its announcement, or the service may refuse
//! the announcement. A replica may show a removal before an earlier enqueue. So announcements are
//! only *hints*, and the engine also polls: soon after the enqueue, when all replicas contain the
//! entry, and then at long intervals. This bounds the delay. A hint never causes a grant or a loss.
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
use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode};

/// The rule that grants an entry if its permits and all permits ahead are within the limit.
pub(crate) struct SemaphoreRule;

impl GrantRule for SemaphoreRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        let Some(Contender { mode, .. }) = queue.get(me) else { return Decision::NotQueued };
        // The engine only evaluates entries that still have their original mode.
        let Mode::Permits { count, limit, .. } = mode else { return Decision::NotQueued };
        let ahead = || queue.iter().take_while(|contender| contender.attempt != me);
        if let Some(objection) = limit_conflict(limit, ahead()) {
            return Decision::Refused(objection);
        }
        let mut taken = 0;
        for contender in ahead() {
            taken += contender.mode.weight(limit);
            if taken > u64::from(limit) {
                let neighbour = queue.ahead_of(me).next().unwrap_or(contender);
                let Contender { attempt, mode, .. } = neighbour;
                return Decision::WaitOrPoll(WatchTarget::Entry { attempt, mode, version: None });
            }
        }
        if taken + u64::from(count) > u64::from(limit) {
            return Decision::WaitFor(WatchTarget::Queue { revision: queue.revision() });
        }
        let last = queue.iter().next_back().is_none_or(|contender| contender.attempt == me);
        Decision::Granted { announce: (!last).then_some(Mode::Permits { count, limit, granted: true }) }
    }

    fn conflict(&self, queue: &Contenders, mode: Mode) -> Option<String> {
        match mode {
            Mode::Permits { limit, .. } => limit_conflict(limit, queue.iter()),
            Mode::Exclusive | Mode::Shared => None,
        }
    }
}

/// Returns an error message if the first semaphore entry in `ahead` has a different limit.
fn limit_conflict(limit: u32, mut ahead: impl Iterator<Item = Contender>) -> Option<String> {
    let theirs = ahead.find_map(|contender| match contender.mode {
        Mode::Permits { limit, .. } => Some(limit),
        Mode::Exclusive | Mode::Shared => None,
    })?;
    (theirs != limit).then(|| format!("other clients use this semaphore with {theirs} permits, not {limit}"))
}

#[cfg(test)]
#[path = "semaphore_tests.rs"]
mod tests;
