//! The replies that justify a cut, and the cap that follows from them; see clause 2 of the
//! [controller](super).

use std::time::Duration;

use tokio::time::Instant;

use super::Reply;

/// A cut allows as many enqueues as the service answers in the patience divided by this.
const CUT_DIVISOR: u32 = 8;

/// An unbroken run of replies that are far behind, or of slow ones under a cap.
pub(super) struct Backlog {
    since: Instant,
    pub(super) duration: Duration,
    pub(super) replies: u32,
    pub(super) late_replies: u32,
}

impl Backlog {
    /// Adds a reply to the run, or begins one.
    pub(super) fn extend(run: &mut Option<Self>, reply: Reply) -> &Self {
        let since = reply.received_at;
        let backlog =
            run.get_or_insert(Self { since, duration: Duration::ZERO, replies: 0, late_replies: 0 });

        backlog.duration = reply.received_at - backlog.since;
        backlog.replies += 1;
        backlog.late_replies += u32::from(reply.is_late);
        backlog
    }

    /// Returns the size of the cap after a cut.
    pub(super) fn slots(&self, patience: Duration) -> f64 {
        1.0 + f64::from(self.replies) * (patience / CUT_DIVISOR).div_duration_f64(self.duration)
    }
}
