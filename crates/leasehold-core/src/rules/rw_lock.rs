//! The grant rule for read/write locks.
//!
//! # Implementation
//!
//! Readers have shared entries and writers have exclusive entries. Two entries *conflict* unless
//! both are shared. An entry is granted if no entry ahead conflicts with it, and otherwise waits
//! for the nearest conflicting entry. In other words, a reader waits for the nearest writer ahead,
//! and a writer waits for its predecessor.
//!
//! 1. *Mutual exclusion.* The service orders all entries and only ever appends, and a read shows
//!    every existing entry ahead of the caller's. The later of two conflicting entries is therefore
//!    never granted.
//! 2. *Grants stay valid.* Removals are final and modes only change from exclusive to shared, so no
//!    new conflict can appear ahead. A stale read shows extra entries or stricter modes, which at
//!    worst makes an entry wait longer.
//! 3. *No overtaking.* Readers queue behind a waiting writer too, so they cannot starve it. A
//!    non-blocking attempt likewise fails behind a conflicting waiter.
//! 4. *No lost wake-up.* Only entries ahead matter, and they can only be removed or become shared.
//!    A waiter cannot be granted while its nearest conflicting entry is unchanged. A change wakes
//!    the waiter, which then searches for the next conflict.
//! 5. *Wake-ups.* When a writer releases, it wakes either the readers up to the next writer or the
//!    writer directly behind it, and they are granted. A reader only wakes a writer directly behind
//!    it, so if `n` readers release in queue order, only the last one wakes the writer. Readers
//!    never watch other readers.
//! 6. *Wake-ups without a grant.* A writer wakes if its predecessor leaves early or becomes shared.
//!    Readers wake if a *waiting* writer withdraws, and then watch the previous writer.
//! 7. *Downgrade.* The entry becomes shared atomically and keeps its position and token, so no
//!    writer can get in between. The mode change wakes the readers directly behind it. Because
//!    downgrades and releases use the same command channel, dropping a guard mid-downgrade releases
//!    the lock, either after the change or without making it.

use super::{Decision, GrantRule};
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::queue::WatchTarget;

/// The rule that grants an entry if no entry ahead conflicts with it.
pub(crate) struct RwLockRule;

impl GrantRule for RwLockRule {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        let Some(own) = queue.get(me) else { return Decision::NotQueued };

        let excludes = |other: Mode| own.mode != Mode::Shared || other != Mode::Shared;
        match queue.ahead_of(me).find(|ahead| excludes(ahead.mode)) {
            None => Decision::Granted,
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

    const PERMITS: Mode = Mode::Permits { count: 1, limit: 2, marked: false };

    /// Returns `true` if entry `me` may hold the lock. Written independently of the rule.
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
    fn all_small_histories_preserve_exclusion_and_make_progress() {
        for modes in queues_of(&[Mode::Shared, Mode::Exclusive, PERMITS], 4) {
            let model = Model {
                rule: &RwLockRule,
                is_own: |mode| mode != PERMITS,
                entitled,
                compatible,
                downgrades: true,
                sessions: 1,
                // Foreign modes may cause extra wake-ups. The next test counts wake-ups.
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
                sessions: 1,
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
