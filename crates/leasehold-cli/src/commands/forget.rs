//! `leasehold forget`.

use clap::Args;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, NO_RECORD};
use crate::occurrence::{self, subject};
use crate::output;

/// Delete a job's completion record so that it can run again
///
/// Deletes a single record written by leasehold once, even if it is damaged, so that the next
/// caller runs the job. The exit status is 1 if there is no record, and 75 if the occurrence is
/// running.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the job
    name: String,
    /// The occurrence, as shown by leasehold history. Omit this for a job without occurrences
    #[arg(long, value_name = "TEXT")]
    occurrence: Option<String>,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let name = &arguments.name;
    let occurrence = arguments.occurrence.as_deref();

    let coordinator = connection.connect().await?;
    let deleted = occurrence::select(&coordinator, name, occurrence).delete().await;
    close_session(&coordinator).await;

    let subject = subject(name, occurrence);
    if !deleted? {
        let remedy = match occurrence {
            Some(_) => "leasehold history lists the records",
            None => "to delete an occurrence's record, pass --occurrence",
        };
        return Err(CliError::new(NO_RECORD, format!("{subject} has no record; {remedy}")));
    }

    output::line(&format!("deleted the record of {subject}"))?;
    Ok(Exit::SUCCESS)
}
