//! The polling interval for a replica that doesn't receive notifications.
//!
//! The interval is a quarter of the expected waiting time, which is the number of entries ahead
//! multiplied by the average time that entries have taken to leave so far. As a result, a waiter
//! polls rarely at the back of a long queue and frequently just before its turn.

use std::time::Duration;

use tokio::time::Instant;

const MIN_DELAY: Duration = Duration::from_millis(1);

/// The longest delay while a caller waits.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(100);

/// The delay while only holders and observers use the replica.
pub(super) const BACKGROUND_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct PollSchedule {
    /// When the last load started.
    pub(super) loaded_at: Instant,
    /// When the caller started waiting.
    waiting_since: Instant,
    /// The highest number of entries ahead since the caller started waiting.
    most_ahead: usize,
}

impl PollSchedule {
    pub(super) fn new() -> Self {
        Self { loaded_at: Instant::now(), waiting_since: Instant::now(), most_ahead: 0 }
    }

    /// Returns the delay after the last load, for a caller that began to wait at `since`.
    pub(super) fn delay(&mut self, since: Instant, entries_ahead: usize) -> Duration {
        if self.waiting_since == since {
            self.most_ahead = self.most_ahead.max(entries_ahead);
        } else {
            self.waiting_since = since;
            self.most_ahead = entries_ahead;
        }

        let waited = self.loaded_at.saturating_duration_since(since);
        let entries_gone = self.most_ahead - entries_ahead;
        let per_entry = waited.as_secs_f64() / (entries_gone + 1) as f64;
        let expected_wait = per_entry * entries_ahead.max(1) as f64;

        let delay = expected_wait / 4.0;
        Duration::from_secs_f64(delay.min(MAX_DELAY.as_secs_f64())).max(MIN_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_a_quarter_of_the_expected_wait() {
        let mut schedule = PollSchedule::new();
        let since = Instant::now();

        // Milliseconds waited, entries ahead, milliseconds until the next load.
        let rows = [(0, 20, 1), (4, 20, 20), (44, 10, 10), (80, 1, 1), (1_600, 1, 20), (60_000, 1, 100)];
        for (waited, ahead, expected) in rows {
            schedule.loaded_at = since + Duration::from_millis(waited);
            let delay = schedule.delay(since, ahead).as_secs_f64() * 1000.0;
            assert_eq!(delay.round(), f64::from(expected), "after {waited} ms");
        }

        let next_wait = schedule.loaded_at + Duration::from_secs(1);
        assert_eq!(schedule.delay(next_wait, 50), MIN_DELAY, "a new caller gets a load at once");
    }
}
