//! Turns a session's acknowledged renewals into its local deadline.
//!
//! # Implementation
//!
//! Only the leader expires sessions, so the deadline has to hold for two kinds of leader.
//!
//! 1. **The leader that we are talking to** counts the TTL from the last renewal that it has heard
//!    of. The [`RenewalWindow`] provides a lower bound for that time.
//! 2. **Any later leader** gives every session a full TTL when it takes over. It may have done so
//!    already, because a deposed leader keeps answering for `syncLimit` ticks. Only a transaction
//!    rules this out: if a quorum commits it, no later leader had started when it was sent.
//! 3. The deadline counts from the earlier of those two times. A transaction doesn't replace the
//!    window, since a follower forwards it without renewing the session on the leader.
//! 4. A session without entries needs no transactions. Its next entry is created by one, which is
//!    sent later than any renewal so far.
//! 5. The window lags by a tick and an interval, so we let the transactions lag by as much. The
//!    renewals in between are `sync` requests, which the servers don't log.
//! 6. If the tick turns out to be longer than assumed, the deadline stays where it is, and later
//!    renewals have to meet the new tick.

use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind, LivenessCell, Timestamp};

use crate::client::NoOp;
use crate::renewal::window::RenewalWindow;

/// The minimum number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 6;

/// Returns the exclusive upper limit for the tick. The deadline can lag by a tick, a renewal
/// interval and a few round trips, which must all fit into the TTL.
pub(crate) fn max_tick(ttl: Duration) -> Duration {
    ttl - 2 * (ttl / RENEWALS_PER_TTL)
}

/// Returns the renewal interval. It divides the tick evenly, because each renewal is proven by the
/// one sent a tick later.
pub(crate) fn interval(ttl: Duration, tick: Duration) -> Duration {
    let longest = (ttl / RENEWALS_PER_TTL).as_nanos().max(1);
    let renewals_per_tick = u32::try_from(tick.as_nanos().div_ceil(longest)).unwrap_or(u32::MAX);
    tick / renewals_per_tick.max(1)
}

/// What a session's renewals have proven so far.
pub(crate) struct RenewalTracker {
    window: RenewalWindow,
    /// The time that the deadline counts from.
    renewed_at: Timestamp,
    /// The send time of the main client's last answered renewal.
    client_contact: Timestamp,
    /// No leader that could expire the session's entries without us knowing started before this.
    quorum_at: Timestamp,
    ttl: Duration,
    is_shortened: bool,
}

impl RenewalTracker {
    /// `window` contains the renewals so far. The first deadline is measured from `opened_at`.
    pub(crate) fn new(window: RenewalWindow, opened_at: Timestamp, ttl: Duration) -> Self {
        Self {
            window,
            renewed_at: opened_at,
            client_contact: opened_at,
            quorum_at: opened_at,
            ttl,
            is_shortened: false,
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(crate) fn interval(&self) -> Duration {
        interval(self.ttl, self.window.tick())
    }

    /// Returns the minimum time that a healthy session has left before its deadline, ignoring round
    /// trips.
    pub(crate) fn min_remaining(&self) -> Duration {
        self.ttl.saturating_sub(self.window.tick() + self.interval())
    }

    pub(crate) fn raise_tick(&mut self, liveness: &LivenessCell, tick: Duration) {
        self.window.raise_tick(tick);
        liveness.set_min_remaining(self.min_remaining());
    }

    /// Records that a server has granted `granted`, which may be less than the session's TTL.
    pub(crate) fn limit_ttl(&mut self, liveness: &LivenessCell, granted: Duration) {
        if granted < self.ttl {
            self.is_shortened = true;
            liveness.shorten(self.renewed_at, granted);
        }
    }

    /// Records that the session had no entries at or after `time`, and wasn't creating any.
    pub(crate) fn on_idle(&mut self, time: Timestamp) {
        self.quorum_at = self.quorum_at.max(time);
    }

    /// Chooses the request for a renewal that is about to be sent.
    pub(crate) fn next_request(&self, now: Timestamp) -> NoOp {
        // Half an interval allows for timers being late.
        let max_age = self.window.tick() + self.interval() / 2;
        if now.saturating_since(self.quorum_at) > max_age { NoOp::Transaction } else { NoOp::Sync }
    }

    /// Records the reply to a renewal by the main client.
    pub(crate) fn on_renewed(&mut self, liveness: &LivenessCell, request: NoOp, sent_at: Timestamp) {
        self.client_contact = sent_at;
        if request == NoOp::Transaction {
            self.quorum_at = self.quorum_at.max(sent_at);
        }
        self.extend(liveness, |window, now| window.on_synced(sent_at, now));
    }

    /// Records that a short connection was accepted and has committed a transaction. A read-only
    /// session, which never has entries, only sends a `sync`.
    pub(crate) fn on_touched(&mut self, liveness: &LivenessCell, sent_at: Timestamp) {
        self.quorum_at = self.quorum_at.max(sent_at);
        self.extend(liveness, |window, now| window.on_connected(sent_at, now));
    }

    /// Records a failed renewal.
    pub(crate) fn on_failed(&self, liveness: &LivenessCell, error: BackendError) {
        let error = if self.is_shortened { shortened_error() } else { error };
        liveness.mark_suspect(Some(&error));
    }

    fn extend(
        &mut self,
        liveness: &LivenessCell,
        record: impl FnOnce(&mut RenewalWindow, Timestamp) -> Option<Timestamp>,
    ) {
        if self.is_shortened {
            return liveness.mark_suspect(Some(&shortened_error()));
        }

        let latest = self.client_contact + self.ttl * 2 / 5;
        if self.renewed_at >= latest {
            let message = "renewal: short connections succeed, but the session's client cannot reconnect";
            let kind = BackendErrorKind::Unavailable;
            let error = BackendError::new(kind, message)
                .with_remedy(kind, "check DNS, and list each server by its own name");
            return liveness.mark_suspect(Some(&error));
        }

        let proven = record(&mut self.window, liveness.clock().now());
        if let Some(proven) = proven {
            let safe = proven.min(self.quorum_at);
            self.renewed_at = self.renewed_at.max(safe.min(latest));
        }

        // Even without a newer proof, the reply shows that the session is not suspect.
        liveness.record_renewal(self.renewed_at, self.ttl);
    }
}

fn shortened_error() -> BackendError {
    let kind = BackendErrorKind::InvalidConfig;
    BackendError::new(kind, "a server now grants a shorter TTL")
        .with_remedy(kind, "give all servers the same maxSessionTimeout, of at least 20 ticks")
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{Clock, ManualClock};

    use super::*;

    const TTL: Duration = Duration::from_secs(30);
    const TICK: Duration = Duration::from_secs(3);

    /// A session whose server answers immediately.
    struct Scenario {
        tracker: RenewalTracker,
        liveness: LivenessCell,
        clock: ManualClock,
    }

    impl Scenario {
        fn new(ttl: Duration, tick: Duration) -> Self {
            let (clock, handle) = Clock::manual();
            let opened_at = clock.now();
            let tracker = RenewalTracker::new(RenewalWindow::new(tick), opened_at, ttl);
            Self { tracker, liveness: LivenessCell::new(clock, opened_at, ttl), clock: handle }
        }

        fn now(&self) -> Timestamp {
            self.liveness.clock().now()
        }

        /// Returns how far the time that the deadline counts from is behind.
        fn lag(&self) -> Duration {
            self.now().saturating_since(self.tracker.renewed_at)
        }

        /// Waits for the next renewal. A timer is always a little late.
        fn wait(&self) {
            self.clock.advance(self.tracker.interval() + Duration::from_micros(1));
        }

        fn renew(&mut self) -> NoOp {
            let now = self.now();
            let request = self.tracker.next_request(now);
            self.tracker.on_renewed(&self.liveness, request, now);
            request
        }
    }

    #[test]
    fn a_healthy_session_never_drops_below_min_remaining() {
        for ttl in [3100, 4000, 5000, 6000, 15_000, 40_000].map(Duration::from_millis) {
            let mut scenario = Scenario::new(ttl, Duration::from_secs(2));

            for _ in 0..100 {
                scenario.renew();
                scenario.wait();

                let remaining = ttl - scenario.lag() + Duration::from_millis(1);
                assert!(remaining >= scenario.tracker.min_remaining(), "{remaining:?} of {ttl:?}");
            }
        }
    }

    #[test]
    fn every_second_renewal_is_a_transaction_unless_the_session_is_idle() {
        let mut scenario = Scenario::new(TTL, TICK);
        let mut renew = |is_idle| {
            scenario.wait();
            if is_idle {
                scenario.tracker.on_idle(scenario.now());
            }
            scenario.renew()
        };

        assert_eq!([true; 20].map(&mut renew), [NoOp::Sync; 20]);
        assert_eq!(
            [false; 4].map(&mut renew),
            [NoOp::Sync, NoOp::Transaction, NoOp::Sync, NoOp::Transaction]
        );
        assert!(scenario.liveness.is_alive());
    }

    #[test]
    fn syncs_do_not_extend_the_deadline_past_the_last_transaction() {
        let mut scenario = Scenario::new(TTL, TICK);
        scenario.wait();
        let committed_at = scenario.now();
        scenario.tracker.on_renewed(&scenario.liveness, NoOp::Transaction, committed_at);

        for _ in 0..5 {
            scenario.wait();
            scenario.tracker.on_renewed(&scenario.liveness, NoOp::Sync, scenario.now());
        }

        assert_eq!(scenario.tracker.renewed_at, committed_at);
    }

    #[test]
    fn a_longer_tick_delays_later_renewals_without_losing_the_session() {
        let long_tick = TTL / 2;
        let mut scenario = Scenario::new(TTL, TICK);
        for _ in 0..20 {
            scenario.renew();
            scenario.wait();
        }
        let before = scenario.tracker.renewed_at;

        scenario.tracker.raise_tick(&scenario.liveness, long_tick);
        for _ in 0..20 {
            scenario.renew();
            assert!(scenario.tracker.renewed_at == before || scenario.lag() >= long_tick);
            scenario.wait();
        }

        assert!(scenario.liveness.is_alive());
        assert_eq!(scenario.liveness.impending_loss(), None);
    }
}
