//! A member's judgement of its own work.
//!
//! | From | To | When |
//! |---|---|---|
//! | healthy | offering | most items are failing |
//! | offering | probing | all items are gone, and a rest has passed |
//! | probing | offering | the item fails once |
//! | offering, probing | healthy | at least half of the items work |
//!
//! Only working items make a member healthy again. If the work fails everywhere, all members end
//! up offering and keep even shares. Members without an item go on probing, with exponential
//! backoff, because they have no other way to find out that they have recovered.

use std::time::Duration;

use tokio::time::Instant;

use super::runs::Runs;
use crate::engine::claims::MemberState;

/// The time within which all members notice the start or the end of a fault that they share.
/// Exceeds the longest pause of a loop.
pub(super) const SHARED_FAULT_TIME: Duration = Duration::from_secs(60);

const FIRST_REST: Duration = Duration::from_secs(60);
const MAX_REST: Duration = Duration::from_secs(32 * 60);

#[derive(Clone, Copy)]
enum Phase {
    Healthy { since: Instant },
    Offering { since: Instant },
    Probing,
}

/// The health of a run of a partition. It outlasts a rejoin.
pub(super) struct Health {
    phase: Phase,
    /// The length of a run that shows a recovery.
    proof_time: Duration,
    /// The time from an offer to the next probe.
    rest: Duration,
    /// The last time at which the member was sick, or had many failures.
    troubled_at: Option<Instant>,
}

impl Health {
    pub(super) fn new() -> Self {
        Self {
            phase: Phase::Healthy { since: Instant::now() },
            proof_time: Duration::ZERO,
            rest: FIRST_REST,
            troubled_at: None,
        }
    }

    pub(super) fn state(&self) -> MemberState {
        match self.phase {
            Phase::Healthy { .. } => MemberState::Healthy,
            Phase::Offering { .. } => MemberState::Offering,
            Phase::Probing => MemberState::Probing,
        }
    }

    /// Judges the member by the runs of its `items`.
    pub(super) fn update(&mut self, items: &[Runs]) {
        // The latest median is about the same on all members that share a fault. So they recover
        // together.
        let failing = items.iter().filter(|runs| runs.is_failing());
        let mut proof_times: Vec<_> = failing.map(Runs::proof_time).collect();
        if 2 * proof_times.len() > items.len() {
            proof_times.sort_unstable();
            self.proof_time = proof_times[proof_times.len() / 2];
        }

        self.update_phase(items);

        // This is well below the half that leads to an offer. Otherwise the members would keep
        // passing their items around if about half of all items are broken.
        let has_many_failures = 3 * count(items, Runs::has_failed_repeatedly) > items.len();
        if has_many_failures || self.state().is_sick() {
            self.troubled_at = Some(Instant::now());
        }
    }

    fn update_phase(&mut self, items: &[Runs]) {
        let now = Instant::now();
        let holds_for_most = |condition: fn(&Runs) -> bool| 2 * count(items, condition) > items.len();

        let working = count(items, |runs| runs.is_working(self.proof_time));
        let has_recovered = working > 0 && 2 * working >= items.len();

        match self.phase {
            Phase::Healthy { since } if holds_for_most(Runs::is_failing) => {
                if now - since >= MAX_REST {
                    self.rest = FIRST_REST;
                }
                self.phase = Phase::Offering { since: now };
            }
            Phase::Offering { .. } | Phase::Probing if has_recovered => {
                self.phase = Phase::Healthy { since: now };
            }
            Phase::Offering { since } if items.is_empty() && now - since >= self.rest => {
                self.rest = (2 * self.rest).min(MAX_REST);
                self.phase = Phase::Probing;
            }
            Phase::Probing if holds_for_most(Runs::has_failed_recently) => {
                self.phase = Phase::Offering { since: now };
            }
            _ => {}
        }
    }

    /// Returns `true` if this member shows no sign of sharing the fault of an offering member.
    pub(super) fn can_accept_offers(&self) -> bool {
        self.troubled_at.is_none_or(|troubled_at| troubled_at.elapsed() >= SHARED_FAULT_TIME)
    }
}

fn count(items: &[Runs], condition: impl Fn(&Runs) -> bool) -> usize {
    items.iter().filter(|runs| condition(runs)).count()
}
