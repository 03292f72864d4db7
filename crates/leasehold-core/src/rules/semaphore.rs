//! The grant rule of the semaphore.
//!
//! # Implementation
//!
//! One queue; each entry says how many permits it asks for and how many there are, as its owner believes. The rule: an
//! entry **fits**, and is granted, when what it asks for and what everybody ahead of it asks for, granted or not, is no
//! more than there is. An entry ahead that is no entry of a semaphore of that size counts as if it asked for
//! everything.
//!
//! *The limit is never exceeded.* The service orders the entries totally, never puts a new one before an old one, and a
//! look shows everything that is ahead of the one who looks, unless it has gone. Take the last in order of those who
//! hold at some time: all the others are ahead of it, were so when it was granted, and fitted together with it. A look
//! that is older than the queue shows too much ahead and errs towards waiting. With that, whoever holds at the same
//! time believes in the same limit.
//!
//! *No overtaking.* The sums only grow along the queue, so those who fit are the first ones: a request that does not
//! fit keeps everybody behind it waiting, and is served when it is first in line, however large it is.
//!
//! *Differing limits.* The first entry of a semaphore in the queue decides what the limit is. Who believes otherwise is
//! refused and leaves; until it has left it is waited for. That is looked at by those who come, behind whoever is
//! there, so that the one that is configured wrongly is told and not those who hold or wait.
//!
//! # Who waits for what
//!
//! A release may make any number of waiters fit, and must not wake the others. So waiting goes along the queue:
//!
//! * The **first in line**, the first entry that does not fit, watches the queue.
//! * Everybody behind it watches its *neighbour*, the entry next ahead: for its departure, and for its
//!   **announcement**. Whoever is granted while somebody is behind it changes its mode to say so. Who is woken by its
//!   neighbour's announcement sees that everybody ahead fits, and either fits too, is granted and announces itself, or
//!   is the first in line from then on.
//!
//! A release thus wakes the first in line and each announcement the next one: as many as are granted, and one more.
//! (A wait may also end early: on a busy ZooKeeper the next one was counted to be woken up to twice for an announcement.)
//! Announcements decide nothing; whether an entry fits follows from the queue alone.
//!
//! *No lost wake-up.* Let P be the first entry that fits and was not granted yet. Everybody ahead of P fits too, and so
//! was granted. If P has nothing to look at, then what it saw in its last look, in which it did not fit, still stands.
//! If everybody ahead fitted then, P watches the queue, which has not changed, and does not fit now: a contradiction.
//! Otherwise P watches its neighbour N, which did not fit in that look either. N was granted since, by a look at a
//! later state of the queue, in which P was behind it; so N announces, or departs. A newcomer that finds its neighbour
//! granted and silent needs no announcement: it sees by the sums that everybody ahead fits. An entry that gives up in
//! the middle lets at most a run of entries right behind it fit, and wakes the one next behind, with which the run
//! begins.
//!
//! The argument needs that looks show states that the queue has had, in the order in which it had them, and that
//! whoever is granted acts. Neither is quite so: a process may freeze between its grant and its announcement, the
//! service may refuse the announcement, and a look may show a departure before a newcomer that came earlier (a
//! backend's copy of the queue, less the entries that it was told have gone). So waiting for a neighbour is waiting for
//! a *hint*, and the engine looks again by itself: once soon after the enqueue, when no copy is older than the entry,
//! and then slowly. That bounds the delay; nothing is ever granted or lost by a hint.
//!
//! # What it costs
//!
//! A grant with nobody behind is an enqueue and nothing else. A grant with somebody behind writes its announcement,
//! after the permit was handed out. So a run of waiters that one release lets in comes in one after the other, with an
//! announcement in between: permits that are held for less than a round trip or two are not all in use at once while
//! there is a queue. The first in line, and it alone, is also woken for nothing, by each newcomer, by each departure
//! behind it, and by an announcement ahead of it that it did not need: each time one look, which is no request where
//! the backend keeps a copy of the queue and one listing on ZooKeeper. A look steps over the entries ahead until the
//! permits are used up, so no further than there are permits, however long the queue is.

use super::{Decision, GrantRule};
use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode};

/// Grants an entry if its permits and those of all entries ahead are within the limit.
pub(crate) struct SemaphoreRule;

impl GrantRule for SemaphoreRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        let Some(Contender { mode, .. }) = queue.get(me) else { return Decision::NotQueued };
        // The engine asks only for entries that are as it has made them.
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

/// Why a contender that believes in `limit` must not stand behind these.
fn limit_conflict(limit: u32, mut ahead: impl Iterator<Item = Contender>) -> Option<String> {
    let theirs = ahead.find_map(|contender| match contender.mode {
        Mode::Permits { limit, .. } => Some(limit),
        Mode::Exclusive | Mode::Shared => None,
    })?;
    (theirs != limit).then(|| format!("others use it with {theirs} permits, and not with {limit}"))
}

#[cfg(test)]
#[path = "semaphore_tests.rs"]
mod tests;
