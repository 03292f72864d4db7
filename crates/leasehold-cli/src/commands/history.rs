//! `leasehold history`.

use std::time::{Duration, SystemTime};

use clap::Args;
use leasehold::config::parse_duration;
use leasehold::once::{Occurrence, OccurrenceState};
use leasehold_core::backend::quoted;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliResult, Exit, NO_RECORD, NOT_OBTAINED, SOFTWARE};
use crate::occurrence::{self, completed_at, subject};
use crate::output::{self, Format, format_duration};

/// List the completed and running occurrences of a job
///
/// Lists the completed occurrences of a leasehold once job, oldest first, with the completion time,
/// host, duration and expiry of each record. Damaged records and running occurrences come last. The
/// time and duration of a running occurrence are based on when its runner requested the lock.
/// Failed and interrupted runs are not listed, because they do not leave a record.
///
/// The exit status is 1 if the list is empty. With --occurrence or --within, the status tells you
/// whether the job has finished. It is 0 if a completion is listed, 75 if there is none but an
/// occurrence is running, and 1 otherwise. With --occurrence, it is 70 if the record is damaged.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the job
    name: String,
    /// Show only this occurrence
    #[arg(long, value_name = "TEXT")]
    occurrence: Option<String>,
    /// Omit completions older than this, for example 26h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    within: Option<Duration>,
    /// Show only the last N completions
    #[arg(long, value_name = "N")]
    last: Option<usize>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let Arguments { name, occurrence, within, last, format } = arguments;

    let coordinator = connection.read_only()?.connect().await?;
    let history = occurrence::select(&coordinator, name, occurrence.as_deref()).history().await;
    let schedule = match &history {
        // This is only used for a hint, so ignore errors.
        Ok(history) if history.is_empty() => coordinator.admin().schedule(name).await.unwrap_or(None),
        _ => None,
    };
    close_session(&coordinator).await;

    let mut history = history?;
    if let Some(within) = within
        && let Some(start) = SystemTime::now().checked_sub(*within)
    {
        history.retain(|occurrence| completed_at(occurrence).is_none_or(|time| time >= start));
    }

    let status = arguments.status(&history);
    let is_empty = history.is_empty();
    occurrence::keep_latest(&mut history, last.unwrap_or(usize::MAX));

    if format.json {
        output::write(&occurrence::json_lines(name, &history))?;
    } else if schedule.is_some() {
        output::line(&format!(
            "{} is a schedule, which keeps no history; see leasehold schedule ls",
            quoted(name)
        ))?;
    } else if is_empty {
        let period = within.map(|within| format!(" within {}", format_duration(within))).unwrap_or_default();
        let subject = subject(name, occurrence.as_deref());
        output::line(&format!("{subject} has no record{period}, and is not running"))?;
    } else {
        output::write(&occurrence::table(&history))?;
    }
    Ok(Exit::Status(status))
}

impl Arguments {
    fn status(&self, history: &[Occurrence]) -> u8 {
        let is_question = self.occurrence.is_some() || self.within.is_some();
        if !is_question && !history.is_empty() {
            return 0;
        }

        let states = || history.iter().map(|found| &found.state);
        if states().any(|state| matches!(state, OccurrenceState::Completed(_))) {
            0
        } else if states().any(|state| matches!(state, OccurrenceState::Running(_))) {
            NOT_OBTAINED
        } else if self.occurrence.is_some() && states().any(|state| matches!(state, OccurrenceState::Damaged))
        {
            SOFTWARE
        } else {
            NO_RECORD
        }
    }
}
