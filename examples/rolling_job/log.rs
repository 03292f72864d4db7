//! The resource: a log of ticks behind a fence, and their schedule.

use std::time::{Duration, Instant};

use leasehold::FencingToken;
use leasehold::fencing::{FencedRegister, StaleToken};

/// The time between ticks.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);

pub(crate) struct TickLog {
    /// The due time of tick 0.
    pub(crate) start: Instant,
    /// The ticks reported by leaders, in order of arrival and not validated.
    ticks: FencedRegister<Vec<(u64, FencingToken)>>,
    /// The number of due ticks when a leader last had no backlog. Reset this before waiting for it.
    pub(crate) up_to_date: Option<u64>,
}

impl TickLog {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), ticks: FencedRegister::default(), up_to_date: None }
    }

    /// Returns the next tick and the time until it is due.
    pub(crate) fn next(&mut self, token: FencingToken) -> Result<(u64, Duration), StaleToken> {
        let last = self.ticks.update(token, |ticks| ticks.last().copied())?;
        let next = last.map_or(0, |(tick, _)| tick + 1);
        let (now, due) =
            (self.start.elapsed(), PERIOD.saturating_mul(u32::try_from(next).unwrap_or(u32::MAX)));
        if now < due {
            self.up_to_date = Some((now.as_millis() / PERIOD.as_millis()) as u64 + 1);
        }
        Ok((next, due.saturating_sub(now)))
    }

    pub(crate) fn done(&self, token: FencingToken, tick: u64) -> Result<(), StaleToken> {
        self.ticks.update(token, |ticks| ticks.push((tick, token)))
    }

    /// Checks that the log has at least `due` ticks, each once and in order. Returns their number.
    pub(crate) fn verify(self, due: u64) -> Result<u64, String> {
        let ticks = self.ticks.into_inner();
        for (expected, &(tick, _)) in (0..).zip(&ticks) {
            if tick != expected {
                let what = if tick < expected { "run twice" } else { "not run, or late" };
                return Err(format!("tick {} was {what}", tick.min(expected)));
            }
        }
        let count = ticks.len() as u64;
        if count < due {
            return Err(format!("{due} ticks were due, {count} run"));
        }
        if !ticks.is_sorted_by_key(|&(_, token)| token) {
            return Err("the tokens do not rise".into());
        }
        Ok(count)
    }
}
