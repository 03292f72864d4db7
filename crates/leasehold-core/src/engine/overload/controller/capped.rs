//! The state with a cap, which adjusts it and judges whether it helps; see clauses 2, 4, 5 and 7 of
//! the [controller](super).

use std::time::Duration;

use tokio::time::Instant;

use super::Reply;
use super::backlog::Backlog;
use super::latency::{Latency, Speed};

/// How many slow replies in a row a cut takes. An uneven latency causes shorter runs.
const MIN_RUN: u32 = 16;

/// What a quick reply adds to the cap, which is also its growth per round trip.
const GROWTH: f64 = 0.25;

/// The cap grows to this many times its use plus [`HEADROOM`], so that random arrivals rarely reach
/// it.
const MAX_SLOTS_PER_USE: usize = 2;
const HEADROOM: usize = 3;

/// The cap stays while one caller gives up for this many replies.
const REPLIES_PER_GIVE_UP: i64 = 8;

/// The cap is reviewed after this many times the patience, but at most once per second.
const REVIEW_FACTOR: u32 = 16;
const MIN_REVIEW_PERIOD: Duration = Duration::from_secs(1);

/// The cap expires after this many periods without a review, which means that the calls have
/// stopped.
const EXPIRY_PERIODS: u32 = 2;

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

pub(super) struct Capped {
    slots: f64,
    set_at: Instant,
    cut_at: Instant,
    /// `None` until the first reply since the last cut.
    latency: Option<Latency>,
    backlog: Option<Backlog>,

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

/// What a reply means for the cap.
pub(super) enum Verdict {
    Keep,
    Useless { age: Duration },
}

impl Capped {
    pub(super) fn new(slots: f64, now: Instant) -> Self {
        Self {
            slots,
            set_at: now,
            cut_at: now,
            latency: None,
            backlog: None,
            reviewed_at: now,
            usefulness: 0,
            late_rounds: 0.0,
            timely_replies: 0,
            replies_since_give_up: 0,
            restarts_left: 0,
        }
    }

    pub(super) fn slots(&self) -> usize {
        self.slots as usize
    }

    pub(super) fn latency(&self) -> Option<Duration> {
        self.latency.as_ref().map(|latency| latency.recent)
    }

    pub(super) fn expiry(&self, patience: Duration) -> Instant {
        self.reviewed_at + review_period(patience) * EXPIRY_PERIODS
    }

    /// Reviews the cap if that is due. Returns `false` if it is no longer needed.
    pub(super) fn passes_review(&mut self, patience: Duration, now: Instant) -> bool {
        if now - self.reviewed_at <= review_period(patience) {
            return true;
        }

        let is_needed = self.usefulness > 0 && now < self.expiry(patience);
        self.reviewed_at = now;
        self.usefulness = 0;
        is_needed
    }

    pub(super) fn record_give_up(&mut self) {
        self.usefulness += REPLIES_PER_GIVE_UP;
        self.replies_since_give_up = 0;
    }

    /// Records a reply, and raises or cuts the cap. `in_flight` includes this reply's enqueue.
    pub(super) fn record_reply(&mut self, reply: Reply, patience: Duration, in_flight: usize) -> Verdict {
        let belongs_to_cut_backlog = reply.admitted_at < self.cut_at;
        if belongs_to_cut_backlog {
            return Verdict::Keep;
        }

        let now = reply.received_at;
        let latency = self.latency.get_or_insert(Latency::starting_at(reply.latency()));
        let speed = latency.record(reply.latency(), self.slots, patience);
        self.record_lateness(reply.is_late);
        self.grow(speed, in_flight);

        if self.late_rounds > RESTART_ROUNDS && self.restarts_left > 0 {
            self.start_over(now);
        } else if self.late_rounds > MAX_LATE_ROUNDS {
            return Verdict::Useless { age: now - self.set_at };
        } else if speed.is_slow {
            self.record_slow_reply(reply, patience);
        } else {
            self.backlog = None;
        }
        Verdict::Keep
    }

    fn record_lateness(&mut self, is_late: bool) {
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
    }

    fn grow(&mut self, speed: Speed, in_flight: usize) {
        let is_in_use = self.slots() <= in_flight * MAX_SLOTS_PER_USE + HEADROOM;
        if !speed.is_slow && !speed.is_draining && is_in_use {
            self.slots += GROWTH;
        }
    }

    fn record_slow_reply(&mut self, reply: Reply, patience: Duration) {
        let backlog = Backlog::extend(&mut self.backlog, reply);
        if backlog.replies >= MIN_RUN && backlog.duration > patience {
            let slots = backlog.slots(patience);
            self.cut(slots, reply.received_at);
        }
    }

    fn start_over(&mut self, now: Instant) {
        self.restarts_left -= 1;
        self.late_rounds = 0.0;
        self.cut(1.0, now);
    }

    fn cut(&mut self, slots: f64, now: Instant) {
        self.slots = slots;
        self.cut_at = now;
        self.latency = None;
        self.backlog = None;
    }
}

fn review_period(patience: Duration) -> Duration {
    MIN_REVIEW_PERIOD.max(patience * REVIEW_FACTOR)
}
