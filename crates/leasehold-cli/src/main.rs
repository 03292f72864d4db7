//! The `leasehold` CLI, which runs commands under distributed locks and lists holders and waiters.
//!
//! # Layers
//!
//! Each layer is a directory or a file under `src`, and may import only from the layers listed
//! above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `exit` | exit statuses and error messages |
//! | `process_group` | the process group of the CLI itself |
//! | `status_line` | a terminal line that is updated in place |
//! | `output` | output to stdout and stderr |
//! | `supervise` | supervising a command while a lock is held |
//! | `misplaced_secret` | keeping a password or key out of error messages |
//! | `period` | the parser for `cron --every` |
//! | `warnings` | warnings about how the service is set up |
//! | `connection` | the options that select the service and the namespace |
//! | `denials` | skipping what the user may not read |
//! | `contender` | output formats for contenders |
//! | `occurrence` | output formats for the occurrences of a job |
//! | `schedule_listing` | output formats for schedules |
//! | `stored_names` | output formats for the names of stored data |
//! | `export_file` | the file that `export` writes and `import` reads |
//! | `claimant` | the partition member that claims an item |
//! | `member_eviction` | freeing the items of removed members |
//! | `blocker` | messages about who holds a lock |
//! | `lock` | acquiring the lock that the command line specifies |
//! | `progress` | progress display during an acquisition |
//! | `commands` | the subcommands, and `args`, which lists them and which they may import |
//! | `usage` | parsing the command line |

mod args;
mod blocker;
mod claimant;
mod commands;
mod connection;
mod contender;
mod denials;
mod exit;
mod export_file;
mod lock;
mod member_eviction;
mod misplaced_secret;
mod occurrence;
mod output;
mod period;
mod process_group;
mod progress;
mod schedule_listing;
mod status_line;
mod stored_names;
mod supervise;
mod usage;
mod warnings;

use std::process::ExitCode;

use args::{Cli, Command};
use exit::{CliError, CliResult, Exit};

/// If this many pipes can be opened, there are enough descriptors to set up the runtime.
const PROBE_PIPES: usize = 4;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let outcome = match arguments.next() {
        Some(word) if word == supervise::WATCHDOG_ARG => supervise::run_watchdog(arguments.next()),
        Some(word) if word == supervise::WITNESS_ARG => Ok(supervise::run_witness()),
        Some(word) if word == supervise::LAUNCH_ARG => supervise::launch(arguments),
        _ => match usage::parse_args() {
            Ok(cli) => start(cli),
            Err(ending) => ending,
        },
    };

    let exit = match outcome {
        Ok(exit) => exit,
        Err(error) => {
            if !error.message.is_empty() {
                output::note(&error.message);
            }
            Exit::Status(error.status)
        }
    };
    output::flush_notes();

    match exit {
        Exit::Status(status) => status.into(),
        Exit::Signal(signal) => {
            supervise::exit_by_signal(signal);
            exit::status_of(signal.as_raw()).into()
        }
    }
}

fn start(cli: Cli) -> CliResult {
    match cli.command {
        Command::Completions(arguments) => return commands::completions::run(&arguments),
        Command::Man => return commands::man::run(),
        _ => {}
    }

    let cannot_start = |error| CliError::os("cannot start", error);
    // Tokio panics if its setup runs out of descriptors.
    let pipes: Result<Vec<_>, _> = (0..PROBE_PIPES).map(|_| std::io::pipe()).collect();
    drop(pipes.map_err(cannot_start)?);

    // The library renews sessions on its own thread. This runtime only waits.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot_start)?;
    runtime.block_on(dispatch(cli))
}

async fn dispatch(Cli { connection, command }: Cli) -> CliResult {
    match command {
        Command::Run(arguments) => commands::run::run(&connection, arguments).await,
        Command::Cron(arguments) => commands::cron::run(&connection, arguments).await,
        Command::Schedule(arguments) => commands::schedule::run(&connection, arguments).await,
        Command::Once(arguments) => commands::once::run(&connection, &arguments).await,
        Command::History(arguments) => commands::history::run(&connection, &arguments).await,
        Command::Forget(arguments) => commands::forget::run(&connection, &arguments).await,
        Command::Elect(arguments) => commands::elect::run(&connection, arguments).await,
        Command::Leader(arguments) => commands::leader::run(&connection, &arguments).await,
        Command::Ls(arguments) => commands::ls::run(&connection, &arguments).await,
        Command::Get(arguments) => commands::get::run(&connection, &arguments).await,
        Command::Set(arguments) => commands::set::run(&connection, arguments).await,
        Command::Delete(arguments) => commands::delete::run(&connection, &arguments).await,
        Command::Export(arguments) => commands::export::run(&connection, &arguments).await,
        Command::Import(arguments) => commands::import::run(&connection, &arguments).await,
        Command::Who(arguments) => commands::who::run(&connection, &arguments).await,
        Command::Why(arguments) => commands::why::run(&connection, &arguments).await,
        Command::Ask(arguments) => commands::ask::run(&connection, &arguments).await,
        Command::ForceRelease(arguments) => commands::force_release::run(&connection, &arguments).await,
        Command::Watch(arguments) => commands::watch::run(&connection, &arguments).await,
        Command::Doctor(arguments) => commands::doctor::run(&connection, &arguments).await,
        #[cfg(feature = "postgres")]
        Command::Schema(arguments) => commands::schema::run(&arguments),
        Command::Completions(_) | Command::Man => Ok(Exit::SUCCESS),
    }
}
