//! How many claims a member has room for, as learned from rejected requests.
//!
//! A rejection caps the claims at the number that fitted. After a pause, the cap grows by 1, 2, 4
//! and so on until the next rejection. A full session thus sees only one attempt per pause, while
//! one that has room fills up quickly.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::report::Report;
use crate::engine::Engine;
use crate::engine::stall::Stall;
use crate::error::Error;
use crate::observability::PartitionEvent;

/// The pause after a rejection when there are unclaimed items.
const SHORT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The pause after a rejection when retrying would interrupt an item on another member.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(60);

const GROWTH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum State {
    Unlimited,
    Refused { limit: usize, at: Instant },
    Growing { limit: usize, step: usize, at: Instant },
}

pub(super) struct Capacity {
    state: State,
    /// `true` while listed items are unclaimed.
    is_needed: bool,
    /// Active from when a request is rejected until all items are claimed.
    stall: Stall,
}

impl Capacity {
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

    /// Raises the limit when an increase is due, and removes it once all `listed` items fit.
    pub(super) fn grow(&mut self, listed: usize) {
        let now = Instant::now();
        let pause = if self.is_needed { SHORT_RETRY_DELAY } else { LONG_RETRY_DELAY };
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
