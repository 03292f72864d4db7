//! Determines a session's last proven renewal.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::backend::Timestamp;

/// The maximum number of unproven renewals kept per tick. More frequent renewals are skipped, which
/// only makes the deadline earlier.
const CANDIDATES_PER_TICK: u32 = 32;

/// Tracks which acknowledged requests have provably reached the leader's session table.
///
/// A ping reply proves nothing, because the connected server replies locally. The reply to a `sync`
/// or a transaction proves that the server was in contact with its leader. But the leader renews
/// the session only when the server relays its renewals, twice per tick.
///
/// It therefore takes a later request to prove a renewal. These rules say nothing about whether the
/// leader has been replaced, which is left to the [tracker](super::tracker).
///
/// 1. The later request is sent at least half a tick after the *reply* to the renewal. The relay
///    then precedes the request on the same ordered connection to the leader.
/// 2. It is also sent at least a tick after the renewal was *sent*. This allows for a relay that is
///    late, and for a leader that keeps replying for up to a tick after waking from a freeze.
/// 3. A new connection renews the session on the leader before the reply is sent. However, that
///    leader may have just woken from a freeze, so the tick is measured from the reply.
#[derive(Debug)]
pub(crate) struct RenewalWindow {
    tick: Duration,
    proven: Option<Timestamp>,
    candidates: VecDeque<Candidate>,
}

/// A renewal that is acknowledged, but not yet proven.
#[derive(Debug)]
struct Candidate {
    sent_at: Timestamp,
    /// A request can only prove this renewal if it is sent at or after this time.
    provable_from: Timestamp,
}

impl RenewalWindow {
    pub(crate) fn new(tick: Duration) -> Self {
        Self { tick, proven: None, candidates: VecDeque::new() }
    }

    pub(crate) fn tick(&self) -> Duration {
        self.tick
    }

    /// Applies a longer tick to the renewals that haven't been proven yet.
    pub(crate) fn raise_tick(&mut self, tick: Duration) {
        let increase = tick.saturating_sub(self.tick);
        self.tick += increase;
        for candidate in &mut self.candidates {
            candidate.provable_from = candidate.provable_from + increase;
        }
    }

    /// Records an acknowledged `sync` or transaction. Once a renewal has been proven, this returns
    /// the send time of the latest such renewal.
    pub(crate) fn on_synced(&mut self, sent_at: Timestamp, answered_at: Timestamp) -> Option<Timestamp> {
        let provable_from = (sent_at + self.tick).max(answered_at + self.tick / 2);
        self.on_acknowledged(sent_at, provable_from)
    }

    /// Like [`on_synced`](Self::on_synced), but records a new connection to the session.
    pub(crate) fn on_connected(&mut self, sent_at: Timestamp, answered_at: Timestamp) -> Option<Timestamp> {
        self.on_acknowledged(sent_at, answered_at + self.tick)
    }

    fn on_acknowledged(&mut self, sent_at: Timestamp, provable_from: Timestamp) -> Option<Timestamp> {
        while let Some(oldest) = self.candidates.front()
            && oldest.provable_from <= sent_at
        {
            self.proven = self.proven.max(Some(oldest.sent_at));
            self.candidates.pop_front();
        }

        let spacing = self.tick / CANDIDATES_PER_TICK;
        let is_spaced = self.candidates.back().is_none_or(|newest| sent_at >= newest.sent_at + spacing);
        if is_spaced {
            self.candidates.push_back(Candidate { sent_at, provable_from });
        }

        self.proven
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::backend::Clock;

    const TICK: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Timestamp {
        Clock::manual().0.now() + Duration::from_millis(ms)
    }

    /// Acknowledges a request that was answered immediately.
    fn acknowledged(window: &mut RenewalWindow, ms: u64) -> Option<Timestamp> {
        window.on_synced(at(ms), at(ms))
    }

    #[test]
    fn a_renewal_counts_once_a_request_sent_a_tick_later_is_acknowledged() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(acknowledged(&mut window, 0), None, "one acknowledgement proves nothing");
        assert_eq!(acknowledged(&mut window, 200), None);
        assert_eq!(acknowledged(&mut window, 499), None);
        assert_eq!(acknowledged(&mut window, 500), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 698), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 999), Some(at(499)), "the newest renewal that is a tick old");
    }

    /// The server may not have relayed the renewal when the next request is sent.
    #[test]
    fn a_slow_sync_counts_as_a_renewal_half_a_tick_after_its_reply() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(window.on_synced(at(0), at(490)), None);
        assert_eq!(acknowledged(&mut window, 500), None);
        assert_eq!(acknowledged(&mut window, 740), Some(at(0)));
    }

    /// A frozen leader answers when it wakes, and may have been deposed meanwhile.
    #[test]
    fn a_new_connection_counts_as_a_renewal_a_tick_after_its_reply() {
        let mut window = RenewalWindow::new(TICK);
        assert_eq!(window.on_connected(at(0), at(2_000)), None);
        assert_eq!(acknowledged(&mut window, 2_300), None);
        assert_eq!(acknowledged(&mut window, 2_500), Some(at(0)));
    }

    #[test]
    fn the_first_renewal_after_a_gap_only_counts_a_tick_later() {
        let mut window = RenewalWindow::new(TICK);
        acknowledged(&mut window, 0);
        assert_eq!(acknowledged(&mut window, 600), Some(at(0)));
        assert_eq!(acknowledged(&mut window, 5_000), Some(at(600)));
        assert_eq!(acknowledged(&mut window, 5_400), Some(at(600)), "5000 is proven only from 5500 on");
        assert_eq!(acknowledged(&mut window, 5_500), Some(at(5_000)));
    }

    #[test]
    fn the_window_stays_bounded_and_accurate_during_a_renewal_burst() {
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
