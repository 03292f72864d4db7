//! Output formats for the occurrences of a job.

use std::time::{Duration, SystemTime};

use leasehold::once::{Occurrence, OccurrenceState};
use leasehold::{Coordinator, Once};
use leasehold_core::backend::quoted;
use serde_json::{Value, json};

use crate::output::{self, format_duration, format_timestamp, json_text};

/// The maximum number of records per job that `ls` and `who` print in a table.
pub(crate) const MAX_SHOWN_RECORDS: usize = 5;

/// Returns a handle to the job `name`, or to its occurrence.
pub(crate) fn select(coordinator: &Coordinator, name: &str, occurrence: Option<&str>) -> Once {
    let job = coordinator.once(name);
    match occurrence {
        Some(occurrence) => job.occurrence(occurrence),
        None => job,
    }
}

/// Names the job or its occurrence in a message.
pub(crate) fn subject(name: &str, occurrence: Option<&str>) -> String {
    match occurrence {
        Some(occurrence) => format!("occurrence {} of {}", quoted(occurrence), quoted(name)),
        None => quoted(name),
    }
}

/// Returns when an occurrence completed, if it has.
pub(crate) fn completed_at(occurrence: &Occurrence) -> Option<SystemTime> {
    match &occurrence.state {
        OccurrenceState::Completed(completion) => Some(completion.completed_at()),
        _ => None,
    }
}

/// Keeps only the latest `count` completed occurrences, and returns how many were removed.
pub(crate) fn keep_latest(history: &mut Vec<Occurrence>, count: usize) -> usize {
    // A history starts with the completed occurrences, sorted by time.
    let completed = history.iter().filter_map(completed_at).count();
    let surplus = completed.saturating_sub(count);

    history.drain(..surplus);
    surplus
}

fn state_name(state: &OccurrenceState) -> &'static str {
    match state {
        OccurrenceState::Completed(_) => "completed",
        OccurrenceState::Running(_) => "running",
        OccurrenceState::Damaged => "damaged",
        _ => "unknown",
    }
}

/// Formats the occurrences of the job `name`, with a JSON document per line.
pub(crate) fn json_lines(name: &str, history: &[Occurrence]) -> String {
    history.iter().map(|occurrence| json_text(&occurrence_json(name, occurrence)) + "\n").collect()
}

fn occurrence_json(name: &str, occurrence: &Occurrence) -> Value {
    let mut document = match &occurrence.state {
        OccurrenceState::Completed(completion) => json!({
            "completed_at": format_timestamp(completion.completed_at()),
            "host": completion.host(),
            "duration_seconds": completion.duration().as_secs_f64(),
            "expires_at": completion.expires_at().map(format_timestamp),
            "result": String::from_utf8_lossy(completion.result()),
        }),
        OccurrenceState::Running(runner) => {
            let details = runner.details.as_ref();
            json!({
                "since": details.map(|details| format_timestamp(details.since)),
                "host": details.map(|details| &details.holder.host),
                "pid": details.map(|details| details.holder.pid),
                "duration_seconds": details.map(|details| details.age.as_secs_f64()),
            })
        }
        _ => json!({}),
    };

    document["name"] = json!(name);
    document["occurrence"] = json!(occurrence.name);
    document["state"] = json!(state_name(&occurrence.state));
    document
}

pub(crate) fn table(history: &[Occurrence]) -> String {
    let headers = ["OCCURRENCE", "STATE", "TIME", "HOST", "DURATION", "EXPIRES"].map(str::to_owned);
    let mut rows = vec![headers.to_vec()];
    rows.extend(history.iter().map(row));
    output::table(&rows)
}

fn row(occurrence: &Occurrence) -> Vec<String> {
    let name = occurrence.name.as_deref().unwrap_or("-").to_owned();
    let run_cells = |time: SystemTime, host: &str, duration: Duration| {
        vec![format_timestamp(time), host.to_owned(), format_duration(duration)]
    };

    let mut row = vec![name, state_name(&occurrence.state).to_owned()];
    match &occurrence.state {
        OccurrenceState::Completed(completion) => {
            row.extend(run_cells(completion.completed_at(), completion.host(), completion.duration()));
            row.push(completion.expires_at().map_or("never".to_owned(), format_timestamp));
        }
        OccurrenceState::Running(runner) => {
            if let Some(details) = &runner.details {
                row.extend(run_cells(details.since, &details.holder.host, details.age));
            }
        }
        _ => {}
    }
    row
}
