//! The description of a schedule for operators.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::run::Skipped;
use super::state::{Claim, RunRecord, State};
use super::wall_time::{LATE, WallTime};
use crate::admin::ContenderInfo;

/// A schedule, as listed by [`Admin::schedules`](crate::admin::Admin::schedules).
///
/// All times come from the wall clocks of the runners.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The name of the job.
    pub name: String,
    /// The job's current activity.
    pub state: ScheduleState,
    /// The latest leader's [timetable](crate::Timetable) as text. Empty if the state is unreadable.
    pub timetable: String,
    /// The timetables of replicas that differ from [`timetable`](Self::timetable), and so are not
    /// in force. Replicas of version 0.2 do not show their timetables.
    pub other_timetables: Vec<ReplicaTimetable>,
    /// The time of the next run, which may have passed. `None` during a pause.
    pub next_run: Option<SystemTime>,
    /// `true` during a pause, also while the last run is finishing.
    pub is_paused: bool,
    /// `true` if a "run now" waits for its run.
    pub is_requested: bool,
    /// The living replicas in queue order. The first is the leader, which makes the runs.
    ///
    /// An entry stays for up to a TTL after a crash, or after hung work was dropped. In the second
    /// case, the replica can be listed twice.
    pub replicas: Vec<ContenderInfo>,
    /// The run in progress.
    pub running: Option<StartedRun>,
    /// The number of failed attempts since the last success.
    pub failures: u32,
    /// `true` if the latest due occurrence was skipped for its [delay](crate::Schedule::max_delay),
    /// or an occurrence was skipped after it had begun. The next success clears the flag.
    pub has_missed: bool,
    /// The last run that has succeeded.
    pub last_success: Option<FinishedRun>,
    /// The last run that has failed, even if a success has followed.
    pub last_failure: Option<FinishedRun>,
    /// The last range of skipped occurrences.
    pub last_skip: Option<Skipped>,
}

/// The activity of a schedule. `Display` writes a single word.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleState {
    /// The job waits for its next due time, or for a retry.
    Waiting,
    /// A run is in progress, and does not seem to hang.
    Running,
    /// The job is paused, and no run is in progress.
    Paused,
    /// A run is due, and the job has no living replica. Or the run has not started for a minute.
    ///
    /// A [run in progress](ScheduleInfo::running) excuses this delay until it has lasted a minute
    /// longer than twice the last success, or a minute if there was no success.
    Overdue,
    /// The stored state is damaged, or has a newer format. The text has the problem and the remedy.
    Unreadable(String),
}

/// The timetable with which a replica runs a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaTimetable {
    /// The replica's [host](crate::config::HolderInfo::host).
    pub host: String,
    /// The [timetable](crate::Timetable) as text.
    pub timetable: String,
}

/// A run in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StartedRun {
    /// The due time of the occurrence.
    pub due: SystemTime,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The runner's [host](crate::config::HolderInfo::host).
    pub host: String,
    /// The start of the attempt.
    pub started_at: SystemTime,
}

/// A run that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedRun {
    /// The due time of the occurrence.
    pub due: SystemTime,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The runner's [host](crate::config::HolderInfo::host).
    pub host: String,
    /// The start of the attempt.
    pub started_at: SystemTime,
    /// The time at which the end was recorded.
    pub ended_at: SystemTime,
    /// The first 1,000 bytes of the error with its causes. `None` after a success.
    pub error: Option<String>,
}

impl ScheduleInfo {
    /// Returns `true` if the state is [`ScheduleState::Overdue`].
    pub fn is_overdue(&self) -> bool {
        self.state == ScheduleState::Overdue
    }

    /// Returns `true` if a run has failed or was [missed](Self::has_missed) since the last success,
    /// or if the state is unreadable.
    pub fn is_failing(&self) -> bool {
        self.failures > 0 || self.has_missed || matches!(self.state, ScheduleState::Unreadable(_))
    }

    pub(super) fn new(name: &str, mut state: State, replicas: Vec<ContenderInfo>, now: WallTime) -> Self {
        // Only a successor records the loss, and there may be none.
        if has_lost_runner(&state, &replicas) {
            state.lose_runner(now, now);
        }

        let running = state.running().map(|(occurrence, claim)| StartedRun {
            due: occurrence.due.into(),
            attempt: occurrence.attempts,
            host: claim.host.clone(),
            started_at: claim.started_at.into(),
        });
        Self {
            name: name.to_owned(),
            state: activity(&state, &replicas, now),
            next_run: next_run(&state, now).map(SystemTime::from),
            other_timetables: other_timetables(&state, &replicas),
            timetable: state.timetable,
            is_paused: state.is_paused,
            is_requested: state.requested_at.is_some(),
            replicas,
            running,
            failures: state.failures,
            has_missed: state.has_missed,
            last_success: state.last_success.map(|run| FinishedRun { error: None, ..run.into() }),
            last_failure: state.last_failure.map(FinishedRun::from),
            last_skip: state.last_skip.map(Skipped::from),
        }
    }

    pub(super) fn unreadable(name: &str, problem: &str, replicas: Vec<ContenderInfo>) -> Self {
        Self {
            name: name.to_owned(),
            state: ScheduleState::Unreadable(problem.to_owned()),
            timetable: String::new(),
            other_timetables: Vec::new(),
            next_run: None,
            is_paused: false,
            is_requested: false,
            replicas,
            running: None,
            failures: 0,
            has_missed: false,
            last_success: None,
            last_failure: None,
            last_skip: None,
        }
    }
}

/// Returns `true` if the state has a running attempt, but its runner does not lead.
pub(super) fn has_lost_runner(state: &State, replicas: &[ContenderInfo]) -> bool {
    let leader = replicas.first().map(|leader| leader.entry.attempt());
    state.running().is_some_and(|(_, claim)| Some(claim.entry) != leader)
}

fn other_timetables(state: &State, replicas: &[ContenderInfo]) -> Vec<ReplicaTimetable> {
    replicas
        .iter()
        .filter_map(|replica| replica.details.as_ref())
        .filter(|details| !details.value.is_empty() && details.value != state.timetable)
        .map(|details| ReplicaTimetable {
            host: details.holder.host.clone(),
            timetable: String::from_utf8_lossy(&details.value).into_owned(),
        })
        .collect()
}

fn activity(state: &State, replicas: &[ContenderInfo], now: WallTime) -> ScheduleState {
    let next_start = state.next_start().unwrap_or(WallTime::NEVER);
    let is_late = now > state.late_after(next_start, now);
    let is_abandoned = replicas.is_empty() && now >= next_start;

    match state.running() {
        Some((_, claim)) if is_late && is_unusually_long(state, claim, now) => ScheduleState::Overdue,
        Some(_) => ScheduleState::Running,
        None if state.is_paused => ScheduleState::Paused,
        None if is_late || is_abandoned => ScheduleState::Overdue,
        None => ScheduleState::Waiting,
    }
}

/// A job may always take longer than its period, so only its own past shows that it hangs.
fn is_unusually_long(state: &State, claim: &Claim, now: WallTime) -> bool {
    let usual = match &state.last_success {
        Some(run) => run.ended_at.since(run.started_at),
        None => Duration::ZERO,
    };
    now.since(claim.started_at) > 2 * usual + LATE
}

fn next_run(state: &State, now: WallTime) -> Option<WallTime> {
    let start = state.next_start()?;

    // By default, the next occurrence replaces a later retry.
    Some(if state.next > now { start.min(state.next) } else { start })
}

impl From<RunRecord> for FinishedRun {
    fn from(run: RunRecord) -> Self {
        Self {
            due: run.due.into(),
            attempt: run.attempt,
            host: run.host,
            started_at: run.started_at.into(),
            ended_at: run.ended_at.into(),
            error: Some(run.error),
        }
    }
}

impl fmt::Display for ScheduleState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Overdue => "overdue",
            Self::Unreadable(_) => "unreadable",
        })
    }
}
