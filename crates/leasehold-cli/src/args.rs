//! The command line.

use clap::{Parser, Subcommand};

#[cfg(feature = "postgres")]
use crate::commands::schema;
use crate::commands::{
    ask, completions, cron, delete, doctor, elect, export, force_release, forget, get, history, import,
    leader, ls, once, run, schedule, set, watch, who, why,
};
use crate::connection::ConnectionArgs;
use crate::exit::EXIT_STATUS_HELP;

/// Run commands under distributed locks, and list holders and waiters
#[derive(Debug, Parser)]
#[command(
    name = "leasehold",
    version,
    after_help = EXIT_STATUS_HELP,
    max_term_width = 80,
    subcommand_required = true,
    arg_required_else_help = false,
    infer_long_args = false
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(run::Arguments),
    Cron(cron::Arguments),
    Schedule(schedule::Arguments),
    Once(once::Arguments),
    History(history::Arguments),
    Forget(forget::Arguments),
    Elect(elect::Arguments),
    Leader(leader::Arguments),
    Ls(ls::Arguments),
    Get(get::Arguments),
    Set(set::Arguments),
    Delete(delete::Arguments),
    Export(export::Arguments),
    Import(import::Arguments),
    Who(who::Arguments),
    Why(why::Arguments),
    Ask(ask::Arguments),
    ForceRelease(force_release::Arguments),
    Watch(watch::Arguments),
    Doctor(doctor::Arguments),
    #[cfg(feature = "postgres")]
    Schema(schema::Arguments),
    Completions(completions::Arguments),
    /// Print the manual page, to view with man -l or install in man1
    Man,
}
