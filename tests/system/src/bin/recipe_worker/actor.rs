//! Command dispatch.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use leasehold::{Coordinator, Error};
use tokio::sync::mpsc;

use crate::exit_with_error;

/// A printer that prefixes each outcome with an ID.
#[derive(Clone)]
pub(crate) struct Reporter(Arc<str>);

impl Reporter {
    pub(crate) fn report(&self, outcome: impl Display) {
        println!("{} {outcome}", self.0);
    }
}

/// A task that runs the commands of one ID in order.
pub(crate) struct Actor {
    pub(crate) reporter: Reporter,
    pub(crate) coordinator: Coordinator,
    commands: mpsc::UnboundedReceiver<String>,
    /// The latest command.
    command: String,
}

impl Actor {
    pub(crate) fn new(id: &str, coordinator: Coordinator, commands: mpsc::UnboundedReceiver<String>) -> Self {
        Self { reporter: Reporter(id.into()), coordinator, commands, command: String::new() }
    }

    pub(crate) async fn run(mut self) {
        while let Some(command) = self.next().await {
            let words: Vec<&str> = command.split_whitespace().collect();
            if let Err(error) = self.execute(&words).await {
                self.report_error(&error);
            }
        }
    }

    async fn execute(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["mutex", rest @ ..] => self.mutex(rest).await,
            ["rw_lock", rest @ ..] => self.rw_lock(rest).await,
            ["semaphore", rest @ ..] => self.semaphore(rest).await,
            ["multi", rest @ ..] => self.multi(rest).await,
            ["election", rest @ ..] => self.election(rest).await,
            ["barrier", rest @ ..] => self.barrier(rest).await,
            ["latch", rest @ ..] => self.latch(rest).await,
            ["once", rest @ ..] => self.once(rest).await,
            ["register", rest @ ..] => self.register(rest).await,
            ["counter", rest @ ..] => self.counter(rest).await,
            ["group", rest @ ..] => self.group(rest).await,
            ["partition", rest @ ..] => self.partition(rest).await,
            ["double_barrier", rest @ ..] => self.double_barrier(rest).await,
            ["admin", rest @ ..] => self.admin(rest).await,
            // The work that this command refers to has already finished.
            ["finish" | "fail"] => {
                self.report("nothing runs");
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    /// Waits for the next command. Returns `None` if there are no more.
    pub(crate) async fn next(&mut self) -> Option<String> {
        let command = self.commands.recv().await?;
        self.command.clone_from(&command);
        Some(command)
    }

    pub(crate) fn report(&self, outcome: impl Display) {
        self.reporter.report(outcome);
    }

    pub(crate) fn report_error(&self, error: &Error) {
        let reason = error.loss_reason().map_or("-".to_owned(), |reason| format!("{reason:?}"));
        self.report(format_args!("error {:?} {reason}: {error}", error.kind()));
    }

    /// Exits the process because the command is unknown, or invalid in the current state.
    pub(crate) fn exit_on_bad_command(&self) -> ! {
        exit_with_error(&format!("{} does not understand {:?}", self.reporter.0, self.command));
    }

    /// Parses an argument, or exits the process.
    pub(crate) fn parse<T: FromStr>(&self, word: &str) -> T {
        match word.parse() {
            Ok(parsed) => parsed,
            Err(_) => exit_with_error(&format!(
                "{} does not understand {:?}: {word:?} is not a {}",
                self.reporter.0,
                self.command,
                std::any::type_name::<T>()
            )),
        }
    }
}
