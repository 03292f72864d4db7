//! Output formats for schedules.

use std::iter::once;
use std::time::SystemTime;

use leasehold::schedule::{FinishedRun, ReplicaTimetable, ScheduleInfo, ScheduleState, Skipped};
use leasehold_core::backend::escape_text;
use serde_json::{Value, json};

use crate::contender;
use crate::output::{self, format_timestamp};

const HEADERS: [&str; 8] =
    ["NAME", "STATE", "TIMETABLE", "NEXT RUN", "RUNNER", "REPLICAS", "LAST SUCCESS", "LAST FAILURE"];

/// Returns a table, followed by any errors and skipped runs, which are too long for a column.
pub(crate) fn to_text(jobs: &[ScheduleInfo]) -> String {
    let headers = HEADERS.map(str::to_owned).into();
    let rows: Vec<_> = once(headers).chain(jobs.iter().map(row)).collect();
    let table = output::table(&rows);

    let remarks: String = jobs.iter().flat_map(remarks).collect();
    if remarks.is_empty() { table } else { format!("{table}\n{remarks}") }
}

fn row(job: &ScheduleInfo) -> Vec<String> {
    let time = |time: Option<SystemTime>| time.map_or("-".to_owned(), format_timestamp);
    let end = |run: &Option<FinishedRun>| time(run.as_ref().map(|run| run.ended_at));

    let mut state = job.state.to_string();
    if job.is_paused && job.state != ScheduleState::Paused {
        state.push_str(",paused");
    }
    if job.failures > 0 || job.has_missed {
        state.push_str(",failing");
    }

    let runner = match &job.running {
        Some(run) => run.host.clone(),
        None => "-".to_owned(),
    };
    vec![
        job.name.clone(),
        state,
        job.timetable.clone(),
        time(job.next_run),
        runner,
        job.replicas.len().to_string(),
        end(&job.last_success),
        end(&job.last_failure),
    ]
}

fn remarks(job: &ScheduleInfo) -> Vec<String> {
    let mut remarks = Vec::new();
    if let ScheduleState::Unreadable(problem) = &job.state {
        remarks.push(problem.clone());
    }

    if job.is_overdue()
        && let Some(run) = &job.running
    {
        let start = format_timestamp(run.started_at);
        remarks.push(format!("the run on {} appears to be hanging; it started at {start}", run.host));
    }

    if let Some(FinishedRun { due, attempt, host, error: Some(error), .. }) = &job.last_failure {
        let due = format_timestamp(*due);
        remarks.push(format!("attempt {attempt} for {due} failed on {host}: {error}"));
    }

    remarks.extend(job.last_skip.map(|skipped| skip_to_text(skipped, format_timestamp)));
    for ReplicaTimetable { host, timetable, .. } in &job.other_timetables {
        remarks.push(format!("the timetable {timetable:?} of the replica on {host} is not in force"));
    }

    let line = |remark: String| format!("{}: {}\n", job.name, escape_text(&remark));
    remarks.into_iter().map(line).collect()
}

pub(crate) fn to_json(job: &ScheduleInfo) -> Value {
    let problem = match &job.state {
        ScheduleState::Unreadable(problem) => Some(problem),
        _ => None,
    };
    let running = job.running.as_ref().map(|run| {
        json!({
            "due": precise(run.due),
            "attempt": run.attempt,
            "host": run.host,
            "started_at": precise(run.started_at),
        })
    });

    json!({
        "name": job.name,
        "state": job.state.to_string(),
        "problem": problem,
        "overdue": job.is_overdue(),
        "failing": job.is_failing(),
        "paused": job.is_paused,
        "requested": job.is_requested,
        "timetable": job.timetable,
        "other_timetables": job.other_timetables.iter().map(replica_timetable).collect::<Value>(),
        "next_run": job.next_run.map(precise),
        "replicas": job.replicas.len(),
        "leader": job.replicas.first().map(contender::describe),
        "running": running,
        "failures": job.failures,
        "missed": job.has_missed,
        "last_success": job.last_success.as_ref().map(finished_run),
        "last_failure": job.last_failure.as_ref().map(finished_run),
        "last_skip": job.last_skip.map(skip_to_json),
    })
}

pub(crate) fn skip_to_text(skipped: Skipped, format_time: impl Fn(SystemTime) -> String) -> String {
    let first = format_time(skipped.first);
    let last = format_time(skipped.last);

    if skipped.first == skipped.last {
        format!("skipped the due time {first}")
    } else if first == last {
        // The times differ by less than the format shows.
        format!("skipped the due times around {first}")
    } else {
        format!("skipped the due times from {first} to {last}")
    }
}

pub(crate) fn skip_to_json(Skipped { first, last, .. }: Skipped) -> Value {
    json!({ "first": precise(first), "last": precise(last) })
}

fn replica_timetable(ReplicaTimetable { host, timetable, .. }: &ReplicaTimetable) -> Value {
    json!({ "host": host, "timetable": timetable })
}

fn finished_run(run: &FinishedRun) -> Value {
    json!({
        "due": precise(run.due),
        "attempt": run.attempt,
        "host": run.host,
        "started_at": precise(run.started_at),
        "ended_at": precise(run.ended_at),
        "error": run.error,
    })
}

/// Keeps the milliseconds, because an occurrence is identified by its due time.
fn precise(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}
