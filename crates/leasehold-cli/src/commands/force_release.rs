//! `leasehold force-release`.

use std::io::{self, BufRead, IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use leasehold::Coordinator;
use leasehold::admin::Released;
use leasehold::config::{HolderInfo, parse_duration};
use leasehold_core::backend::quoted;
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{self, RecipeArg};
use crate::exit::{CliError, CliResult, Exit};
use crate::lock::target::LockTarget;
use crate::output::{self, Format};

/// Take a lock away from its holder
///
/// Asks the holder to release the lock, as leasehold ask does, takes the lock away if it is still
/// held after the grace period, and reports the result. Clients of other libraries cannot be asked,
/// so they lose the lock immediately. With --path, a key that none of the layout's clients would
/// write isn't deleted, since it may be your data. Check the path anyway, because a Redis value
/// such as an MD5 hash looks just like a lock's token.
///
/// A disconnected or paused holder only finds out later that it has lost the lock, which means that
/// the protected resource must reject its fencing token.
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
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// How long the holder has to stop after being asked. With 0s, the holder is not asked first
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    grace: Duration,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    arguments.lock_target.check_recipe(arguments.recipe)?;
    let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
    if !arguments.yes && !can_ask {
        return Err(CliError::usage(
            "cannot prompt without a terminal; pass --yes to release without confirmation",
        ));
    }

    #[cfg(feature = "redis")]
    if arguments.lock_target.is_single_key() {
        return release_single_key(connection, arguments).await;
    }

    let coordinator = connection.connect().await?;
    let outcome = release(&coordinator, arguments).await;
    close_session(&coordinator).await;
    outcome
}

async fn release(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = arguments.lock_target.admin(coordinator).grace(arguments.grace);
    let name = arguments.lock_target.name_or_path();
    let Some(lock) = arguments.lock_target.held_lock(&admin, arguments.recipe).await? else {
        return print_outcome(name, Released::WasFree, arguments.format);
    };

    if !arguments.yes {
        let is_confirmed = prompt_for_confirmation(&contender::table(&lock.holders))?;
        if !is_confirmed {
            output::note("nothing was released");
            return Ok(Exit::SUCCESS);
        }
    }

    let outcome = admin.force_release(lock.kind.recipe(), lock.name, requester_name("force-release")).await?;
    print_outcome(name, outcome, arguments.format)
}

#[cfg(feature = "redis")]
async fn release_single_key(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    use crate::lock::acquire_timeout::AcquireTimeout;
    use crate::lock::single_key::{connect, summary};

    let lock = connect(connection, &arguments.lock_target, None, AcquireTimeout::Never).await?;
    let Some(holder) = lock.holder().await? else {
        return print_outcome(lock.key(), Released::WasFree, arguments.format);
    };

    if !arguments.yes {
        let shown = format!("{} is held by {}\n", quoted(lock.key()), summary(&holder));
        let is_confirmed = prompt_for_confirmation(&shown)?;
        if !is_confirmed {
            output::note("nothing was released");
            return Ok(Exit::SUCCESS);
        }
    }

    // The holder of a single key cannot be asked, so there is no grace period.
    let is_removed = lock.force_release(&holder).await?;
    let outcome = if is_removed { Released::ByForce } else { Released::ByHolder };
    print_outcome(lock.key(), outcome, arguments.format)
}

/// Returns the name of this process for a release request.
pub(crate) fn requester_name(command: &str) -> String {
    let us = HolderInfo::this_process();
    format!("leasehold {command} on {} pid {}", us.host, us.pid)
}

fn print_outcome(name: &str, outcome: Released, format: Format) -> CliResult {
    let (word, text) = match outcome {
        Released::WasFree => ("was-free", "the lock had no holder"),
        Released::ByHolder => ("by-holder", "the lock was released within the grace period"),
        Released::ByForce => ("by-force", "the lock was taken from its holder, which may still be working"),
    };

    if format.json {
        output::json(&json!({ "name": name, "released": word }))?;
    } else {
        output::line(&format!("{}: {text}", quoted(name)))?;
    }
    Ok(Exit::SUCCESS)
}

fn prompt_for_confirmation(holders: &str) -> Result<bool, CliError> {
    let refused = |error| CliError::os("cannot prompt for confirmation", error);
    let mut terminal = io::stderr().lock();
    write!(terminal, "{}Release it? [y/N] ", output::escape_lines(holders)).map_err(refused)?;
    terminal.flush().map_err(refused)?;

    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(refused)?;
    let answer = answer.trim().to_lowercase();
    Ok(answer == "y" || answer == "yes")
}
