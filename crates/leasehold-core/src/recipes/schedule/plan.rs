//! All scheduling decisions, expressed as pure state transitions.

use std::time::Duration;

use super::state::{Claim, FormerTimetable, Occurrence, Phase, RunRecord, SkippedRange, State};
use super::timeline::Timeline;
use super::timetable::Timetable;
use super::wall_time::{CLOCK_TOLERANCE, WallTime};
use crate::contract::contenders::AttemptId;

/// The cap on the exponential backoff between attempts.
const MAX_BACKOFF: Duration = Duration::from_hours(1);

/// The maximum length of the stored lists of former timetables and rewound times.
const MAX_HISTORY: usize = 8;

/// How often a waiting leader checks whether its time zone's rules have changed.
const ZONE_CHECK_INTERVAL: Duration = Duration::from_mins(5);

/// The options that decide which occurrence runs, and when.
#[derive(Debug, Clone)]
pub(super) struct Policy {
    pub(super) timetable: Timetable,
    pub(super) attempts: u32,
    pub(super) backoff: Duration,
    pub(super) catch_up: u32,
    pub(super) max_delay: Duration,
}

impl Policy {
    /// Returns the backoff delay after the given number of failed attempts.
    fn retry_delay(&self, attempts: u32) -> Duration {
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        self.backoff.saturating_mul(factor).min(MAX_BACKOFF.max(self.backoff))
    }
}

/// The outcome of a claimed attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// The job returned an error, panicked, timed out or lost the lock.
    Failed(String),
    /// The job returned an error after a stop request.
    Stopped,
    /// The work was never called.
    NotStarted,
}

/// An event to report once the updated state has been stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Report {
    Succeeded {
        due: WallTime,
        attempt: u32,
    },
    /// A started occurrence won't be attempted again. Stopped attempts aren't counted.
    Failed {
        due: WallTime,
        attempts: u32,
    },
    Skipped(SkippedRange),
    /// The error recorded for an earlier leader's attempt.
    RunnerLost(String),
    PauseRestored,
}

/// A change that the leader makes to the state at a given time.
pub(super) struct Plan<'a> {
    policy: &'a Policy,
    /// The leader's queue entry.
    entry: AttemptId,
    pub(super) now: WallTime,
    pub(super) state: State,
    pub(super) reports: Vec<Report>,
}

impl<'a> Plan<'a> {
    /// Starts from the `stored` state. A newly deployed job has no past runs to catch up on.
    pub(super) fn new(policy: &'a Policy, entry: AttemptId, stored: Option<State>, now: WallTime) -> Self {
        let first = || State::new(policy.timetable.to_string(), policy.timetable.after(now), now);
        Self { policy, entry, now, state: stored.unwrap_or_else(first), reports: Vec::new() }
    }

    /// Pauses a new state that replaces a lost, paused one.
    pub(super) fn restore_pause(&mut self) {
        self.state.pause();
        self.reports.push(Report::PauseRestored);
    }

    /// Brings the state up to date, and claims an attempt if one is due.
    pub(super) fn advance(&mut self, host: &str) {
        self.settle_old_claim();
        self.give_up_if_exhausted();
        self.follow_zone_update();
        self.adopt_timetable();
        self.correct_future_times();

        if self.state.is_paused && self.state.requested_at.is_none() {
            return;
        }
        self.skip_missed();
        self.claim_if_due(host);

        let next = self.state.next;
        self.state.former.retain(|former| next <= former.until);
    }

    /// Records the outcome of this leader's claim, if the state contains one.
    pub(super) fn record(&mut self, outcome: &Outcome) {
        if self.state.lost_runner == Some(self.entry) && *outcome == Outcome::Succeeded {
            return self.succeed_after_loss();
        }

        let Some((current, claim)) = self.state.running() else { return };
        if claim.entry != self.entry {
            return;
        }

        match outcome {
            Outcome::Succeeded => self.succeed(RunRecord::new(current, claim, self.now)),
            Outcome::Failed(error) => self.fail(error),
            Outcome::Stopped if self.policy.attempts == 1 => {
                self.fail("the run was stopped, and a job with one attempt never starts again");
            }
            Outcome::Stopped | Outcome::NotStarted => self.refund_attempt(),
        }
        self.state.ready_since = self.now;
    }

    /// Returns the next time at which [`Plan::advance`] has something to do.
    pub(super) fn wake_time(&self) -> WallTime {
        let wake_time = match self.state.next_start() {
            // A newer occurrence can replace a waiting retry.
            Some(start) if self.state.current.is_some() => start.min(self.timeline().after(self.now)),
            Some(start) => start,
            None => WallTime::NEVER,
        };

        if self.policy.timetable.has_zone() {
            wake_time.min(self.now + ZONE_CHECK_INTERVAL)
        } else {
            wake_time
        }
    }

    fn timeline(&self) -> Timeline<'a> {
        Timeline::new(&self.policy.timetable, &self.state.former)
    }

    /// Returns when to retry if the current attempt fails now.
    fn retry_time(&self) -> WallTime {
        let attempts = self.state.current.as_ref().map_or(0, |current| current.attempts);
        self.now + self.policy.retry_delay(attempts)
    }

    fn succeed(&mut self, run: RunRecord) {
        self.reports.push(Report::Succeeded { due: run.due, attempt: run.attempt });
        self.state.last_success = Some(run);
        self.state.failures = 0;
        self.state.has_missed = false;
        self.state.current = None;
    }

    /// Records that an attempt succeeded after a successor had already counted it as lost.
    fn succeed_after_loss(&mut self) {
        self.state.lost_runner = None;
        if let Some(lost) = self.state.last_failure.clone() {
            self.succeed(RunRecord { ended_at: self.now, error: String::new(), ..lost });
        }
    }

    fn fail(&mut self, error: &str) {
        self.state.fail(error, self.now, self.retry_time());
        self.give_up_if_exhausted();
    }

    /// Refunds the running attempt and restores any "run now" request that it was serving.
    fn refund_attempt(&mut self) {
        if self.state.running().is_some_and(|(_, claim)| claim.is_requested) {
            self.state.requested_at.get_or_insert(self.now);
        }
        if let Some(current) = &mut self.state.current {
            current.attempts = current.attempts.saturating_sub(1);
            current.phase = Phase::Waiting { until: self.now };
        }
    }

    /// Settles a leftover claim that has no run in progress.
    fn settle_old_claim(&mut self) {
        let Some((_, claim)) = self.state.running() else { return };

        // A leader records each run before planning again, so the reply to this claim was lost.
        if claim.entry == self.entry {
            return self.refund_attempt();
        }

        let error = self.state.record_lost_runner(self.now, self.retry_time());
        if let Some(error) = error {
            self.reports.push(Report::RunnerLost(error));
        }
    }

    fn give_up_if_exhausted(&mut self) {
        if self.state.current.as_ref().is_some_and(|current| current.attempts >= self.policy.attempts) {
            self.give_up();
        }
    }

    /// Gives up on the current occurrence.
    fn give_up(&mut self) {
        if let Some(Occurrence { due, attempts, .. }) = self.state.current.take() {
            self.reports.push(Report::Failed { due, attempts });
        }
    }

    /// Moves `next` to the nearest due time if it was computed with other time zone rules.
    /// Otherwise, the occurrence could run at both its old and its new time.
    fn follow_zone_update(&mut self) {
        let timetable = &self.policy.timetable;
        let is_only_timetable = self.state.former.is_empty() && self.state.timetable == timetable.to_string();
        if !timetable.has_zone() || !is_only_timetable {
            return;
        }

        let stored = self.state.next;
        let later = timetable.after(stored - WallTime::TICK);
        if later == stored {
            return;
        }

        let begun = self.state.last_begun.unwrap_or(WallTime::EPOCH);
        let first_nearer = timetable.after(begun.max(stored - later.since(stored)));
        self.state.next =
            if first_nearer < stored { self.timeline().last(first_nearer, stored) } else { later };
    }

    /// Applies this leader's timetable from now on. Occurrences that are already due stay due.
    fn adopt_timetable(&mut self) {
        let text = self.policy.timetable.to_string();
        if self.state.timetable == text {
            return;
        }

        let replaced = std::mem::replace(&mut self.state.timetable, text);
        if self.state.next > self.now {
            self.state.former.clear();
            self.state.next = self.policy.timetable.after(self.now);
            return;
        }

        self.state.former.push(FormerTimetable { text: replaced, until: self.now });
        if self.state.former.len() > MAX_HISTORY {
            let kept = self.timeline().after(self.state.former[0].until);
            let skipped = self.skip_before(kept);
            self.report_skip(skipped);
            self.state.former.remove(0);
        }
    }

    /// Corrects times written by a bad clock, which could otherwise stall the job for years. The
    /// correction is reversible, because the bad clock might be this leader's.
    fn correct_future_times(&mut self) {
        let horizon = self.now + CLOCK_TOLERANCE;

        if self.state.current.as_ref().is_some_and(|current| current.due > horizon) {
            self.requeue_current();
        }
        if self.state.retry_at().is_some_and(|time| time > self.retry_time() + CLOCK_TOLERANCE) {
            self.state.set_phase(Phase::Waiting { until: self.now });
        }

        self.state.former.retain(|former| former.until <= horizon);
        if self.state.next > self.policy.timetable.after(horizon) {
            self.rewind();
        }
        self.advance_past_settled(horizon);
    }

    /// Puts the current occurrence back so that it is next in line again.
    fn requeue_current(&mut self) {
        match &self.state.current {
            Some(current) if !current.is_extra => {
                self.state.next = current.due;
                self.state.last_begun = None;
                self.state.lost_runner = None;
                self.state.current = None;
            }
            _ => self.give_up(),
        }
    }

    /// Rewinds the next occurrence to match this leader's clock.
    fn rewind(&mut self) {
        let corrected = self.timeline().after(self.now);
        let former_next = std::mem::replace(&mut self.state.next, corrected);

        let rewound = &mut self.state.rewound;
        if let Err(position) = rewound.binary_search(&former_next) {
            rewound.insert(position, former_next);
        }
        if rewound.len() > MAX_HISTORY {
            rewound.remove(0);
        }
    }

    /// Moves `next` past occurrences that were settled before a rewind, or before a leader with a
    /// slow clock changed the timetable. Otherwise, a day with the clock set to 1970 would be
    /// followed by decades of catching up.
    fn advance_past_settled(&mut self, horizon: WallTime) {
        let timeline = self.timeline();
        let upcoming = timeline.after(self.now);
        let reached = self.state.rewound.extract_if(.., |time| *time <= upcoming).max();
        if let Some(time) = reached
            && time > self.state.next
        {
            self.state.next = timeline.after(time - WallTime::TICK);
        }

        let plausible = self.state.next..=horizon.max(self.state.next);
        if let Some(begun) = self.state.last_begun
            && plausible.contains(&begun)
        {
            self.state.next = timeline.after(begun);
        }
    }

    /// Skips occurrences that exceed the catch-up limit or are too late.
    fn skip_missed(&mut self) {
        let timeline = self.timeline();
        let oldest_in_time = self.now - self.policy.max_delay;
        let oldest_to_catch_up = timeline.oldest_of_last(self.policy.catch_up, self.state.next, self.now);

        let mut kept = oldest_to_catch_up.unwrap_or(self.state.next);
        if kept < oldest_in_time {
            kept = timeline.after(oldest_in_time - WallTime::TICK);
        }
        let mut skipped = self.skip_before(kept);

        // An occurrence that is waiting to be retried counts as the oldest missed one.
        if let Some(current) = &self.state.current
            && (oldest_to_catch_up.is_some() || current.due < oldest_in_time)
        {
            if !current.is_extra {
                let last = skipped.map_or(current.due, |skipped| skipped.last);
                skipped = Some(SkippedRange { first: current.due, last });
            }
            self.give_up();

            // Stopped runs aren't failures, so a job that is always stopped would look healthy.
            self.state.has_missed = true;
        }

        if skipped.is_some() && kept > self.now {
            self.state.has_missed = true;
        }
        self.report_skip(skipped);
    }

    /// Skips ahead to the occurrence that is due at `kept` and returns the skipped range.
    fn skip_before(&mut self, kept: WallTime) -> Option<SkippedRange> {
        let first = self.state.next;
        if kept <= first {
            return None;
        }

        self.state.next = kept;
        Some(SkippedRange { first, last: self.timeline().last(first, kept - WallTime::TICK) })
    }

    fn report_skip(&mut self, skipped: Option<SkippedRange>) {
        if let Some(skipped) = skipped {
            self.state.last_skip = Some(skipped);
            self.reports.push(Report::Skipped(skipped));
        }
    }

    /// Counts the attempt up front, so that a job that kills its process isn't retried forever.
    fn claim_if_due(&mut self, host: &str) {
        let is_requested = self.state.requested_at.take().is_some();
        if !is_requested && self.state.next_start().is_none_or(|start| start > self.now) {
            return;
        }

        let claim = Claim { entry: self.entry, host: host.to_owned(), started_at: self.now, is_requested };
        let phase = Phase::Running(claim);
        let occurrence = match self.state.current.take() {
            Some(retried) => Occurrence { attempts: retried.attempts + 1, phase, ..retried },
            None if is_requested => Occurrence { due: self.now, is_extra: true, attempts: 1, phase },
            None => {
                let due = self.state.next;
                self.state.next = self.timeline().after(due);
                self.state.last_begun = Some(due);
                Occurrence { due, is_extra: false, attempts: 1, phase }
            }
        };
        self.state.current = Some(occurrence);
        self.state.lost_runner = None;
    }
}

#[cfg(all(test, feature = "cron"))]
mod tests {
    use super::*;
    use crate::contract::contenders::AttemptIds;

    const HOUR: Duration = Duration::from_hours(1);

    /// Returns the time `count` hours after the start of a Monday.
    fn hour(count: u32) -> WallTime {
        WallTime::EPOCH + HOUR * 24 * 20_822 + HOUR * count
    }

    /// Leads a job from `start` until `end`, and returns the due times of its runs. The stored
    /// state has `begun` and `next`.
    fn runs(expression: &str, begun: Option<u32>, next: u32, start: u32, end: u32) -> Vec<WallTime> {
        let timetable = Timetable::cron(expression, "UTC").unwrap();
        let mut state = State::new(timetable.to_string(), hour(next), hour(0));
        state.last_begun = begun.map(hour);
        let policy = Policy { timetable, attempts: 1, backoff: HOUR, catch_up: 10, max_delay: Duration::MAX };
        let entry = AttemptIds::new().unwrap().next();

        let mut runs = Vec::new();
        let mut now = hour(start);
        while now < hour(end) {
            let mut plan = Plan::new(&policy, entry, Some(state), now);
            plan.advance("host");
            if let Some((occurrence, _)) = plan.state.running() {
                runs.push(occurrence.due);
                plan.record(&Outcome::Succeeded);
            }

            assert!(plan.wake_time() <= now + ZONE_CHECK_INTERVAL);
            now = plan.wake_time().max(now);
            state = plan.state;
        }
        runs
    }

    /// A state that is an hour off is what the former rules of a time zone leave behind.
    #[test]
    fn each_occurrence_runs_once_after_a_zone_update_has_moved_it() {
        for old_hour in [8, 10] {
            let next = 24 + old_hour;
            for start in [old_hour, 20, 24 + 8, 24 + 9, 24 + 10, 24 + 12] {
                let daily = runs("0 9 * * *", Some(old_hour), next, start, 72);
                assert_eq!(daily, [hour(24 + 9), hour(48 + 9)], "from hour {start}, due at {next}");
            }

            let never_begun = runs("0 9 * * MON,TUE", None, next, 12, 7 * 24);
            assert_eq!(never_begun, [hour(24 + 9)], "due at {next}");
        }
    }
}
