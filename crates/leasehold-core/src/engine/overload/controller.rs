//! Decides on the cap, going by the replies and by the callers that give up.
//!
//! A service that is merely slow looks much like an overloaded one, and a cap harms it. The rules
//! and constants here are delicate, so run the `shedding` tests of the engine with
//! `LEASEHOLD_NIGHTLY=1` after changing any of them.
//!
//! # Implementation
//!
//! 1. **There is no cap until most replies have been slow and too late for a whole *patience***,
//!    which is the average wait of the callers that gave up. A pause, a lost reply or a distant
//!    service doesn't qualify, because its late replies are few, arrive together or aren't slow.
//!    Nor does an uneven latency, because the latest replies must also form an unusual [`Streak`].
//! 2. **A *cut* sets the cap** to the number of replies that just arrived in an eighth of the
//!    patience. Each quick reply raises it, and it is cut again once every reply has been slow for
//!    a whole patience. The processes of a fleet see the same backlog, so they cut together.
//! 3. **A reply is slow if it takes much longer than the fastest ones since the last cut**, and a
//!    third of the patience. Each cut forgets the fastest ones, so an outdated latency causes one
//!    needless cut, and the cap then grows without bound on a service that is merely distant.
//! 4. **The cap is lifted once few callers give up.**
//! 5. **A cap that doesn't help is lifted too, and none is set for a while.** If replies stay too
//!    late for several round trips, then the service is slow for another reason. Deferring calls
//!    saves none of them, and keeps dropped `SingleFlight` calls from filling the cache.
//! 6. **A small cap that has helped first starts over, twice at most**, from a single slot. In a
//!    large fleet, each process gets too few replies to cut in time, and one that lifted its cap
//!    would make everyone else's replies late too. The cap loses this right once it grows large or
//!    stops shedding, or it would outlive every slow spell of a healthy service.

use std::time::Duration;

use tokio::time::Instant;

use super::streak::Streak;

/// By how many the slow and late replies must outnumber the others for the first cut.
const MAJORITY: u32 = 4;

/// How many slow replies in a row a later cut takes. An uneven latency causes shorter runs.
const MIN_RUN: u32 = 16;

/// What a quick reply adds to the cap, which is also its growth per round trip.
const GROWTH: f64 = 0.25;

/// The cap grows to twice its use plus this, so that random arrivals rarely reach it.
const HEADROOM: usize = 3;

/// The most replies that the average latency covers.
const LATENCY_SAMPLES: f64 = 8.0;

/// The number of callers that the average patience covers.
const PATIENCE_SAMPLES: f64 = 16.0;

/// The cap stays while one caller gives up for this many replies.
const REPLIES_PER_GIVE_UP: i64 = 8;

/// The cap is reviewed after this many times the patience, but at most once per second.
const REVIEW_FACTOR: u32 = 16;
const MIN_REVIEW_PERIOD: Duration = Duration::from_secs(1);

/// After this many round trips of late replies, a cap counts as useless. Clearing a real backlog
/// takes fewer.
const MAX_LATE_ROUNDS: f64 = 4.0;

/// A cap has helped if this many replies in a row have been in time, while other callers gave up.
const HELPFUL_RUN: u32 = 16;

/// After this many round trips of late replies, a cap that has helped starts over.
const RESTART_ROUNDS: f64 = 2.0;

/// A larger cap gets enough replies for a cut before it would start over.
const MAX_RESTART_SLOTS: f64 = MIN_RUN as f64 / RESTART_ROUNDS;

/// How often a cap may start over without helping again.
const MAX_RESTARTS: u32 = 2;

/// After a useless cap, there is none for this many times its age, up to [`MAX_REST`].
const REST_FACTOR: u32 = 8;
const MAX_REST: Duration = Duration::from_secs(80);

#[derive(Default)]
pub(super) struct Controller {
    patience: Duration,
    gave_up_at: Option<Instant>,
    /// `None` until the first reply since the last cut.
    latency: Option<Latency>,
    backlog: Option<Backlog>,
    /// Only covers the replies that arrive without a cap.
    streak: Streak,
    cap: Option<Cap>,
    /// No cap is set before this time.
    rests_until: Option<Instant>,
}

struct Latency {
    /// The average of about one round trip's replies.
    recent: Duration,
    /// The lowest average since the last cut.
    fastest: Duration,
}

/// How a reply's latency compares with the earlier ones.
#[derive(Clone, Copy)]
struct Speed {
    is_slow: bool,
    /// `true` if the latency is still falling, because the service is clearing a backlog.
    is_draining: bool,
}

/// A run of mostly slow replies.
struct Backlog {
    since: Instant,
    replies: u32,
    /// By how many the slow replies outnumber the others. The run ends at zero.
    majority: u32,
}

struct Cap {
    slots: f64,
    set_at: Instant,
    cut_at: Instant,
    reviewed_at: Instant,
    /// Positive if many callers have given up since the last review.
    usefulness: i64,
    /// The recent excess of late replies over the others, in round trips.
    late_rounds: f64,
    /// The number of replies since the last late one.
    timely_replies: u32,
    replies_since_give_up: u32,
    restarts_left: u32,
}

impl Controller {
    /// Returns how many enqueues may be unanswered, if there is a limit.
    pub(super) fn cap(&self) -> Option<usize> {
        self.cap.as_ref().map(|cap| cap.slots as usize)
    }

    /// Returns how long the callers that give up usually wait.
    pub(super) fn patience(&self) -> Duration {
        self.patience
    }

    pub(super) fn latency(&self) -> Option<Duration> {
        self.latency.as_ref().map(|latency| latency.recent)
    }

    /// Returns when a review will lift the cap, unless there is another one before.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.cap.as_ref().map(|cap| cap.reviewed_at + self.review_period() * 2)
    }

    fn review_period(&self) -> Duration {
        MIN_REVIEW_PERIOD.max(self.patience * REVIEW_FACTOR)
    }

    /// Lifts a cap that is no longer needed; see clause 4.
    pub(super) fn review(&mut self, now: Instant) {
        let Some(cap) = &self.cap else { return };
        let age = now - cap.reviewed_at;
        let period = self.review_period();
        if age <= period {
            return;
        }

        match &mut self.cap {
            Some(cap) if cap.usefulness > 0 && age < period * 2 => {
                cap.reviewed_at = now;
                cap.usefulness = 0;
            }
            _ => self.lift(),
        }
    }

    /// Records a caller that has given up before its reply.
    pub(super) fn record_give_up(&mut self, waited: Duration, now: Instant) {
        let previous = self.gave_up_at.replace(now);
        let is_recent = previous.is_some_and(|time| now - time < self.patience * 2);

        self.patience = match &mut self.cap {
            Some(cap) => {
                cap.usefulness += REPLIES_PER_GIVE_UP;
                cap.replies_since_give_up = 0;

                // One caller that has waited for hours must not make everyone wait longer.
                let longest = self.patience * 4 + Duration::from_millis(1);
                blend(self.patience, waited.min(longest), PATIENCE_SAMPLES)
            }
            None if is_recent => blend(self.patience, waited, PATIENCE_SAMPLES),
            None => waited,
        };
    }

    /// Records a reply, and raises, cuts or lifts the cap. `in_flight` includes this reply's
    /// enqueue.
    pub(super) fn record_reply(
        &mut self,
        admitted_at: Instant,
        now: Instant,
        is_late: bool,
        in_flight: usize,
    ) {
        let belongs_to_cut_backlog = self.cap.as_ref().is_some_and(|cap| admitted_at < cap.cut_at);
        if belongs_to_cut_backlog {
            return;
        }

        let speed = self.record_latency(now - admitted_at);
        let backlog = self.backlog.get_or_insert(Backlog { since: now, replies: 0, majority: 0 });
        backlog.replies += 1;
        backlog.majority = match self.cap {
            None if speed.is_slow && is_late => MAJORITY.min(backlog.majority + 1),
            None => backlog.majority.saturating_sub(1),
            Some(_) if speed.is_slow => backlog.replies,
            Some(_) => 0,
        };

        if let Some(cap) = &mut self.cap {
            cap.record_reply(speed, is_late, in_flight);
            if cap.late_rounds > RESTART_ROUNDS && cap.restarts_left > 0 {
                cap.restarts_left -= 1;
                cap.late_rounds = 0.0;
                return self.cut(1.0, now);
            }
            if cap.late_rounds > MAX_LATE_ROUNDS {
                self.rests_until = Some(now + MAX_REST.min((now - cap.set_at) * REST_FACTOR));
                return self.lift();
            }
        } else {
            self.streak.record_reply(speed.is_slow);
        }

        let is_resting = self.rests_until.is_some_and(|time| now < time);
        if backlog.majority == 0 || is_resting {
            self.backlog = None;
            return;
        }

        let is_long_enough = match self.cap {
            None => backlog.majority >= MAJORITY && self.streak.is_unusual(),
            Some(_) => backlog.majority >= MIN_RUN,
        };
        let duration = now - backlog.since;
        if is_long_enough && duration > self.patience {
            let slots = 1.0 + f64::from(backlog.replies) * (self.patience / 8).div_duration_f64(duration);
            self.cut(slots, now);
        }
    }

    /// Adds a reply to the average latency, and judges it; see clause 3.
    fn record_latency(&mut self, sample: Duration) -> Speed {
        let samples = self.cap.as_ref().map_or(LATENCY_SAMPLES, |cap| cap.slots.min(LATENCY_SAMPLES));
        let latency = self.latency.get_or_insert(Latency { recent: sample, fastest: Duration::MAX });
        latency.recent = blend(latency.recent, sample, samples);
        let is_draining = latency.recent < latency.fastest - latency.fastest / 1000;
        latency.fastest = latency.fastest.min(latency.recent);

        // On a distant service, shedding has little to gain and an uneven latency much to lose.
        let fastest = latency.fastest;
        let margin = if fastest * 2 < self.patience { fastest / 2 } else { fastest };
        Speed { is_slow: sample > fastest + margin && sample > self.patience / 3, is_draining }
    }

    fn cut(&mut self, slots: f64, now: Instant) {
        let new = Cap {
            slots,
            set_at: now,
            cut_at: now,
            reviewed_at: now,
            usefulness: 0,
            late_rounds: 0.0,
            timely_replies: 0,
            replies_since_give_up: 0,
            restarts_left: 0,
        };
        let cap = self.cap.get_or_insert(new);
        cap.slots = slots;
        cap.cut_at = now;

        self.latency = None;
        self.backlog = None;
        self.streak.discard();
    }

    fn lift(&mut self) {
        self.cap = None;
        self.backlog = None;
    }
}

impl Cap {
    fn record_reply(&mut self, speed: Speed, is_late: bool, in_flight: usize) {
        self.usefulness -= 1;

        let change = if is_late { 1.0 } else { -1.0 };
        self.late_rounds = (self.late_rounds + change / self.slots).max(0.0);

        self.timely_replies = if is_late { 0 } else { self.timely_replies.saturating_add(1) };
        self.replies_since_give_up = self.replies_since_give_up.saturating_add(1);
        if self.slots > MAX_RESTART_SLOTS || self.replies_since_give_up >= HELPFUL_RUN {
            self.restarts_left = 0;
        } else if self.timely_replies >= HELPFUL_RUN {
            self.restarts_left = MAX_RESTARTS;
        }

        let is_in_use = self.slots as usize <= in_flight * 2 + HEADROOM;
        if !speed.is_slow && !speed.is_draining && is_in_use {
            self.slots += GROWTH;
        }
    }
}

/// Moves an average that covers about this many `samples` towards a new `sample`.
fn blend(average: Duration, sample: Duration, samples: f64) -> Duration {
    let average = average.as_secs_f64();
    Duration::from_secs_f64(average + (sample.as_secs_f64() - average) / samples)
}
