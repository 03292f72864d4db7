//! `leasehold import`.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use leasehold::ErrorKind;
use leasehold::admin::Admin;
use leasehold_core::backend::quoted;
use leasehold_core::transfer::{ImportPlan, ImportStep, Item};

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CONFLICT, CliError, CliResult, Exit};
use crate::export_file;
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::output;
use crate::status_line::StatusLine;

/// How many writes pass between two updates of the progress line.
const PROGRESS_STEP: usize = 100;

/// Store the output of leasehold export
///
/// Copies the items into the URL's namespace, which can be on any service. Completed jobs don't run
/// again, and schedules keep their state. Registers get new versions, and the new service issues
/// its own fencing tokens, so raise the epoch in every URL.
///
/// Everything is checked first. Nothing is written if the file is damaged, truncated or larger than
/// 1 GiB, if a value is too large for the service, if a name has different data, or if a job,
/// schedule or double barrier that would change is in use. However, a server that is configured
/// with a lower size limit only rejects a value when it is written. To complete an interrupted
/// import, repeat it.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The file to import. Defaults to standard input
    file: Option<PathBuf>,
    /// Replace different data instead of exiting with 73
    #[arg(long)]
    overwrite: bool,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let connection = connection.without_recovery()?;
    let path = arguments.file.as_deref().filter(|path| *path != "-");
    let items = export_file::parse(&read(path)?)?;

    let coordinator = AcquireTimeout::Never.open_session(&connection, None, "leasehold import").await?;
    let outcome = import(&coordinator.admin(), &items, arguments.overwrite).await;
    close_session(&coordinator).await;
    let written = outcome?;

    let namespace = quoted(coordinator.namespace().as_str());
    let kept = items.len() - written;
    output::line(&format!("imported into {namespace}: {written} written, {kept} already there"))?;
    output::note(
        "register versions and fencing tokens aren't copied; if your resources check tokens, raise the \
         epoch in every URL, as in ?epoch=1",
    );
    Ok(Exit::SUCCESS)
}

/// Reads the file at `path`, or standard input.
fn read(path: Option<&Path>) -> Result<Vec<u8>, CliError> {
    let cannot_read = |error| CliError::os("cannot read the file", error);
    let input: Box<dyn Read> = match path {
        Some(path) => {
            let file = File::open(path).map_err(cannot_read)?;
            if file.metadata().map_err(cannot_read)?.len() > export_file::MAX_BYTES {
                return Err(export_file::too_large_error());
            }
            Box::new(file)
        }
        None => Box::new(io::stdin()),
    };

    let mut content = Vec::new();
    input.take(export_file::MAX_BYTES + 1).read_to_end(&mut content).map_err(cannot_read)?;
    if content.len() as u64 > export_file::MAX_BYTES {
        return Err(export_file::too_large_error());
    }
    Ok(content)
}

/// Returns the number of items that had to be written.
async fn import(admin: &Admin, items: &[Item], overwrite: bool) -> Result<usize, CliError> {
    let line = StatusLine::new();
    let on_checked = |count| line.show(&format!("checked {count} of {} items", items.len()));
    let plans = admin.plan_import(items, on_checked).await?;
    let steps = accept(items, plans, overwrite)?;

    let written = Cell::new(0_usize);
    let on_written = || {
        written.update(|count| count + 1);
        if written.get().is_multiple_of(PROGRESS_STEP) {
            line.show(&format!("imported {} of {} items", written.get(), steps.len()));
        }
    };

    if let Err(error) = admin.import(&steps, on_written).await {
        let advice = if error.kind() == ErrorKind::TooLarge { "" } else { ", so repeat it" };
        let CliError { status, message } = CliError::from_write(error);
        return Err(CliError::new(status, format!("{message}; the import is incomplete{advice}")));
    }
    Ok(steps.len())
}

/// Returns the steps of all plans, or names every item that stands in the way.
fn accept(items: &[Item], plans: Vec<ImportPlan>, overwrite: bool) -> Result<Vec<ImportStep>, CliError> {
    let mut steps = Vec::new();
    let mut refusal = None;
    let mut conflicts = 0;

    for (item, plan) in items.iter().zip(plans) {
        match plan {
            ImportPlan::Keep => {}
            ImportPlan::Replace(_) if !overwrite => {
                output::note(&format!("the {} {} has different data", item.kind(), quoted(item.name())));
                conflicts += 1;
            }
            ImportPlan::Create(step) | ImportPlan::Replace(step) => steps.push(step),
            ImportPlan::Refuse(error) => {
                let CliError { status, message } = CliError::from_write(error);
                output::note(&message);
                refusal.get_or_insert(status);
            }
        }
    }

    match refusal {
        Some(status) => Err(CliError::new(status, "nothing was imported")),
        None if conflicts > 0 => {
            Err(CliError::new(CONFLICT, "nothing was imported; to replace different data, pass --overwrite"))
        }
        None => Ok(steps),
    }
}
