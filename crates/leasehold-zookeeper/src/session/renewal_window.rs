//! From which time a ZooKeeper session may be counted as renewed.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::Timestamp;

/// How many acknowledged renewals may wait for their proof within one tick. A renewal that follows another one
/// more closely is left out, which only makes the answer older.
const CANDIDATES_PER_TICK: u32 = 32;

/// Tells which acknowledged request has provably reached the leader's session table.
///
/// An answer to a ping proves nothing: the server that the client is connected to gives it by itself. An answer to a `sync` proves that this server was in
/// contact with its leader. But the leader renews the session only when the server's next relay of renewals arrives, which happens twice a tick.
///
/// So a later request proves an earlier one. These are the rules, for a server in contact with the real leader, and for one that still follows a deposed leader:
///
/// 1. The relay goes ahead of the later request on the same ordered connection to the leader, if the later one is sent half a tick after the *answer* to the earlier one.
/// 2. A deposed leader goes on answering until it notices, up to a tick after it wakes. So the later request is sent a tick after the *sending* of a `sync`. A `sync` that a
///    frozen leader has kept waiting was sent before another leader could begin, and a new leader counts the TTL of every session anew.
/// 3. A new connection of the session renews it at the leader before it is answered. It may have been made while another leader had begun already. So the tick
///    counts from its answer.
#[derive(Debug)]
pub(crate) struct RenewalWindow {
    tick: Duration,
    proven: Option<Timestamp>,
    /// When each was sent, and from when on another request proves it.
    candidates: VecDeque<(Timestamp, Timestamp)>,
}

impl RenewalWindow {
    pub(crate) fn new(tick: Duration) -> Self {
        Self { tick, proven: None, candidates: VecDeque::new() }
    }

    /// Notes an acknowledged `sync`. Returns the time that the TTL counts from, once there is one. It never goes back.
    pub(crate) fn on_synced(&mut self, sent_at: Timestamp, answered_at: Timestamp) -> Option<Timestamp> {
        self.on_acknowledged(sent_at, (sent_at + self.tick).max(answered_at + self.tick / 2))
    }

    /// Notes a new connection of the session. Returns what [`on_synced`](Self::on_synced) returns.
    pub(crate) fn on_connected(&mut self, sent_at: Timestamp, answered_at: Timestamp) -> Option<Timestamp> {
        self.on_acknowledged(sent_at, answered_at + self.tick)
    }

    fn on_acknowledged(&mut self, sent_at: Timestamp, provable_from: Timestamp) -> Option<Timestamp> {
        while let Some(&(sent, provable_from)) = self.candidates.front() {
            if provable_from > sent_at {
                break;
            }
            self.proven = self.proven.max(Some(sent));
            self.candidates.pop_front();
        }
        let spaced = |last: &(Timestamp, Timestamp)| sent_at >= last.0 + self.tick / CANDIDATES_PER_TICK;
        if self.candidates.back().is_none_or(spaced) {
            self.candidates.push_back((sent_at, provable_from));
        }
        self.proven
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::Clock;

    const TICK: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Timestamp {
        Clock::manual().0.now() + Duration::from_millis(ms)
    }

    /// Acknowledges a request that was answered at once.
    fn acknowledged(window: &mut RenewalWindow, ms: u64) -> Option<Timestamp> {
        window.on_synced(at(ms), at(ms))
    }

    #[test]
    fn a_renewal_counts_once_one_sent_a_tick_later_is_acknowledged() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(acknowledged(&mut window, 0), None, "one acknowledgement proves nothing");
        assert_eq!(acknowledged(&mut window, 200), None);
        assert_eq!(acknowledged(&mut window, 499), None);
        assert_eq!(acknowledged(&mut window, 500), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 698), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 999), Some(at(499)), "the newest that is a tick older");
    }

    /// The relay may not have gone when the next request is sent.
    #[test]
    fn a_sync_that_was_answered_late_is_proven_half_a_tick_later() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(window.on_synced(at(0), at(490)), None);
        assert_eq!(acknowledged(&mut window, 500), None);
        assert_eq!(acknowledged(&mut window, 740), Some(at(0)));
    }

    /// A frozen leader answers when it wakes, and may have been deposed meanwhile.
    #[test]
    fn a_new_connection_is_proven_a_tick_after_its_answer() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(window.on_connected(at(0), at(2_000)), None);
        assert_eq!(acknowledged(&mut window, 2_300), None);
        assert_eq!(acknowledged(&mut window, 2_500), Some(at(0)));
    }

    #[test]
    fn a_gap_is_not_covered_by_the_first_renewal_after_it() {
        let mut window = RenewalWindow::new(TICK);
        acknowledged(&mut window, 0);
        assert_eq!(acknowledged(&mut window, 600), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 5_000), Some(at(600)));
        assert_eq!(acknowledged(&mut window, 5_400), Some(at(600)), "5000 is proven only from 5500 on");
        assert_eq!(acknowledged(&mut window, 5_500), Some(at(5_000)));
    }

    #[test]
    fn a_burst_neither_grows_the_window_nor_proves_too_much() {
        let mut window = RenewalWindow::new(TICK);
        for ms in 0..2_000 {
            let proven = acknowledged(&mut window, ms);
            assert!(window.candidates.len() <= CANDIDATES_PER_TICK as usize + 2);
            match proven {
                Some(proven) => {
                    assert!(proven + TICK <= at(ms));
                    assert!(at(ms).saturating_since(proven) <= TICK + TICK / 8);
                }
                None => assert!(ms < 500),
            }
        }
    }
}
