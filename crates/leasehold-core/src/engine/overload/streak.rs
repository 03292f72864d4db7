//! Tells a backlog from bad luck.
//!
//! A backlog delays every reply. An uneven latency only delays some, but sooner or later it delays
//! many in a row. How many depends on the service, so we learn that from its earlier streaks.

/// A streak is unusual if chance would produce it less often than this.
const MAX_CHANCE: f64 = 1e-9;

/// A streak of this length is always unusual, which limits how late shedding can begin.
const MAX_LENGTH: u32 = 128;

/// The number of streaks that the average length covers.
const SAMPLES: f64 = 64.0;

/// The slow replies since the last quick one.
pub(super) struct Streak {
    length: u32,
    /// The average length of the earlier streaks, including the empty ones.
    usual_length: f64,
}

impl Default for Streak {
    /// Assumes an uneven latency until the replies show otherwise.
    fn default() -> Self {
        Self { length: 0, usual_length: 1.0 }
    }
}

impl Streak {
    pub(super) fn record_reply(&mut self, is_slow: bool) {
        if is_slow {
            self.length = MAX_LENGTH.min(self.length + 1);
        } else {
            self.usual_length += (f64::from(self.length) - self.usual_length) / SAMPLES;
            self.length = 0;
        }
    }

    /// Ends the streak without counting it as a usual one.
    pub(super) fn discard(&mut self) {
        self.length = 0;
    }

    pub(super) fn is_unusual(&self) -> bool {
        let slow_share = self.usual_length / (self.usual_length + 1.0);
        self.length == MAX_LENGTH || slow_share.powf(self.length.into()) < MAX_CHANCE
    }
}
