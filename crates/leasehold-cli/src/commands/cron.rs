//! `leasehold cron`.
//!
//! # Implementation
//!
//! 1. [`Schedule::run`] drops its work when the lock is lost, but a command needs a grace period.
//!    So the work only hands out the run and waits for the result. The command is supervised
//!    outside.
//! 2. The schedule is not polled while the command runs. So this process neither records nor
//!    campaigns before the whole job has ended.
//! 3. A signal during a run cancels the schedule's token before the work gets its result. So the
//!    run counts as stopped, and not as failed. A stop request that has not ended the job excuses
//!    no failure.
//! 4. The watchdog writes no record for the fast recovery, because the record of an earlier run
//!    would free the lock during a later run.

use std::ffi::OsString;
use std::iter::successors;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, value_parser};
use leasehold::config::parse_duration;
use leasehold::observability::{Alert, Alerts};
use leasehold::schedule::{Run, Skipped};
use leasehold::{Coordinator, Hold, Schedule, Timetable};
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use super::run::purpose_of;
use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, status_of};
use crate::lock::request::AnyGuard;
use crate::output::{self, note};
use crate::supervise::{JobPolicy, Limits, Outcome, Signals, find_executable, supervise};
use crate::warnings;

/// Run a command periodically, on one of several machines
///
/// Start the same line on each machine, for example as a service of systemd. Each due time then
/// runs on one of them, under a lock that prevents an overlap. The process goes on through failures
/// of the command and outages of the service, until a signal ends it with the status 0.
///
/// A run succeeds if the command exits with 0. A command that is interrupted by a signal to this
/// process, or by leasehold ask, never succeeds. It starts again without spending an attempt,
/// except with --attempts 1. A command that dies by a SIGKILL from elsewhere has always failed. To
/// let a run finish in a deploy, set --finish.
///
/// The command is supervised as in leasehold run. It gets the due time in LEASEHOLD_DUE, by RFC
/// 3339 in the zone of the timetable, and the number of the attempt in LEASEHOLD_ATTEMPT. If a
/// machine dies, its run is repeated, so make the command idempotent.
///
/// leasehold schedule lists, starts and pauses the jobs. leasehold run with the same name takes a
/// different lock, so use leasehold schedule run-now for a run by hand.
#[derive(Debug, Args)]
#[command(
    override_usage = USAGE,
    group = ArgGroup::new("timetable").required(true).args(["schedule", "every"]),
    mut_arg("max_hold", |option| option.long("timeout").alias("max-hold").help(TIMEOUT_HELP)),
)]
pub(crate) struct Arguments {
    /// The name of the job
    #[arg(required_unless_present = "next")]
    name: Option<String>,
    /// The due times as in a crontab: minute, hour, day of the month, month and weekday
    #[arg(long, value_name = "EXPRESSION", requires = "zone")]
    schedule: Option<String>,
    /// The time zone of --schedule, such as Europe/Berlin or UTC
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    zone: Option<String>,
    /// A fixed period, counted from 1970 in UTC: 1h is due at each full hour
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    every: Option<Duration>,
    /// Print the next N due times and exit; needs no service
    #[arg(long, value_name = "N")]
    next: Option<usize>,
    /// With --next: print JSON, one document per line
    #[arg(long, requires = "next")]
    json: bool,
    /// The number of tries per due time. With 1, a due time starts at most once
    #[arg(long, value_name = "N", default_value_t = Schedule::DEFAULT_ATTEMPTS, value_parser = value_parser!(u32).range(1..))]
    attempts: u32,
    /// The pause before the second attempt; each further pause doubles, up to 1h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    backoff: Duration,
    /// The number of missed due times that still run; older ones are skipped
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    catch_up: u32,
    /// Skip a run that would start later than this after its due time
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    max_delay: Option<Duration>,
    /// At SIGTERM, start no further run, and let the command finish within this time. A second
    /// signal stops the command. The supervisor must wait longer, and signal only leasehold
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    // The last value wins, so that a job can override the default of its systemd unit.
    #[arg(overrides_with = "finish")]
    finish: Duration,
    /// Print nothing about the next due time, and the start and the success of runs
    #[arg(short, long)]
    quiet: bool,
    /// Time until an unresponsive process loses the lock; defaults to the URL's TTL, or 15s
    /// (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    limits: Limits,
    /// The command and its arguments
    #[arg(last = true, required_unless_present = "next", value_name = "CMD")]
    command: Vec<OsString>,
}

const USAGE: &str = "\
leasehold cron <NAME> --schedule <EXPRESSION> --zone <ZONE> -- <CMD>...
       leasehold cron <NAME> --every <TIME> -- <CMD>...
       leasehold cron --schedule <EXPRESSION> --zone <ZONE> --next <N>";

const TIMEOUT_HELP: &str = "Terminate the command after this long, which uses up an attempt";

pub(crate) async fn run(connection: &ConnectionArgs, arguments: Arguments) -> CliResult {
    let timetable = arguments.timetable()?;
    if timetable.counts_seconds() {
        note("warning: the expression has six fields, so the first is interpreted as seconds");
    }

    if let Some(count) = arguments.next {
        return print_next(&timetable, count, arguments.json);
    }
    arguments.check_limits()?;

    // A machine may start before the service, so the first session is awaited like any later one.
    let mut signals = Signals::listen()?;
    let purpose = purpose_of(&arguments.command);
    let builder = connection.builder(arguments.ttl, Some(&purpose))?;
    let coordinator = builder.alerts(print_alerts(timetable.clone())).connect_lazy()?;
    warnings::print(&coordinator);
    warnings::print_problems(&coordinator);

    let schedule = arguments.schedule(&coordinator, timetable);
    report_start(&schedule, &arguments);

    let outcome = take_part(&schedule, &arguments, &mut signals).await;
    close_session(&coordinator).await;
    outcome
}

impl Arguments {
    fn timetable(&self) -> Result<Timetable, CliError> {
        if let Some(period) = self.every {
            return Ok(Timetable::every(period)?);
        }

        let (Some(expression), Some(zone)) = (&self.schedule, &self.zone) else {
            return Err(CliError::usage("specify either --schedule with --zone, or --every"));
        };
        Ok(Timetable::cron(expression, zone)?)
    }

    fn job_policy(&self) -> JobPolicy<'_> {
        JobPolicy {
            limits: &self.limits,
            max_hold_option: "--timeout",
            is_retried: true,
            finish_time: self.finish,
        }
    }

    fn check_limits(&self) -> Result<(), CliError> {
        for (option, limit) in [("--timeout", self.limits.max_hold), ("--max-delay", self.max_delay)] {
            if limit == Some(Duration::ZERO) {
                return Err(CliError::usage(format!("{option} must not be zero")));
            }
        }
        Ok(())
    }

    fn schedule(&self, coordinator: &Coordinator, timetable: Timetable) -> Schedule {
        let name = self.name.clone().unwrap_or_default();
        let schedule = coordinator
            .schedule(&name, timetable.clone())
            .attempts(self.attempts)
            .backoff(self.backoff)
            .catch_up(self.catch_up)
            .max_delay(self.max_delay.unwrap_or(Duration::MAX));

        schedule.on_skip(move |Skipped { first, last, .. }| {
            let first = timetable.format_time(first);
            let last = timetable.format_time(last);
            note(&format!("{name:?}: skipped the due times from {first} to {last}"));
        })
    }
}

/// Prints the alerts of the schedule. They come from a thread of their own, so also during a run.
fn print_alerts(timetable: Timetable) -> Alerts {
    Alerts::new(move |alert| match alert {
        Alert::OccurrenceFailed { name, due, .. } => {
            note(&format!("error: {name:?}: gave up on the run for {}", timetable.format_time(due)));
        }
        Alert::ScheduleLate { name, due, .. } => {
            note(&format!("warning: {name:?}: the run for {} is late", timetable.format_time(due)));
        }
        Alert::TimetableNotInForce { .. } | Alert::ScheduleStateLost { .. } => {
            note(&format!("warning: {alert}"))
        }
        _ => {}
    })
}

fn report_start(schedule: &Schedule, arguments: &Arguments) {
    let name = schedule.name();
    let timetable = schedule.timetable();
    if !arguments.quiet
        && let Some(due) = timetable.next_after(SystemTime::now())
    {
        note(&format!("{name:?}: the next due time is {}", timetable.format_time(due)));
    }

    // No error, because a deploy or a mount may still bring the program.
    let program = arguments.command.first().and_then(|program| program.to_str());
    if let Some(program) = program
        && find_executable(program).is_none()
    {
        note(&format!("warning: {name:?}: the program {program:?} was not found or is not executable"));
    }
}

fn print_next(timetable: &Timetable, count: usize, as_json: bool) -> CliResult {
    let first = timetable.next_after(SystemTime::now());
    let times = successors(first, |time| timetable.next_after(*time));

    for time in times.take(count) {
        let due = timetable.format_time(time);
        if as_json {
            output::json(&json!({ "due": due }))?;
        } else {
            output::line(&due)?;
        }
    }
    Ok(Exit::SUCCESS)
}

/// Runs the command for each run of this process, until a signal.
async fn take_part(schedule: &Schedule, arguments: &Arguments, signals: &mut Signals) -> CliResult {
    let (hand_out, mut runs) = mpsc::unbounded_channel();
    let (stop, running) = schedule.run_with_token(async |run| {
        let (finish, result) = oneshot::channel::<Result<(), String>>();
        hand_out.send((run, finish))?;
        Ok(result.await??)
    });
    let mut running = pin!(running);

    loop {
        if signals.is_exit_requested() {
            stop.cancel();
        }

        tokio::select! {
            biased;
            ended = &mut running => {
                ended?;
                return Ok(Exit::SUCCESS);
            }
            Some((run, finish)) = runs.recv() => {
                let result = run_and_report(schedule, run, arguments, signals).await;

                // The work is gone if the lock is lost.
                let _ = finish.send(result);
            }
            _ = signals.next_terminating(|| ()) => {}
        }
    }
}

async fn run_and_report(
    schedule: &Schedule,
    run: Run,
    arguments: &Arguments,
    signals: &mut Signals,
) -> Result<(), String> {
    let name = schedule.name();
    let due = schedule.timetable().format_time(run.due());
    let report = |what: &str| note(&format!("{name:?}: attempt {} for {due} {what}", run.attempt()));
    if !arguments.quiet {
        report("started");
    }

    let result = run_command(&run, &due, arguments, signals).await;
    match &result {
        Ok(()) if arguments.quiet => {}
        Ok(()) => report("succeeded"),
        Err(error) => report(&format!("did not succeed: {error}")),
    }
    result
}

/// Supervises the command, and returns the reason unless it has succeeded.
async fn run_command(
    run: &Run,
    due: &str,
    arguments: &Arguments,
    signals: &mut Signals,
) -> Result<(), String> {
    if signals.is_exit_requested() {
        return Err("a signal has arrived before the start of the command".to_owned());
    }

    let guard = AnyGuard::Job(run.held().clone());
    let variables =
        [("LEASEHOLD_DUE", Some(due.to_owned())), ("LEASEHOLD_ATTEMPT", Some(run.attempt().to_string()))];
    let policy = arguments.job_policy();
    let outcome = supervise(run.name(), &guard, &arguments.command, &variables, policy, None, signals).await;

    let has_failed = match &outcome {
        Ok(outcome) => outcome.exit != Exit::SUCCESS && !outcome.is_interrupted,
        Err(_) => true,
    };
    if has_failed {
        run.mark_failed();
    }

    let Outcome { exit, is_interrupted } = outcome.map_err(|error| error.message)?;
    match exit {
        // Many programs exit with 0 after a graceful stop, although their work is unfinished.
        Exit::SUCCESS if is_interrupted => Err("the command was interrupted".to_owned()),
        Exit::SUCCESS => run.held().check_ignoring_stop().map_err(|lost| lost.detail().to_owned()),
        Exit::Status(status) if status == status_of(Signal::KILL.as_raw()) => {
            Err(format!("the command has exited with {status}, as after SIGKILL for a lack of memory"))
        }
        Exit::Status(status) => Err(format!("the command has exited with {status}")),
        Exit::Signal(signal) => Err(format!("the command was ended by signal {}", signal.as_raw())),
    }
}
