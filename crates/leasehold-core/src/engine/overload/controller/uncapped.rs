//! The state without a cap, which waits for a backlog; see clauses 1, 5 and 6 of the
//! [controller](super).

use std::time::Duration;

use tokio::time::Instant;

use super::backlog::Backlog;
use super::{PROMPT_DIVISOR, Reply};

/// A reply is far behind if it takes this many times the patience.
const FAR_BEHIND_FACTOR: u32 = 2;

/// How many replies in a row must be far behind, and for how long at least.
const MIN_RUN: u32 = 8;
const MIN_DURATION: Duration = Duration::from_secs(1);

/// One in this many of them must be late, since a backlog needs no cap if most callers wait for it.
const REPLIES_PER_LATE_REPLY: u32 = 3;

/// A rest lasts this many times the age of the useless cap, up to [`MAX_REST`].
const REST_FACTOR: u32 = 8;
const MAX_REST: Duration = Duration::from_secs(80);

/// This many prompt replies in a row end a rest.
const PROMPT_RUN: u32 = 16;

#[derive(Default)]
pub(super) struct Uncapped {
    backlog: Option<Backlog>,
    rest: Option<Rest>,
}

/// A period in which no cap is set.
struct Rest {
    until: Instant,
    prompt_replies: u32,
}

impl Uncapped {
    /// Returns the state that follows a useless cap of this `age`.
    pub(super) fn resting(age: Duration, now: Instant) -> Self {
        let until = now + MAX_REST.min(age * REST_FACTOR);
        Self { backlog: None, rest: Some(Rest { until, prompt_replies: 0 }) }
    }

    /// Forgets the backlog if it was judged by a much shorter patience. Otherwise, the healthy
    /// replies before the first caller gave up would count as far behind.
    pub(super) fn replace_patience(&mut self, old: Duration, new: Duration) {
        if new > old * FAR_BEHIND_FACTOR {
            self.backlog = None;
        }
    }

    /// Records a reply, and returns the size of the cap if one is needed now.
    pub(super) fn record_reply(&mut self, reply: Reply, patience: Duration) -> Option<f64> {
        self.rest.take_if(|rest| rest.ends_with(reply, patience));

        let is_far_behind = reply.latency() > patience * FAR_BEHIND_FACTOR || reply.has_queued;
        if self.rest.is_some() || !is_far_behind {
            self.backlog = None;
            return None;
        }

        let backlog = Backlog::extend(&mut self.backlog, reply);
        if backlog.replies < MIN_RUN || backlog.duration <= patience.max(MIN_DURATION) {
            return None;
        }

        let backlog = self.backlog.take()?;
        let is_harmful = backlog.late_replies * REPLIES_PER_LATE_REPLY >= backlog.replies;
        is_harmful.then(|| backlog.slots(patience))
    }
}

impl Rest {
    /// Records a reply, and returns `true` if the rest is over.
    fn ends_with(&mut self, reply: Reply, patience: Duration) -> bool {
        let is_prompt = reply.latency() < patience / PROMPT_DIVISOR;
        self.prompt_replies = if is_prompt { self.prompt_replies + 1 } else { 0 };

        self.prompt_replies >= PROMPT_RUN || reply.received_at >= self.until
    }
}
