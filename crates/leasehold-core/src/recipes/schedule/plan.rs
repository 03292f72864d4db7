//! All decisions of a schedule, as pure changes of its state.

use std::time::Duration;

use super::state::{Claim, FormerTimetable, Occurrence, Phase, RunRecord, SkippedRange, State};
use super::timeline::Timeline;
use super::timetable::Timetable;
use super::wall_time::WallTime;
use crate::contract::contenders::AttemptId;

/// A stored time that is further ahead comes from a wrong clock, here or at an earlier leader.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_secs(5 * 60);

/// The limit of the growing pauses between attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(60 * 60);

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
    /// Returns the pause after this number of failed attempts.
    fn pause_after(&self, attempts: u32) -> Duration {
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        self.backoff.saturating_mul(factor).min(MAX_BACKOFF.max(self.backoff))
    }
}

/// The end of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// An error, a panic, a timeout or a loss.
    Failed(String),
    /// The work has returned an error after a stop request.
    Stopped,
    /// The work was never called.
    NotStarted,
}

/// A fact to report once the changed state is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Report {
    Succeeded {
        due: WallTime,
        attempt: u32,
    },
    /// A failed occurrence gets no further attempt.
    Failed {
        due: WallTime,
        attempts: u32,
    },
    Skipped(SkippedRange),
    /// The error of an earlier leader's attempt.
    RunnerLost(String),
}

/// A leader's change of the state at a given time.
pub(super) struct Plan<'a> {
    policy: &'a Policy,
    /// The leader's queue entry.
    entry: AttemptId,
    pub(super) now: WallTime,
    pub(super) state: State,
    pub(super) reports: Vec<Report>,
}

impl<'a> Plan<'a> {
    /// Starts from the `stored` state. A first deploy owes nothing for the past.
    pub(super) fn new(policy: &'a Policy, entry: AttemptId, stored: Option<State>, now: WallTime) -> Self {
        let first = || State::new(policy.timetable.to_string(), policy.timetable.after(now), now);
        Self { policy, entry, now, state: stored.unwrap_or_else(first), reports: Vec::new() }
    }

    /// Brings the state up to date, and claims an attempt if one is due.
    pub(super) fn advance(&mut self, host: &str) {
        self.settle_old_claim();
        self.give_up_if_exhausted();
        self.adopt_timetable();
        self.correct_future_times();

        if self.state.is_paused && self.state.requested_at.is_none() {
            return;
        }
        self.skip_missed();
        self.claim_if_due(host);

        let next = self.state.next;
        self.state.former.take_if(|former| next > former.until);
    }

    /// Records the end of this leader's claim. Does nothing if the state has no such claim.
    pub(super) fn record(&mut self, outcome: &Outcome) {
        let Some(current) = &self.state.current else { return };
        let claim = match &current.phase {
            Phase::Running(claim) => claim,
            Phase::Waiting { lost: Some(claim), .. } if *outcome == Outcome::Succeeded => claim,
            Phase::Waiting { .. } => return,
        };
        if claim.entry != self.entry {
            return;
        }

        match outcome {
            Outcome::Succeeded => self.succeed(RunRecord::new(current, claim, self.now)),
            Outcome::Failed(error) => self.fail(error),
            Outcome::Stopped if self.policy.attempts == 1 => {
                self.fail("the run was stopped, and a job with one attempt never starts again");
            }
            Outcome::Stopped | Outcome::NotStarted => self.return_attempt(),
        }
        self.state.ready_since = self.now;
    }

    /// Returns the next time at which [`Plan::advance`] has something to do.
    pub(super) fn wake_time(&self) -> WallTime {
        match self.state.next_start() {
            // A newer occurrence can replace a waiting retry.
            Some(start) if self.state.current.is_some() => start.min(self.timeline().after(self.now)),
            Some(start) => start,
            None => WallTime::NEVER,
        }
    }

    fn timeline(&self) -> Timeline<'a> {
        Timeline::new(&self.policy.timetable, self.state.former.as_ref())
    }

    /// Returns the time of the retry if the current attempt fails now.
    fn retry_time(&self) -> WallTime {
        let attempts = self.state.current.as_ref().map_or(0, |current| current.attempts);
        self.now + self.policy.pause_after(attempts)
    }

    fn succeed(&mut self, run: RunRecord) {
        self.reports.push(Report::Succeeded { due: run.due, attempt: run.attempt });
        self.state.last_success = Some(run);
        self.state.failures = 0;
        self.state.current = None;
    }

    fn fail(&mut self, error: &str) {
        self.state.fail(error, self.now, self.retry_time());
        self.give_up_if_exhausted();
    }

    /// Takes the running attempt back, together with a "run now" that it has served.
    fn return_attempt(&mut self) {
        if self.state.running().is_some_and(|(_, claim)| claim.is_requested) {
            self.state.requested_at.get_or_insert(self.now);
        }
        if let Some(current) = &mut self.state.current {
            current.attempts = current.attempts.saturating_sub(1);
            current.phase = Phase::Waiting { until: self.now, lost: None };
        }
    }

    /// Settles a claim that no running work belongs to.
    fn settle_old_claim(&mut self) {
        let Some((_, claim)) = self.state.running() else { return };

        // A leader records each run before it plans again. So the reply to this claim was lost.
        if claim.entry == self.entry {
            return self.return_attempt();
        }

        let error = self.state.lose_runner(self.now, self.retry_time());
        self.reports.extend(error.map(Report::RunnerLost));
    }

    fn give_up_if_exhausted(&mut self) {
        if self.state.current.as_ref().is_some_and(|current| current.attempts >= self.policy.attempts) {
            self.give_up();
        }
    }

    /// Settles the current occurrence without a success.
    fn give_up(&mut self) {
        if let Some(Occurrence { due, attempts: attempts @ 1.., .. }) = self.state.current.take() {
            self.reports.push(Report::Failed { due, attempts });
        }
    }

    /// Applies this leader's timetable from now on. Occurrences that are already due stay due.
    fn adopt_timetable(&mut self) {
        let text = self.policy.timetable.to_string();
        if self.state.timetable == text {
            return;
        }

        let replaced = std::mem::replace(&mut self.state.timetable, text);
        let older = self.state.former.take();
        if self.state.next <= self.now {
            let text = older.map_or(replaced, |older| older.text);
            self.state.former = Some(FormerTimetable { text, until: self.now });
        } else {
            self.state.next = self.policy.timetable.after(self.now);
        }
    }

    /// Corrects the times that a wrong clock has left, which could stop the job for years.
    fn correct_future_times(&mut self) {
        let timetable = &self.policy.timetable;
        let horizon = self.now + CLOCK_TOLERANCE;

        if self.state.current.as_ref().is_some_and(|current| current.due > horizon) {
            self.give_up();
        }
        if self.state.retry_at().is_some_and(|time| time > self.retry_time() + CLOCK_TOLERANCE) {
            self.state.set_phase(Phase::Waiting { until: self.now, lost: None });
        }

        self.state.former.take_if(|former| former.until > horizon);
        if self.state.next > timetable.after(horizon) {
            self.state.next = timetable.after(self.now);
        }

        // A correction, or a new timetable on a late clock, must not repeat the last occurrence.
        let plausible = self.state.next..=horizon.max(self.state.next);
        if let Some(begun) = self.state.last_begun.filter(|begun| plausible.contains(begun)) {
            self.state.next = self.timeline().after(begun);
        }
    }

    /// Skips the occurrences that are too many, or too late.
    fn skip_missed(&mut self) {
        let timeline = self.timeline();
        let next = self.state.next;
        let oldest_in_time = self.now - self.policy.max_delay;
        let oldest_to_catch_up = timeline.oldest_of_last(self.policy.catch_up, next, self.now);

        let mut kept = oldest_to_catch_up.unwrap_or(next);
        if kept < oldest_in_time {
            kept = timeline.after(oldest_in_time - WallTime::TICK);
        }
        let last_skipped = (kept > next).then(|| timeline.last(next, kept - WallTime::TICK));
        let mut skipped = last_skipped.map(|last| SkippedRange { first: next, last });
        self.state.next = kept;

        // An occurrence that waits for a retry counts as the oldest of the missed occurrences.
        if let Some(current) = &self.state.current
            && (oldest_to_catch_up.is_some() || current.due < oldest_in_time)
        {
            if !current.is_extra {
                skipped =
                    Some(SkippedRange { first: current.due, last: last_skipped.unwrap_or(current.due) });
            }
            self.give_up();
        }

        if let Some(skipped) = skipped {
            self.state.last_skip = Some(skipped);
            self.reports.push(Report::Skipped(skipped));
        }
    }

    /// Counts an attempt before its work, so a job that kills its process ends too.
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
    }
}
