//! The delays between the loads of a replica that receives no notifications.
//!
//! The delay is a quarter of the expected wait. The expected wait is the number of entries ahead,
//! multiplied by the time that an entry has needed to leave so far. So a waiter polls seldom at the
//! end of a long queue, and often just before its turn.

use std::time::Duration;

use tokio::time::Instant;

const MIN_DELAY: Duration = Duration::from_millis(1);

/// The longest delay while a caller waits.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(100);

/// The delay while only holders and observers use the replica.
pub(super) const BACKGROUND_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct PollSchedule {
    /// The start of the last load.
    pub(super) loaded_at: Instant,
    /// The start of the current wait, and the most entries ahead since then.
    wait: (Instant, usize),
}

impl PollSchedule {
    pub(super) fn new() -> Self {
        Self { loaded_at: Instant::now(), wait: (Instant::now(), 0) }
    }

    /// Returns the delay after the last load, for a caller that began to wait at `since`.
    pub(super) fn delay(&mut self, since: Instant, entries_ahead: usize) -> Duration {
        let at_most = if self.wait.0 == since { self.wait.1.max(entries_ahead) } else { entries_ahead };
        self.wait = (since, at_most);
        let per_entry = self.loaded_at.saturating_duration_since(since).as_secs_f64()
            / (at_most - entries_ahead + 1) as f64;
        let delay = per_entry * entries_ahead.max(1) as f64 / 4.0;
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
