//! Decides on the cap, going by the replies and by the callers that give up.
//!
//! A service that is merely slow looks much like an overloaded one, and a cap harms it. The rules
//! and constants here are delicate, so run the `shedding` tests of the engine with
//! `LEASEHOLD_NIGHTLY=1` after changing any of them. Each clause has a mutant in `ci/mutants`.
//!
//! # Implementation
//!
//! The controller is either [`Uncapped`] or [`Capped`], and only the *patience* carries over from
//! one state to the next. That is the average wait of the callers that gave up.
//!
//! A reply is *late* if its caller has given up and the service is to blame. It isn't to blame if
//! the reply was quick enough for the caller and [`Limiter::can_grow`] says that the wait for a
//! slot will soon be over, so the limiter's constants affect these rules too.
//!
//! 1. **There is no cap until the service has fallen far behind.** For a whole patience, every
//!    reply must have taken twice the patience or have queued before it was sent, and a third of
//!    them must be late. A backlog soon grows that far, whereas a slow service that still serves
//!    some callers doesn't. Replies don't count if they were judged by a much shorter patience.
//! 2. **A *cut* sets the cap** to the number of replies that just arrived in an eighth of the
//!    patience. Each quick reply raises it, and it is cut again once every reply has been slow for
//!    a whole patience. The processes of a fleet see the same backlog, so they cut together.
//! 3. **A reply is slow if it takes much longer than the fastest ones since the last cut**, and a
//!    third of the patience. Each cut forgets the fastest ones, so an outdated latency causes one
//!    needless cut, and the cap then grows without bound on a service that is merely distant.
//! 4. **The cap is lifted once few callers give up.**
//! 5. **A cap that doesn't help is lifted too, and a *rest* follows**, in which none is set. If
//!    replies stay late for several round trips, then the service is slow for another reason.
//!    Deferring calls saves none of them, and keeps dropped `SingleFlight` calls from filling the
//!    cache.
//! 6. **Prompt replies end a rest.** They show that the slow spell is over, so the next backlog may
//!    be a real overload.
//! 7. **A small cap that has helped first starts over, twice at most**, from a single slot. In a
//!    large fleet, each process gets too few replies to cut in time, and one that lifted its cap
//!    would make everyone else's replies late too. The cap loses this right once it grows large or
//!    stops shedding, or it would outlive every slow spell of a healthy service.
//!
//! [`Limiter::can_grow`]: crate::engine::limiter::Limiter::can_grow

mod backlog;
mod capped;
mod latency;
mod uncapped;

use std::time::Duration;

use tokio::time::Instant;

use self::capped::{Capped, Verdict};
use self::uncapped::Uncapped;

/// The number of callers that the average patience covers.
const PATIENCE_SAMPLES: f64 = 16.0;

/// Without a cap, the patience is forgotten if no caller gives up for this many times as long.
const PATIENCE_MEMORY: u32 = 2;

/// Under a cap, a wait counts as this many times the patience at most, so that one caller that has
/// waited for hours doesn't make everyone wait longer.
const MAX_WAIT_FACTOR: u32 = 4;

/// Added to that limit, so that a patience of zero can grow.
const MAX_WAIT_MARGIN: Duration = Duration::from_millis(1);

/// A reply is *prompt* if the patience is this many times as long.
const PROMPT_DIVISOR: u32 = 3;

#[derive(Default)]
pub(super) struct Controller {
    patience: Duration,
    gave_up_at: Option<Instant>,
    state: State,
}

enum State {
    Uncapped(Uncapped),
    Capped(Capped),
}

impl Default for State {
    fn default() -> Self {
        Self::Uncapped(Uncapped::default())
    }
}

/// The service's reply to an enqueue.
#[derive(Clone, Copy)]
pub(super) struct Reply {
    pub(super) admitted_at: Instant,
    pub(super) received_at: Instant,
    /// `true` if a backlog may have cost the caller its result.
    pub(super) is_late: bool,
    /// `true` if the request had to wait before it was sent.
    pub(super) has_queued: bool,
}

impl Reply {
    fn latency(&self) -> Duration {
        self.received_at - self.admitted_at
    }
}

impl Controller {
    /// Returns how many enqueues may be unanswered, if there is a limit.
    pub(super) fn cap(&self) -> Option<usize> {
        self.capped().map(Capped::slots)
    }

    /// Returns how long the callers that give up usually wait.
    pub(super) fn patience(&self) -> Duration {
        self.patience
    }

    /// Returns the recent latency under the cap.
    pub(super) fn latency(&self) -> Option<Duration> {
        self.capped()?.latency()
    }

    /// Returns when a review will lift the cap, unless there is another one before.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.capped().map(|capped| capped.expiry(self.patience))
    }

    /// Lifts a cap that is no longer needed; see clause 4.
    pub(super) fn review(&mut self, now: Instant) {
        if let State::Capped(capped) = &mut self.state
            && !capped.passes_review(self.patience, now)
        {
            self.state = State::default();
        }
    }

    /// Records a caller that has given up before its reply.
    pub(super) fn record_give_up(&mut self, waited: Duration, now: Instant) {
        let previous = self.gave_up_at.replace(now);
        let is_recent = previous.is_some_and(|time| now - time < self.patience * PATIENCE_MEMORY);

        self.patience = match &mut self.state {
            State::Capped(capped) => {
                capped.record_give_up();
                let longest = self.patience * MAX_WAIT_FACTOR + MAX_WAIT_MARGIN;
                blend(self.patience, waited.min(longest), PATIENCE_SAMPLES)
            }
            State::Uncapped(_) if is_recent => blend(self.patience, waited, PATIENCE_SAMPLES),
            State::Uncapped(uncapped) => {
                uncapped.replace_patience(self.patience, waited);
                waited
            }
        };
    }

    /// Records a reply, which may set, raise, cut or lift the cap. `in_flight` includes this
    /// reply's enqueue.
    pub(super) fn record_reply(&mut self, reply: Reply, in_flight: usize) {
        match &mut self.state {
            State::Uncapped(uncapped) => {
                if let Some(slots) = uncapped.record_reply(reply, self.patience) {
                    self.state = State::Capped(Capped::new(slots, reply.received_at));
                }
            }
            State::Capped(capped) => match capped.record_reply(reply, self.patience, in_flight) {
                Verdict::Keep => {}
                Verdict::Useless { age } => {
                    self.state = State::Uncapped(Uncapped::resting(age, reply.received_at));
                }
            },
        }
    }

    fn capped(&self) -> Option<&Capped> {
        match &self.state {
            State::Capped(capped) => Some(capped),
            State::Uncapped(_) => None,
        }
    }
}

/// Moves an average that covers about this many `samples` towards a new `sample`.
fn blend(average: Duration, sample: Duration, samples: f64) -> Duration {
    let average = average.as_secs_f64();
    Duration::from_secs_f64(average + (sample.as_secs_f64() - average) / samples)
}
