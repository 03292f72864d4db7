//! `leasehold force-release`.

use std::io::{self, BufRead, IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use leasehold::Coordinator;
use leasehold::admin::{Admin, ContenderInfo, EntryId, Released};
use leasehold::config::{HolderInfo, parse_duration};
use leasehold_core::backend::quoted;
use serde_json::json;

use crate::claimant::{Claimant, with_claimant};
use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{self, RecipeArg};
use crate::exit::{CliError, CliResult, Exit};
use crate::lock::target::{HeldLock, LockTarget};
use crate::member_eviction;
use crate::output::{self, Format};

const COMMAND: &str = "force-release";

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
///
/// To evict one member of a partition, give the group's name and the member's --entry. Without
/// --entry, every member is evicted. Both skip the grace period and also free the items, so that
/// healthy members take them. A blocked task may still be working on such an item, and a healthy
/// member rejoins at once.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// The recipe to act on, if several recipes with this name have a holder
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    /// Evict only the holder or waiter with this entry, as shown by leasehold who
    #[arg(long, value_name = "ID")]
    entry: Option<EntryId>,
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
    let outcome = match arguments.entry {
        Some(entry) => release_entry(&coordinator, arguments, entry).await,
        None => release(&coordinator, arguments).await,
    };
    close_session(&coordinator).await;
    outcome
}

async fn release(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = arguments.lock_target.admin(coordinator).grace(arguments.grace);
    let name = arguments.lock_target.name_or_path();
    let Some(lock) = arguments.lock_target.held_lock(&admin, arguments.recipe).await? else {
        let claimant = find_claimant(coordinator, arguments).await;
        return print_outcome(name, Released::WasFree, claimant, arguments.format);
    };

    match lock.holders.len() {
        1 => output::note("1 holder will be evicted"),
        count => output::note(&format!("{count} holders will be evicted; to choose one, pass --entry")),
    }
    evict(coordinator, &admin, &lock, arguments).await
}

async fn release_entry(coordinator: &Coordinator, arguments: &Arguments, entry: EntryId) -> CliResult {
    let admin = arguments.lock_target.admin(coordinator).grace(arguments.grace);
    match arguments.lock_target.lock_with_entry(&admin, arguments.recipe, entry).await? {
        Some(lock) => evict(coordinator, &admin, &lock, arguments).await,
        None => resume_eviction(&admin, arguments, entry).await,
    }
}

/// Evicts the lock's holders, or only the chosen entry, once the user has confirmed.
async fn evict(
    coordinator: &Coordinator,
    admin: &Admin,
    lock: &HeldLock,
    arguments: &Arguments,
) -> CliResult {
    let is_confirmed = confirm(&lock.holders, arguments)?;
    if !is_confirmed {
        return Ok(Exit::SUCCESS);
    }
    if lock.has_partition_member() {
        return evict_members(admin, lock, arguments.format).await;
    }

    // A claimant that waits now will be the holder afterwards, through no fault of its own.
    let was_claimed =
        lock.kind == RecipeArg::Partition && find_claimant(coordinator, arguments).await.is_some();

    let requester = requester_name(COMMAND);
    let outcome = match arguments.entry {
        Some(entry) => admin.force_release_entry(lock.kind.recipe(), &lock.name, entry, requester).await?,
        None => admin.force_release(lock.kind.recipe(), &lock.name, requester).await?,
    };

    let claimant = if was_claimed { find_claimant(coordinator, arguments).await } else { None };
    print_outcome(arguments.lock_target.name_or_path(), outcome, claimant, arguments.format)
}

async fn find_claimant(coordinator: &Coordinator, arguments: &Arguments) -> Option<Claimant> {
    Claimant::find(coordinator, arguments.lock_target.name()?, arguments.recipe).await
}

/// Removes the members from a partition's group, and then frees their items.
async fn evict_members(admin: &Admin, group: &HeldLock, format: Format) -> CliResult {
    let requester = &requester_name(COMMAND);
    let without_grace = &admin.clone().grace(Duration::ZERO);

    let removals = group.holders.iter().map(|member| {
        // A partition's member ignores requests, but its group can also have ordinary members.
        let admin = if contender::claims(member).is_some() { without_grace } else { admin };
        admin.force_release_entry(group.kind.recipe(), &group.name, member.entry, requester)
    });
    try_join_all(removals).await?;

    let members = group.holders.iter().map(|member| member.entry).collect();
    let freed = member_eviction::free_items(admin, &group.name, members, requester).await?;
    print_eviction(&group.name, group.holders.len(), freed, format)
}

/// Frees the items of a member that has already left its group. Fails if there is no such member.
async fn resume_eviction(admin: &Admin, arguments: &Arguments, entry: EntryId) -> CliResult {
    let Arguments { lock_target, recipe, format, .. } = arguments;
    let group = match lock_target.name() {
        Some(name) if matches!(recipe, None | Some(RecipeArg::Group)) => name,
        _ => return Err(lock_target.no_entry_error(entry)),
    };

    // The items of a member that has rejoined belong to its new entry.
    let absent = member_eviction::still_absent(admin, group, &[entry]).await?;
    if absent.is_empty() {
        return Err(lock_target.no_entry_error(entry));
    }

    let left = member_eviction::item_entries(admin, group, &absent).await?;
    let holders: Vec<_> = left.into_iter().map(|(_, contender)| contender).collect();
    if holders.is_empty() {
        return Err(lock_target.no_entry_error(entry));
    }

    let is_confirmed = confirm(&holders, arguments)?;
    if !is_confirmed {
        return Ok(Exit::SUCCESS);
    }

    let freed = member_eviction::free_items(admin, group, absent, &requester_name(COMMAND)).await?;
    print_eviction(group, 1, freed, *format)
}

/// Asks the user, unless `--yes` was given.
fn confirm(holders: &[ContenderInfo], arguments: &Arguments) -> Result<bool, CliError> {
    if arguments.yes {
        return Ok(true);
    }

    let is_confirmed = prompt_for_confirmation(&contender::table(holders))?;
    if !is_confirmed {
        output::note("nothing was released");
    }
    Ok(is_confirmed)
}

fn print_eviction(group: &str, members: usize, freed: usize, format: Format) -> CliResult {
    if format.json {
        output::json(&json!({ "name": group, "released": "by-force", "items": freed }))?;
    } else {
        let evicted = match members {
            1 => "the member was evicted, and its",
            _ => "the members were evicted, and their",
        };
        output::line(&format!(
            "{}: {evicted} items were freed ({freed}); a blocked task may still be working, and a healthy \
             member rejoins at once",
            quoted(group)
        ))?;
    }
    Ok(Exit::SUCCESS)
}

#[cfg(feature = "redis")]
async fn release_single_key(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    use crate::lock::acquire_timeout::AcquireTimeout;
    use crate::lock::single_key::{connect, summary};

    if arguments.entry.is_some() {
        return Err(arguments.lock_target.unsupported("entries", "omit --entry"));
    }

    let lock = connect(connection, &arguments.lock_target, None, AcquireTimeout::Never).await?;
    let Some(holder) = lock.holder().await? else {
        return print_outcome(lock.key(), Released::WasFree, None, arguments.format);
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
    print_outcome(lock.key(), outcome, None, arguments.format)
}

/// Returns the name of this process for a release request.
pub(crate) fn requester_name(command: &str) -> String {
    let us = HolderInfo::this_process();
    format!("leasehold {command} on {} pid {}", us.host, us.pid)
}

/// Prints the outcome, along with the member that still claims the lock.
fn print_outcome(name: &str, outcome: Released, claimant: Option<Claimant>, format: Format) -> CliResult {
    let (word, text) = match outcome {
        Released::WasFree => ("was-free", "the lock had no holder"),
        Released::ByHolder => ("by-holder", "the lock was released within the grace period"),
        Released::ByForce => ("by-force", "the lock was taken from its holder, which may still be working"),
    };

    if format.json {
        output::json(&with_claimant(json!({ "name": name, "released": word }), claimant.as_ref()))?;
    } else {
        output::line(&format!("{}: {text}", quoted(name)))?;
        if let Some(claimant) = claimant {
            output::line(&claimant.text())?;
        }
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
