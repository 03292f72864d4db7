//! The grant rule of the read/write lock.
//!
//! # Implementation
//!
//! One queue; a reader's entry is shared, a writer's exclusive. The rule: an entry is granted when no entry ahead of it
//! excludes it, else it waits for the nearest one that does. Two shared entries do not exclude each other, any other
//! two do. So a reader waits for the nearest writer ahead, and a writer for the entry next ahead.
//!
//! *Exclusion.* The service orders the entries of a queue totally and never puts a new one before an old one, and a
//! look shows everything that is ahead of the one who looks, unless it has gone. So of two entries that exclude each
//! other the later one is not granted before the earlier one has gone, whoever looks when. Going is final, and the only
//! change of a mode that is ever made is the one from exclusive to shared: what did not exclude an entry when that was
//! granted never will. A look that is older than the queue shows too much ahead or too strict a mode, and errs towards
//! waiting.
//!
//! *No overtaking.* A reader waits for a writer that waits itself, so readers that come after a writer are granted
//! after it, however many they are: no stream of readers starves a writer. A try is made only behind entries none of
//! which excludes it, those that wait included.
//!
//! *No lost wake-up.* Only what is ahead decides, and it changes only by an entry that goes or turns shared. While the
//! nearest entry ahead that excludes me stands as it was seen, I am not granted; when it does not, I am woken, and look
//! for the next one. What comes in behind it stands behind me.
//!
//! *Who is woken.* When a writer gives the lock up, the readers behind it up to the next writer: all of them are
//! granted. Or else the writer that is next. A reader that gives up wakes at most the writer right behind it, and
//! nobody when a reader follows: of `n` readers that release in the order of the queue, the last one alone wakes the
//! writer. Readers never watch each other. Woken and not granted are: a writer whose neighbour went out of turn or
//! turned shared, and the readers behind a writer that gives up *waiting*, which have to find the writer before it.
//!
//! *Downgrade.* The holder's entry turns shared in one step of the service, and keeps its place and its token. At no
//! moment is there no entry, so no writer comes in between; the readers right behind wait for its mode and are woken.
//! The command goes the way of the release, so that a guard dropped at the await gives the hold up after the change, or
//! without it.

use super::{Decision, GrantRule};
use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, Contenders, Mode};

/// Grants an entry if no entry ahead excludes it.
pub(crate) struct RwLockRule;

impl GrantRule for RwLockRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        let Some(own) = queue.get(me) else { return Decision::NotQueued };
        let excludes = |other: Mode| own.mode != Mode::Shared || other != Mode::Shared;
        match queue.ahead_of(me).find(|ahead| excludes(ahead.mode)) {
            None => Decision::GRANTED,
            Some(ahead) => Decision::WaitFor(WatchTarget::Entry {
                attempt: ahead.attempt,
                mode: ahead.mode,
                version: None,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::model_checker::{Model, queues_of};

    const PERMITS: Mode = Mode::Permits { count: 1, limit: 2, granted: false };

    /// Who may hold, said in another way than the rule says it: by pairs.
    fn entitled(modes: &[Mode], me: usize) -> bool {
        match modes[me] {
            Mode::Shared => modes[..me].iter().all(|mode| *mode == Mode::Shared),
            _ => me == 0,
        }
    }

    fn compatible(holders: &[Mode]) -> bool {
        holders.len() <= 1 || holders.iter().all(|mode| *mode == Mode::Shared)
    }

    #[test]
    fn every_history_of_small_queues_excludes_and_makes_progress() {
        for modes in queues_of(&[Mode::Shared, Mode::Exclusive, PERMITS], 4) {
            let model = Model {
                rule: &RwLockRule,
                is_own: |mode| mode != PERMITS,
                entitled,
                compatible,
                downgrades: true,
                announcements_get_lost: false,
                // A mode that is none of this lock's may be woken for nothing; readers and writers are counted below.
                max_woken_by_withdrawal: |_, _| usize::MAX,
            };
            model.explore(&modes);
        }
    }

    #[test]
    fn withdrawal_wakes_only_the_next_writer_or_adjacent_readers() {
        for modes in queues_of(&[Mode::Shared, Mode::Exclusive], 5) {
            let model = Model {
                rule: &RwLockRule,
                is_own: |_| true,
                entitled,
                compatible,
                downgrades: false,
                announcements_get_lost: false,
                max_woken_by_withdrawal: |modes, leaving| match modes[leaving] {
                    Mode::Shared => {
                        usize::from(modes.get(leaving + 1).is_some_and(|next| *next != Mode::Shared))
                    }
                    _ => {
                        let readers = modes[leaving + 1..].iter().take_while(|mode| **mode == Mode::Shared);
                        readers.count().max(1)
                    }
                },
            };
            model.explore(&modes);
        }
    }
}
