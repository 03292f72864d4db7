//! Tells slow replies from quick ones; see clause 3 of the [controller](super).

use std::time::Duration;

use super::{PROMPT_DIVISOR, blend};

/// The most replies that the average covers.
const MAX_SAMPLES: f64 = 8.0;

/// The latency is falling if the average beats the fastest one by more than this part of it.
const DRAINING_DIVISOR: u32 = 1000;

/// A service is *near* if this many of its fastest round trips fit into the patience.
const NEAR_ROUND_TRIPS: u32 = 2;

/// How many times the fastest latency a slow reply takes. On a distant service, shedding has little
/// to gain and an uneven latency much to lose.
const SLOW_IF_NEAR: f64 = 1.5;
const SLOW_IF_DISTANT: f64 = 2.0;

/// The latency since the last cut.
pub(super) struct Latency {
    /// The average of about one round trip's replies.
    pub(super) recent: Duration,
    /// The lowest of those averages.
    fastest: Duration,
}

/// How a reply's latency compares with the earlier ones.
#[derive(Clone, Copy)]
pub(super) struct Speed {
    pub(super) is_slow: bool,
    /// `true` if the latency is still falling, because the service is clearing a backlog.
    pub(super) is_draining: bool,
}

impl Latency {
    pub(super) fn starting_at(sample: Duration) -> Self {
        Self { recent: sample, fastest: Duration::MAX }
    }

    /// Adds a reply to the average, and judges it. The cap has this many `slots`.
    pub(super) fn record(&mut self, sample: Duration, slots: f64, patience: Duration) -> Speed {
        self.recent = blend(self.recent, sample, slots.min(MAX_SAMPLES));
        let is_draining = self.recent < self.fastest - self.fastest / DRAINING_DIVISOR;
        self.fastest = self.fastest.min(self.recent);

        let is_near = self.fastest * NEAR_ROUND_TRIPS < patience;
        let limit = self.fastest.mul_f64(if is_near { SLOW_IF_NEAR } else { SLOW_IF_DISTANT });
        Speed { is_slow: sample > limit && sample > patience / PROMPT_DIVISOR, is_draining }
    }
}
