//! Checks for losses and for long gaps between grants.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use leasehold_history::{Call, Event, EventKind, Outcome};

use crate::worker::CLOSED;

/// The progress figures of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Sessions that were lost before their owners closed them.
    sessions: usize,
    /// Loss notifications to holders.
    holds: usize,
    /// The longest time without a grant while workers made requests.
    longest_stall: Duration,
}

impl Progress {
    /// Computes the figures from ordered events.
    pub(crate) fn of(events: &[Event]) -> Self {
        let mut seen = Self::default();
        let mut over: HashSet<&str> = HashSet::new();
        let mut granted = None;

        for event in events {
            match &event.kind {
                EventKind::Invoke { call: Call::Acquire { .. }, .. } => {
                    granted.get_or_insert(event.at);
                    seen.record_stall(granted, event);
                }
                EventKind::Ok { outcome: Outcome::Granted { .. }, .. } => {
                    seen.record_stall(granted, event);
                    granted = Some(event.at);
                }
                EventKind::SessionLost { session, reason } => {
                    seen.sessions += usize::from(over.insert(session) && reason != CLOSED);
                }
                EventKind::Lost { .. } => seen.holds += 1,
                _ => {}
            }
        }

        seen
    }

    /// Records a period without grants from `since` to `event`.
    fn record_stall(&mut self, since: Option<u64>, event: &Event) {
        let still = event.at.saturating_sub(since.unwrap_or(event.at));
        self.longest_stall = self.longest_stall.max(Duration::from_nanos(still));
    }

    /// Reports any loss, and a stall longer than `bound`.
    pub(crate) fn problems(&self, bound: Duration) -> Vec<String> {
        let mut problems = Vec::new();
        if self.sessions + self.holds > 0 {
            problems.push(format!(
                "{} sessions and {} holds were lost despite the long TTL",
                self.sessions, self.holds
            ));
        }
        if self.longest_stall > bound {
            problems.push(format!(
                "no lock was granted for {:?}, and the bound is {bound:?}",
                self.longest_stall
            ));
        }
        problems
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sessions, holds, longest_stall: stillness } = self;
        write!(f, "{sessions} sessions and {holds} holds lost, at most {stillness:.1?} without a grant")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use leasehold_core::FencingToken;
    use leasehold_core::backend::Mode;

    use super::*;

    pub(crate) const SECOND: u64 = 1_000_000_000;

    pub(crate) fn event(second: u64, what: EventKind) -> Event {
        Event { at: second * SECOND, process: "w".into(), kind: what }
    }

    pub(crate) fn asked(second: u64, op: u64) -> Event {
        let call = Call::Acquire { lock: "a".into(), mode: Mode::Exclusive, only_if_free: false };
        event(second, EventKind::Invoke { op, call })
    }

    pub(crate) fn granted(second: u64, op: u64) -> Event {
        let outcome = Outcome::Granted { token: FencingToken::new(0, op, 0), session: Some("s".into()) };
        event(second, EventKind::Ok { op, outcome })
    }

    fn over(second: u64, reason: &str) -> Event {
        event(second, EventKind::SessionLost { session: "s".into(), reason: reason.into() })
    }

    const BOUND: Duration = Duration::from_secs(5);

    #[test]
    fn run_with_steady_grants_has_no_problems() {
        let events = [asked(10, 1), granted(11, 1), asked(15, 2), granted(16, 2), over(40, CLOSED)];
        let seen = Progress::of(&events);
        assert_eq!(seen.longest_stall, BOUND, "the time after the last request is not a stall");
        assert_eq!(seen.problems(BOUND), Vec::<String>::new());
    }

    #[test]
    fn stalls_and_losses_are_reported() {
        for still in [
            &[asked(10, 1), granted(16, 1)][..],
            &[asked(10, 1), granted(11, 1), asked(16, 2), granted(17, 2)],
            &[asked(10, 1), asked(16, 2)],
        ] {
            let problems = Progress::of(still).problems(BOUND);
            assert!(problems.len() == 1 && problems[0].contains("for 6s"), "{problems:?}");
        }
        let loss = event(12, EventKind::Lost { hold: 1, reason: "DeadlinePassed".into() });
        let events = [asked(10, 1), granted(11, 1), over(12, "DeadlinePassed"), loss, over(12, CLOSED)];
        let problems = Progress::of(&events).problems(BOUND);
        assert!(
            problems.len() == 1 && problems[0].starts_with("1 sessions and 1 holds were lost"),
            "{problems:?}"
        );
    }
}
