//! `leasehold export`.

use clap::Args;
use leasehold::admin::{Admin, Recipe, Stored};
use leasehold::{Error, ErrorKind};
use leasehold_core::backend::{join_names, quoted, split_names};

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit};
use crate::export_file;
use crate::output;
use crate::status_line::StatusLine;

/// How many values to keep in memory at a time. Each can be a megabyte or more.
const NAMES_PER_READ: usize = 128;

/// Print a namespace's stored data, for leasehold import
///
/// Writes the registers, counters, barriers, latches, double barriers, schedules and records of
/// completed jobs to standard output, as JSON Lines. Locks and sessions aren't included. The file
/// contains every value unencrypted, and is limited to 1 GiB.
///
/// An export is not a snapshot, so stop your jobs and writers first. If any item is unreadable, it
/// is named, the command fails, and the output lacks the end marker that leasehold import requires.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Export only names that start with this prefix. A job's records are selected by the job's
    /// name
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let coordinator = connection.read_only()?.connect().await?;
    if matches!(connection.parsed_url()?.take_flag("accept_eviction"), Ok(Some(true))) {
        output::note("warning: if Redis has evicted its index of registers, the export omits existing data");
    }

    let outcome = export(&coordinator.admin(), &arguments.prefix).await;
    close_session(&coordinator).await;

    if outcome? == 0 {
        let namespace = quoted(coordinator.namespace().as_str());
        output::note(&format!("warning: found nothing to export in the namespace {namespace}"));
    }
    Ok(Exit::SUCCESS)
}

/// The output so far.
#[derive(Default)]
struct Export {
    items: usize,
    bytes: u64,
    unreadable: usize,
    /// The exit status for the first unreadable item.
    failure: Option<u8>,
}

/// Returns the number of items.
async fn export(admin: &Admin, prefix: &str) -> Result<usize, CliError> {
    // The names of a job's records and locks start with its escaped name.
    let escaped = join_names(prefix, "");
    let job_prefix = escaped.trim_suffix('/');
    let jobs = running_jobs(admin, job_prefix).await;
    warn_if_running("jobs", jobs, "they may run again")?;
    let schedules = running_schedules(admin, prefix).await;
    warn_if_running("schedules", schedules, "these runs will count as failed")?;

    let line = StatusLine::new();
    let mut export = Export::default();
    export.write(&export_file::header_line())?;

    for &kind in Stored::ALL {
        let prefix = if kind == Stored::Record { job_prefix } else { prefix };
        let names = match admin.stored(kind, prefix).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                export.report(&format!("list the {kind} names"), error);
                continue;
            }
            names => names?,
        };

        for names in names.chunks(NAMES_PER_READ) {
            let items = admin.export(kind, names).await?;

            let mut text = String::new();
            for item in items {
                match item {
                    Ok(item) => {
                        text += &export_file::item_line(&item);
                        export.items += 1;
                    }
                    Err(error) => export.report(&format!("read a {kind}"), error),
                }
            }

            // Standard output may be the same terminal.
            line.clear();
            export.write(&text)?;
            line.show(&format!("exported {} items", export.items));
        }
    }

    line.clear();
    export.finish()
}

impl Export {
    fn write(&mut self, text: &str) -> Result<(), CliError> {
        self.bytes += text.len() as u64;
        if self.bytes > export_file::MAX_BYTES {
            return Err(export_file::too_large_error());
        }
        output::write_bytes(text.as_bytes())
    }

    fn report(&mut self, action: &str, error: Error) {
        let CliError { status, message } = error.into();
        output::note(&format!("cannot {action}: {message}"));
        self.unreadable += 1;
        self.failure.get_or_insert(status);
    }

    /// Writes the end marker, unless something is missing.
    fn finish(mut self) -> Result<usize, CliError> {
        if let Some(status) = self.failure {
            let message = format!(
                "the export is incomplete and can't be imported; repair or remove what is unreadable ({}), \
                 which for a barrier, latch or double barrier requires the service's own tools",
                self.unreadable
            );
            return Err(CliError::new(status, message));
        }

        self.write(&export_file::end_line(self.items))?;
        Ok(self.items)
    }
}

async fn running_jobs(admin: &Admin, job_prefix: &str) -> Result<Vec<String>, Error> {
    let locks = admin.names(Recipe::Once, job_prefix).await?;
    let mut jobs: Vec<_> = locks.iter().filter_map(|lock| split_names(lock)).map(|(job, _)| job).collect();
    jobs.dedup();
    Ok(jobs)
}

async fn running_schedules(admin: &Admin, prefix: &str) -> Result<Vec<String>, Error> {
    let schedules = admin.schedules(prefix).await?;
    let running = schedules.into_iter().filter(|schedule| schedule.running.is_some());
    Ok(running.map(|schedule| schedule.name).collect())
}

/// Warns about runs whose outcome may be missing from the export.
fn warn_if_running(what: &str, names: Result<Vec<String>, Error>, effect: &str) -> Result<(), Error> {
    let names = match names {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Corrupt) => {
            output::note(&format!("warning: cannot check for running {what}: {}", error.detail()));
            return Ok(());
        }
        names => names?,
    };

    if let Some(first) = names.first() {
        let others = if names.len() > 1 { format!(" and {} more", names.len() - 1) } else { String::new() };
        output::note(&format!(
            "warning: {what} are running ({}{others}), so {effect} after an import; stop them first",
            quoted(first)
        ));
    }
    Ok(())
}
