//! `leasehold schedule`.

use clap::{Args, Subcommand};
use leasehold::admin::Admin;
use leasehold::{Error, ErrorKind};
use leasehold_core::backend::quoted;
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, NO_SCHEDULE, OVERDUE_OR_FAILING};
use crate::output::{self, Format};
use crate::schedule_listing;

/// List, start, pause and delete scheduled jobs
///
/// Manages both leasehold cron jobs and the schedules that applications run. The exit status is 1
/// if there is no job with the given name.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the jobs and check their health
    ///
    /// Prints each job's state, timetable, next run, current runner, number of replicas, last
    /// success and last failure. This only requires read permission.
    ///
    /// The exit status is 2 if a listed job is overdue or failing. A job is overdue if a run is due
    /// and either no replica is alive or the run still has not started after a minute. That delay
    /// is tolerated while another run is in progress, until that run has taken twice as long as the
    /// last successful one, plus a minute. A paused job's due times are ignored.
    ///
    /// A job is marked as failing when an attempt fails, a run is skipped because of --max-delay,
    /// or an occurrence that had already started is skipped. It stays that way until it next
    /// succeeds. A job is also failing while its stored state is unreadable. Replicas with
    /// different timetables are listed, but do not affect the exit status.
    #[command(alias = "list")]
    Ls {
        /// Show only this job
        name: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Start an extra run, even if the job is paused
    ///
    /// Requests a run and exits without waiting for it. Any run in progress finishes first. If the
    /// job is waiting to retry, that retry starts instead of an extra run.
    RunNow(Target),
    /// Stop starting new runs, but let a run in progress finish
    Pause(Target),
    /// Resume a paused job, which catches up as it would after an outage
    Resume {
        #[command(flatten)]
        target: Target,
        /// Instead of catching up, discard the runs that are due and any pending retry or run-now
        /// request. A run in progress is not affected
        #[arg(long)]
        skip: bool,
    },
    /// Delete a job that is no longer deployed or whose state is unreadable
    ///
    /// The exit status is 75 if the job still has live replicas and its state is readable.
    Delete(Target),
}

#[derive(Debug, Args)]
struct Target {
    /// The name of the job
    name: String,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, Arguments { action }: Arguments) -> CliResult {
    let coordinator = match action {
        Action::Ls { .. } => connection.read_only()?.connect().await?,
        _ => connection.connect().await?,
    };

    let outcome = act(&coordinator.admin(), action).await;
    close_session(&coordinator).await;
    outcome
}

async fn act(admin: &Admin, action: Action) -> CliResult {
    match action {
        Action::Ls { name, format } => list(admin, name.as_deref(), format).await,
        Action::RunNow(target) => {
            let requested = admin.run_now(&target.name).await;
            target.report("requested", was_found(requested)?)
        }
        Action::Pause(target) => {
            let paused = admin.pause(&target.name).await;
            target.report("paused", was_found(paused)?)
        }
        Action::Resume { target, skip: true } => resume_skipping(admin, &target).await,
        Action::Resume { target, skip: false } => {
            let resumed = admin.resume(&target.name).await;
            target.report("resumed", was_found(resumed)?)
        }
        Action::Delete(target) => {
            let existed = admin.delete_schedule(&target.name).await?;
            target.report("deleted", existed)
        }
    }
}

/// Returns `false` for an unknown schedule, which has an exit status of its own.
fn was_found(changed: Result<(), Error>) -> Result<bool, Error> {
    match changed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

async fn resume_skipping(admin: &Admin, Target { name, format }: &Target) -> CliResult {
    let skipped = match admin.resume_skipping(name).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(no_schedule(name)),
        skipped => skipped?,
    };

    if format.json {
        let skipped = skipped.map(schedule_listing::skip_to_json);
        output::json(&json!({ "name": name, "result": "resumed", "skipped": skipped }))?;
    } else {
        let skipped = match skipped {
            Some(skipped) => schedule_listing::skip_to_text(skipped, output::format_timestamp),
            None => "no run was waiting".to_owned(),
        };
        output::line(&format!("resumed {}; {skipped}", quoted(name)))?;
    }
    Ok(Exit::SUCCESS)
}

async fn list(admin: &Admin, name: Option<&str>, format: Format) -> CliResult {
    let jobs = match name {
        Some(name) => {
            let Some(job) = admin.schedule(name).await? else { return Err(no_schedule(name)) };
            vec![job]
        }
        None => admin.schedules("").await?,
    };

    if format.json {
        for job in &jobs {
            output::json(&schedule_listing::to_json(job))?;
        }
    } else if jobs.is_empty() {
        output::line("there are no schedules")?;
    } else {
        output::write(&schedule_listing::to_text(&jobs))?;
    }

    let needs_attention = jobs.iter().any(|job| job.is_overdue() || job.is_failing());
    if needs_attention { Ok(Exit::Status(OVERDUE_OR_FAILING)) } else { Ok(Exit::SUCCESS) }
}

impl Target {
    fn report(&self, result: &str, exists: bool) -> CliResult {
        let name = &self.name;
        if !exists {
            return Err(no_schedule(name));
        }

        if self.format.json {
            output::json(&json!({ "name": name, "result": result }))?;
        } else {
            output::line(&format!("{result} {}", quoted(name)))?;
        }
        Ok(Exit::SUCCESS)
    }
}

fn no_schedule(name: &str) -> CliError {
    CliError::new(
        NO_SCHEDULE,
        format!("there is no schedule {}; leasehold schedule ls lists them all", quoted(name)),
    )
}
