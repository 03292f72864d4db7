//! A schedule's status, as shown to operators.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::run::Skipped;
use super::state::{Claim, RunRecord, State};
use super::wall_time::{LATE_THRESHOLD, WallTime};
use crate::admin::ContenderInfo;

/// A schedule, as listed by [`Admin::schedules`](crate::admin::Admin::schedules).
///
/// All times are taken from the runners' wall clocks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The name of the job.
    pub name: String,
    /// What the job is currently doing.
    pub state: ScheduleState,
    /// The [timetable](crate::Timetable) used by the most recent leader, as text. This is empty if
    /// the stored state is unreadable.
    pub timetable: String,
    /// Any timetables on other replicas that differ from the leader's
    /// [`timetable`](Self::timetable). These are not in effect.
    pub other_timetables: Vec<ReplicaTimetable>,
    /// When the next run is due (possibly in the past), or `None` if the job is paused and no run
    /// has been requested.
    pub next_run: Option<SystemTime>,
    /// Whether the job has been paused. A paused job may still be finishing its last run.
    pub is_paused: bool,
    /// Whether a "run now" request is pending.
    pub is_requested: bool,
    /// The live replicas in queue order, starting with the leader (the replica that runs the job).
    ///
    /// A replica stays in this list for up to one TTL after it crashes or drops a hung run. After
    /// dropping a hung run, it may be listed twice because it has rejoined the queue.
    pub replicas: Vec<ContenderInfo>,
    /// The run in progress.
    pub running: Option<StartedRun>,
    /// The number of failed attempts since the last success.
    pub failures: u32,
    /// Whether an occurrence has been missed since the last success.
    ///
    /// This is set when the most recent due occurrence is skipped for being [too
    /// late](crate::Schedule::max_delay), or when an occurrence that has already been attempted is
    /// skipped.
    pub has_missed: bool,
    /// The most recent successful run.
    pub last_success: Option<FinishedRun>,
    /// The most recent failed run, even if the job has succeeded since.
    pub last_failure: Option<FinishedRun>,
    /// The last range of skipped occurrences.
    pub last_skip: Option<Skipped>,
}

/// What a schedule is currently doing.
///
/// The `Display` output is a single word.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleState {
    /// The job is waiting for its next due time or for a retry.
    Waiting,
    /// A run is in progress and doesn't appear to be hung.
    Running,
    /// The job is paused, and no run is in progress.
    Paused,
    /// Either a run is more than a minute late, or a run is due and the job has no live replica.
    ///
    /// If the next run is late because an earlier one is [still in
    /// progress](ScheduleInfo::running), the job isn't overdue until the earlier run looks hung. A
    /// run looks hung once it has lasted a minute longer than twice the duration of the last
    /// successful run. If the job has never succeeded, a run looks hung after one minute.
    Overdue,
    /// The stored state is damaged or in a newer format. The string describes the problem and how
    /// to fix it.
    Unreadable(String),
}

/// The timetable that a replica has configured for a job.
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
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The runner's [host](crate::config::HolderInfo::host).
    pub host: String,
    /// When the attempt started.
    pub started_at: SystemTime,
}

/// A run that has finished.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedRun {
    /// The due time of the occurrence.
    pub due: SystemTime,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The runner's [host](crate::config::HolderInfo::host).
    pub host: String,
    /// When the attempt started.
    pub started_at: SystemTime,
    /// When the outcome was recorded.
    pub ended_at: SystemTime,
    /// The error and its causes, truncated to 1,000 bytes, or `None` if the run succeeded.
    pub error: Option<String>,
}

impl ScheduleInfo {
    /// Returns `true` if the state is [`ScheduleState::Overdue`].
    pub fn is_overdue(&self) -> bool {
        self.state == ScheduleState::Overdue
    }

    /// Returns `true` if a run has failed or been [missed](Self::has_missed) since the last
    /// success, or if the state is unreadable.
    pub fn is_failing(&self) -> bool {
        self.failures > 0 || self.has_missed || matches!(self.state, ScheduleState::Unreadable(_))
    }

    pub(super) fn new(name: &str, mut state: State, replicas: Vec<ContenderInfo>, now: WallTime) -> Self {
        // A lost runner is normally recorded by its successor, but there may not be one.
        if has_lost_runner(&state, &replicas) {
            state.record_lost_runner(now, now);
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

/// Returns `true` if the state shows a running attempt whose runner isn't the leader.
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

/// A job may routinely outlast its period, so only its own history can show that it is hung.
fn is_unusually_long(state: &State, claim: &Claim, now: WallTime) -> bool {
    let usual = match &state.last_success {
        Some(run) => run.ended_at.since(run.started_at),
        None => Duration::ZERO,
    };
    now.since(claim.started_at) > 2 * usual + LATE_THRESHOLD
}

fn next_run(state: &State, now: WallTime) -> Option<WallTime> {
    let start = state.next_start()?;

    // By default, the next occurrence supersedes a retry that would start after it.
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
