//! `leasehold who`.

use std::collections::HashMap;

use clap::Args;
use leasehold::admin::ContenderInfo;
use leasehold::once::{Occurrence, OccurrenceState};
use leasehold::{Coordinator, Error, ErrorKind};
use leasehold_core::backend::{join_names, quoted, split_names};

use crate::claimant::{Claimant, with_claimant};
use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{self, RecipeArg};
use crate::exit::{CliError, CliResult, Exit, NO_HOLDER};
use crate::lock::target::LockTarget;
use crate::occurrence::{self, MAX_SHOWN_RECORDS};
use crate::output::{self, Format};

/// Show who holds a lock and who is waiting for it
///
/// Prints the queue, with the host, process id, mode, token, entry id, value and purpose of
/// each contender. WAIT+HOLD is the time since the contender joined the queue, so a holder may have
/// spent most of it waiting. The exit status is 1 if there is no holder.
///
/// A name has a separate queue for each recipe (lock, read/write lock, semaphore and so on), and
/// empty queues are omitted. For a redis-py key, only the holder's token and the expiry are
/// available.
///
/// For a partition's group, the output also includes each member's state and how many items it has
/// claimed. For an item, GROUP/ITEM, it names a member that claims the item but isn't in its queue.
///
/// For a leasehold once job, the output includes the queue of each running occurrence and the last
/// 5 records. Use NAME/OCCURRENCE to select a single occurrence.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Show only this recipe's queue
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    arguments.lock_target.check_recipe(arguments.recipe)?;
    let connection = &connection.read_only()?;

    #[cfg(feature = "redis")]
    if arguments.lock_target.is_single_key() {
        return show_single_key(connection, arguments).await;
    }

    let coordinator = connection.connect().await?;
    let outcome = show(&coordinator, arguments).await;
    close_session(&coordinator).await;
    outcome
}

async fn show(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = arguments.lock_target.admin(coordinator);
    let name = arguments.lock_target.name_or_path();
    let recipes = arguments.lock_target.recipes(arguments.recipe);
    let mut queues: Vec<_> = recipes.iter().map(|kind| (*kind, name.to_owned())).collect();

    let mut jobs =
        if recipes.contains(&RecipeArg::Once) { read_jobs(coordinator, name).await? } else { Vec::new() };
    for (job, history) in &mut jobs {
        let running = history.extract_if(.., |found| matches!(found.state, OccurrenceState::Running(_)));
        let locks = running.map(|found| join_names(job, &found.name.unwrap_or_default()));
        queues.extend(locks.filter(|lock| lock != name).map(|lock| (RecipeArg::Once, lock)));
    }

    // A job can have any number of running occurrences, so read those in batches.
    let mut runs = HashMap::new();
    if queues.len() > recipes.len() {
        let listed = arguments.lock_target.runs(&admin, arguments.recipe).await?;
        runs.extend(listed.into_iter().map(|run| (run.name, run.contenders)));
    }

    let claimant = match arguments.lock_target.name() {
        Some(name) => Claimant::find(coordinator, name, arguments.recipe).await,
        None => None,
    };
    let claimant = claimant.filter(|claimant| !claimant.is_holder);

    let mut is_empty = true;
    let mut is_held = false;
    for (kind, name) in &queues {
        let contenders = match runs.remove(name) {
            Some(contenders) => contenders?,
            None => admin.contenders(kind.recipe(), name).await?,
        };
        is_empty &= contenders.is_empty();
        is_held |= contenders.iter().any(ContenderInfo::holds);
        let claimant = claimant.as_ref().filter(|_| *kind == RecipeArg::Partition);

        if arguments.format.json && (!contenders.is_empty() || claimant.is_some()) {
            let document = contender::queue_json(*kind, name, &contenders);
            output::json(&with_claimant(document, claimant))?;
        } else if !contenders.is_empty() {
            output::line(&format!("{} {}", kind.cli_name(), quoted(name)))?;
            output::write(&contender::table(&contenders))?;
        }
    }

    if is_empty && !arguments.format.json {
        output::line(&format!("{} has no holder or waiter", quoted(name)))?;
    }

    if let Some(claimant) = claimant
        && !arguments.format.json
    {
        output::line(&claimant.text())?;
    }

    for (job, records) in jobs.into_iter().filter(|(_, records)| !records.is_empty()) {
        show_records(&job, records, arguments.format)?;
    }
    Ok(exit_for(is_held))
}

/// Reads the history for `name`, treating it both as a job name and as an occurrence's lock name.
async fn read_jobs(coordinator: &Coordinator, name: &str) -> Result<Vec<(String, Vec<Occurrence>)>, Error> {
    let history = read_history(coordinator, name, None).await?;
    let mut jobs = vec![(name.to_owned(), history)];

    if let Some((job, occurrence)) = split_names(name) {
        let occurrence = if occurrence.is_empty() { None } else { Some(occurrence) };
        let mut history = read_history(coordinator, &job, occurrence).await?;
        history.retain(|found| found.name.as_deref() == occurrence);
        jobs.push((job, history));
    }
    Ok(jobs)
}

async fn read_history(
    coordinator: &Coordinator,
    job: &str,
    occurrence: Option<&str>,
) -> Result<Vec<Occurrence>, Error> {
    match occurrence::select(coordinator, job, occurrence).history().await {
        // A valid lock name is not necessarily a valid job name.
        Err(error) if error.kind() == ErrorKind::InvalidName => Ok(Vec::new()),
        history => history,
    }
}

fn show_records(job: &str, mut records: Vec<Occurrence>, format: Format) -> Result<(), CliError> {
    let omitted = occurrence::keep_latest(&mut records, MAX_SHOWN_RECORDS);
    if format.json {
        return output::write(&occurrence::json_lines(job, &records));
    }

    let heading = match omitted {
        0 => format!("records of {}", quoted(job)),
        _ => format!("latest records of {}; leasehold history lists {omitted} more", quoted(job)),
    };
    output::line(&heading)?;
    output::write(&occurrence::table(&records))
}

fn exit_for(is_held: bool) -> Exit {
    if is_held { Exit::SUCCESS } else { Exit::Status(NO_HOLDER) }
}

#[cfg(feature = "redis")]
async fn show_single_key(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    use crate::lock::acquire_timeout::AcquireTimeout;
    use crate::lock::single_key::{connect, holder_json, summary};

    let lock = connect(connection, &arguments.lock_target, None, AcquireTimeout::Never).await?;
    let holder = lock.holder().await?;

    if arguments.format.json {
        output::json(&holder_json(&lock, holder.as_ref()))?;
        return Ok(exit_for(holder.is_some()));
    }

    let key = lock.key();
    match &holder {
        Some(holder) => {
            output::line(&format!("mutex {}, shared with redis-py", quoted(key)))?;
            output::line(&format!("held by {}", summary(holder)))?;
        }
        None => output::line(&format!("{} has no holder", quoted(key)))?,
    }

    output::line(
        "a redis-py key does not record the holder's identity, the acquisition time or the waiters",
    )?;
    Ok(exit_for(holder.is_some()))
}
