//! What a cohort decides by: the entry it has, whose turn it is, and who waits.
//!
//! # Implementation
//!
//! Everything here happens under the lock of [`Members`](super::members::Members), and neither waits nor wakes anybody: what is to be done
//! comes back as a [`Next`] or a [`Task`], for after the lock. A hold that is over is seen here, and told by whoever is outside. The states:
//!
//! ```text
//!            ┌──────────────── turn ended, somebody waits ───────────────┐
//!            ↓                                                           │
//! no stay → turn ── turn ended, nobody waits ──→ idle ── somebody locks ─┘
//!    ↑        └─ turn ended at a limit ─┐         │
//!    └──────────────────────────────────┴─────────┴─ linger over, wanted elsewhere, lost
//! ```
//!
//! Nobody waits for a turn on a stay that is idle, but while it is about to end: whoever comes takes it, unless it may not go on, and then it
//! never may again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::bounds::Cohort;
use super::guard::Turn;
use super::stay::Stay;
use crate::coordinator::HeldGuard;
use crate::error::Error;
use crate::held::Held;
use crate::stats::Recorder;
use crate::token::FencingToken;

/// What somebody who waits is told: his turn, that others were there, or why there will be none.
pub(super) type Answer = Result<Option<Turn>, Error>;

/// Somebody who waits.
pub(super) struct Waiter {
    pub(super) answer: oneshot::Sender<Answer>,
    /// Not for anybody else.
    pub(super) only_if_free: bool,
}

pub(super) struct State {
    cohort: Cohort,
    stats: Arc<Recorder>,
    stay: Option<Stay>,
    /// In the order of their arrival.
    waiting: BTreeMap<u64, Waiter>,
    arrivals: u64,
    /// There is a keeper, which sees to it that somebody who waits gets an answer.
    kept: bool,
}

/// What becomes of somebody who arrives.
pub(super) enum Arrival {
    /// It is his turn.
    Turn(Held),
    /// Others are there, and he does not wait.
    Busy,
    /// He waits on this place. Without a keeper one is to be started, else it is to be woken if it does not know of him.
    Waits { place: u64, start: bool, wake: bool },
    /// The coordinator is shut down.
    Closed,
}

/// What follows from the end of a turn, or from a grant of the service.
pub(super) enum Next {
    Nothing,
    /// It is this one's turn.
    Turn(Waiter, Held),
    /// The entry is to be given up.
    Leave(HeldGuard),
    /// The keeper is to watch the queue.
    Watch,
}

/// Nobody has a turn: others are to be looked for in the queue.
pub(super) struct Rest {
    /// When to look at the state again.
    pub(super) until: Option<Instant>,
    /// The service is to be asked whether somebody else is there.
    pub(super) ask: bool,
    /// How many turns there have been.
    pub(super) turns: u32,
}

/// What is known of others.
pub(super) enum Seen {
    Somebody,
    /// The service was asked when there had been so many turns.
    Nobody {
        turns: u32,
    },
}

/// What the keeper has to do.
pub(super) enum Task {
    /// Somebody waits, and there is no entry.
    Acquire { only_if_free: bool },
    /// Wait for the end of this hold.
    Keep { entry: Held, rest: Option<Rest> },
    /// Give up the entry, and tell the one whose turn it is, if the hold is over.
    Leave(HeldGuard, Option<Held>),
    /// There is nothing to keep.
    End,
}

impl State {
    pub(super) fn new(cohort: Cohort, stats: Arc<Recorder>) -> Self {
        Self { cohort, stats, stay: None, waiting: BTreeMap::new(), arrivals: 0, kept: false }
    }

    /// Somebody wants a turn; `answer` is asked for if he has to wait. On his `place`, if he has been here before.
    pub(super) fn arrive(
        &mut self,
        place: Option<u64>,
        only_if_free: bool,
        answer: impl FnOnce() -> oneshot::Sender<Answer>,
    ) -> Arrival {
        let mut wake = false;
        if let Some(stay) = &mut self.stay {
            let is_free = stay.turn.is_none() && !stay.wanted && self.waiting.is_empty();
            if is_free && stay.goes_on(&self.cohort, Instant::now()) {
                return Arrival::Turn(stay.begin(&self.cohort, &self.stats));
            }
            // Those who wait are told of a shutdown once.
            if stay.is_shut_down() {
                return Arrival::Closed;
            }
            if only_if_free && stay.turn.is_some() && stay.is_held() {
                return Arrival::Busy;
            }
            // The keeper may not know yet that it is about to end.
            wake = stay.turn.is_none();
        }
        if only_if_free && !self.waiting.is_empty() {
            return Arrival::Busy;
        }
        let place = place.unwrap_or_else(|| {
            self.arrivals += 1;
            self.arrivals
        });
        self.waiting.insert(place, Waiter { answer: answer(), only_if_free });
        Arrival::Waits { place, start: !std::mem::replace(&mut self.kept, true), wake }
    }

    /// Somebody does not wait any more; himself, to be dropped after the lock, and whether the keeper is to hear of it.
    pub(super) fn depart(&mut self, place: u64) -> (Option<Waiter>, bool) {
        let waiter = self.waiting.remove(&place);
        (waiter, self.waiting.is_empty() && self.stay.is_none())
    }

    /// Whether the first who waits can have an entry that was acquired so. Who does not wait for others gets none that did.
    pub(super) fn is_wanted(&self, only_if_free: bool) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, first)| only_if_free || !first.only_if_free)
    }

    /// Whether the service has granted the lock, which others of the cohort have now.
    pub(super) fn is_held(&self) -> bool {
        self.stay.is_some()
    }

    /// The service has granted an entry.
    pub(super) fn granted(&mut self, entry: HeldGuard, only_if_free: bool) -> Next {
        if !self.is_wanted(only_if_free) {
            return Next::Leave(entry);
        }
        let stay = self.stay.insert(Stay::new(entry, &self.cohort));
        match self.waiting.pop_first() {
            Some((_, waiter)) => Next::Turn(waiter, stay.begin(&self.cohort, &self.stats)),
            None => self.leave(),
        }
    }

    /// The turn with this token has ended. `settled`: nothing of it is on its way to the service any more.
    pub(super) fn turn_ended(&mut self, token: FencingToken, settled: bool) -> Next {
        let Some(stay) = &mut self.stay else { return Next::Nothing };
        if stay.turn.as_ref().is_none_or(|turn| turn.fencing_token() != token) {
            // Its entry is gone.
            return Next::Nothing;
        }
        stay.turn = None;
        let now = Instant::now();
        if !settled || !stay.goes_on(&self.cohort, now) {
            return self.leave();
        }
        if let Some((_, waiter)) = self.waiting.pop_first() {
            return Next::Turn(waiter, stay.begin(&self.cohort, &self.stats));
        }
        if self.cohort.linger.is_zero() || stay.wanted {
            return self.leave();
        }
        stay.rest(now);
        if stay.watched { Next::Nothing } else { Next::Watch }
    }

    fn leave(&mut self) -> Next {
        self.stay.take().map_or(Next::Nothing, |stay| Next::Leave(stay.entry))
    }

    /// The keeper has looked at the queue of this entry.
    pub(super) fn seen(&mut self, entry: &Held, seen: &Seen) {
        let Some(stay) = &mut self.stay else { return };
        if stay.entry.held().fencing_token() == entry.fencing_token() {
            match seen {
                Seen::Somebody => stay.found_others(),
                Seen::Nobody { turns } => stay.found_alone(*turns),
            }
        }
    }

    /// What the keeper has to do now.
    pub(super) fn task(&mut self) -> Task {
        let Some(stay) = &mut self.stay else {
            return match self.waiting.first_key_value() {
                Some((_, first)) => Task::Acquire { only_if_free: first.only_if_free },
                None => {
                    self.kept = false;
                    Task::End
                }
            };
        };
        let (entry, now) = (stay.entry.held().clone(), Instant::now());
        let is_idle = stay.turn.is_none();
        let (until, ask_at) = stay.lingers(&self.cohort);
        let is_over =
            stay.wanted || until.is_some_and(|until| until <= now) || !stay.goes_on(&self.cohort, now);
        if !stay.is_held() || is_idle && is_over {
            let turn = stay.turn.take();
            return match self.leave() {
                Next::Leave(entry) => Task::Leave(entry, turn),
                _ => Task::End,
            };
        }
        stay.watched = is_idle;
        // Not before the rest has lasted for so long: somebody may have had a turn since it was looked at last.
        let ask = ask_at.is_some_and(|ask_at| ask_at <= now);
        let rest = Rest { until: if ask { until } else { ask_at.or(until) }, ask, turns: stay.turns };
        Task::Keep { entry, rest: is_idle.then_some(rest) }
    }

    /// Those who wait are to be told something else than a turn: all, or only who does not wait for others.
    pub(super) fn dismiss(&mut self, only_tries: bool) -> Vec<Waiter> {
        let waiting = std::mem::take(&mut self.waiting);
        let (dismissed, staying) =
            waiting.into_iter().partition(|(_, waiter)| !only_tries || waiter.only_if_free);
        self.waiting = staying;
        let dismissed: BTreeMap<u64, Waiter> = dismissed;
        dismissed.into_values().collect()
    }

    /// The keeper is gone with its runtime.
    pub(super) fn abandoned(&mut self) -> Vec<Waiter> {
        self.kept = false;
        self.dismiss(false)
    }
}
