//! The number of claims that a member has room for, as learned from refusals.
//!
//! A refusal limits the claims to the number that has fitted. After a pause, the limit grows by 1,
//! 2, 4 and so on, until the next refusal. So a full session gets a single try per pause, and a
//! session with room fills quickly.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::report::Report;
use crate::engine::Engine;
use crate::engine::stall::Stall;
use crate::error::Error;
use crate::observability::PartitionEvent;

/// The pause after a refusal, if items are unclaimed.
const SHORT_PAUSE: Duration = Duration::from_secs(5);

/// The pause after a refusal, if a try would interrupt an item on another member.
const LONG_PAUSE: Duration = Duration::from_secs(60);

const GROWTH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum State {
    Unlimited,
    Refused { limit: usize, at: Instant },
    Growing { limit: usize, step: usize, at: Instant },
}

pub(super) struct Room {
    state: State,
    /// `true` while listed items are unclaimed.
    is_needed: bool,
    /// Lasts from a refusal until all items are claimed.
    stall: Stall,
}

impl Room {
    pub(super) fn new(engine: &Arc<Engine>) -> Self {
        Self { state: State::Unlimited, is_needed: false, stall: Stall::new(engine) }
    }

    pub(super) fn limit(&self) -> usize {
        match self.state {
            State::Unlimited => usize::MAX,
            State::Refused { limit, .. } | State::Growing { limit, .. } => limit,
        }
    }

    /// Records that at most `limit` claims fit.
    pub(super) fn record_refusal(&mut self, limit: usize, error: &Error, report: &Report) {
        let is_first = matches!(self.state, State::Unlimited);
        self.state = State::Refused { limit, at: Instant::now() };

        if is_first || self.is_needed {
            self.stall.record(error);
        }
        if is_first {
            report.event(PartitionEvent::Full);
        }
    }

    pub(super) fn set_needed(&mut self, is_needed: bool) {
        self.is_needed = is_needed;
        if !is_needed {
            self.stall.end();
        }
    }

    /// Raises the limit if this is due. The limit ends once all `listed` items have fitted.
    pub(super) fn grow(&mut self, listed: usize) {
        let now = Instant::now();
        let pause = if self.is_needed { SHORT_PAUSE } else { LONG_PAUSE };
        let raised = |limit, step| State::Growing { limit: limit + step, step, at: now };

        self.state = match self.state {
            State::Refused { limit, at } if now - at >= pause => raised(limit, 1),
            State::Growing { at, .. } if now - at < GROWTH_INTERVAL => return,
            State::Growing { limit, .. } if limit >= listed => State::Unlimited,
            State::Growing { limit, step, .. } => raised(limit, 2 * step),
            State::Refused { .. } | State::Unlimited => return,
        };
    }
}
