//! `leasehold ask`.

use clap::Args;
use leasehold::admin::{Admin, EntryId};
use leasehold_core::backend::quoted;
use serde_json::json;

use crate::commands::force_release::requester_name;
use crate::connection::{ConnectionArgs, close_session};
use crate::contender::RecipeArg;
use crate::exit::{CliError, CliResult, Exit, NO_HOLDER};
use crate::lock::target::LockTarget;
use crate::output::{self, Format};

/// Ask the holder of a lock to release it
///
/// Sends a single request and exits without waiting for the release. The exit status is 1 if the
/// lock has no holder.
///
/// A command running under leasehold run receives SIGTERM, unless it was started with --on-asked
/// ignore, and leasehold elect without a command steps down. In an application, leader loops and
/// partition items stop their work and restart it, while any other holder decides for itself what
/// to do. If the holder does not release the lock, you can take it away with leasehold
/// force-release.
///
/// For a leasehold once job, NAME selects the running occurrence. If several are running, specify
/// NAME/OCCURRENCE.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// The recipe to act on, if several recipes with this name have a holder
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    /// Ask only the holder or waiter with this entry, as shown by leasehold who
    #[arg(long, value_name = "ID")]
    entry: Option<EntryId>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let lock_target = &arguments.lock_target;
    lock_target.check_recipe(arguments.recipe)?;
    if lock_target.is_single_key() {
        let message =
            "the holder of a redis-py key cannot be asked to release it; use leasehold force-release";
        return Err(CliError::usage(message));
    }

    let coordinator = connection.connect().await?;
    let outcome = ask(&lock_target.admin(&coordinator), arguments).await;
    close_session(&coordinator).await;
    let asked = outcome?;

    let name = lock_target.name_or_path();
    if arguments.format.json {
        output::json(&json!({ "name": name, "asked": asked }))?;
    } else {
        let text = match asked {
            0 => format!("{} has no holder", quoted(name)),
            _ if let Some(entry) = arguments.entry => {
                format!("{}: {entry} was asked to release it", quoted(name))
            }
            1 => format!("{}: its holder was asked to release it", quoted(name)),
            _ => format!("{}: its {asked} holders were asked to release it", quoted(name)),
        };
        output::line(&text)?;
    }

    if asked > 0 { Ok(Exit::SUCCESS) } else { Ok(Exit::Status(NO_HOLDER)) }
}

/// Returns the number of contenders that were asked.
async fn ask(admin: &Admin, arguments: &Arguments) -> Result<usize, CliError> {
    let Arguments { lock_target, recipe, entry, .. } = arguments;
    let lock = match *entry {
        Some(entry) => {
            let lock = lock_target.lock_with_entry(admin, *recipe, entry).await?;
            lock.ok_or_else(|| lock_target.no_entry_error(entry))?
        }
        None => match lock_target.held_lock(admin, *recipe).await? {
            Some(lock) => lock,
            None => return Ok(0),
        },
    };

    if lock.has_partition_member() {
        return Err(CliError::usage(format!(
            "asking the members of the partition {} would move no items; stop a member's process to drain \
             it, or evict a stuck one with leasehold force-release --entry",
            quoted(&lock.name)
        )));
    }

    let recipe = lock.kind.recipe();
    let requester = requester_name("ask");
    match *entry {
        Some(entry) => Ok(admin.ask_entry_to_release(recipe, lock.name, entry, requester).await?.into()),
        None => Ok(admin.ask_to_release(recipe, lock.name, requester).await?),
    }
}
