//! `leasehold why`.

use clap::Args;
use leasehold::Coordinator;
use leasehold::admin::{ContenderInfo, WaitChain, WaitLink};
use leasehold::backend::Mode;
use leasehold_core::backend::{join_names, quoted};
use serde_json::{Value, json};

use crate::claimant::{Claimant, with_claimant};
use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{RecipeArg, contender_json, describe};
use crate::exit::{CliError, CliResult, Exit, NO_HOLDER};
use crate::output::{self, Format, shell_word};

/// Explain what is blocking a lock, and look for deadlocks
///
/// Finds the holder of NAME, then the locks that the holder's process is waiting for, then their
/// holders, and so on. Commands under the same leasehold run are treated as one job. A cycle that
/// is unchanged after two seconds is reported as a possible deadlock, along with the command that
/// would break it.
///
/// This does not modify anything, but it reads every lock in the URL's namespace if NAME is held.
/// Campaigning in an election does not count as waiting. A leasehold run that waits for another
/// kind of lock with the same name isn't seen either, because it has no queue entry. The exit
/// status is 1 if there is no holder.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the lock. For a leasehold once job, you can also use NAME/OCCURRENCE
    name: String,
    /// Start only from this recipe's queue
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let coordinator = connection.read_only()?.connect().await?;
    let outcome = explain(&coordinator, arguments).await;
    close_session(&coordinator).await;
    outcome
}

async fn explain(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = coordinator.admin();
    let claimant = Claimant::find(coordinator, &arguments.name, arguments.recipe).await;
    let claimant = claimant.filter(|claimant| !claimant.is_holder);

    let mut is_held = false;
    for kind in RecipeArg::or_all(arguments.recipe) {
        let chain = admin.why(kind.recipe(), &arguments.name).await?;
        let claimant = claimant.as_ref().filter(|_| kind == RecipeArg::Partition);

        let mut chains = vec![(arguments.name.clone(), chain)];
        if kind == RecipeArg::Once {
            let running = admin.why_each(kind.recipe(), &join_names(&arguments.name, "")).await?;
            chains.extend(running);
        }

        for (name, chain) in chains {
            let has_holder = !chain.links.is_empty();
            is_held |= has_holder;

            if arguments.format.json && (has_holder || claimant.is_some()) {
                output::json(&with_claimant(chain_json(kind, &name, &chain), claimant))?;
            } else if has_holder {
                print(&chain)?;
            }
        }
    }

    if !is_held && !arguments.format.json {
        output::line(&format!("{} has no holder", quoted(&arguments.name)))?;
    }
    if let Some(claimant) = claimant
        && !arguments.format.json
    {
        output::line(&claimant.text())?;
    }

    if is_held { Ok(Exit::SUCCESS) } else { Ok(Exit::Status(NO_HOLDER)) }
}

fn print(chain: &WaitChain) -> Result<(), CliError> {
    for link in &chain.links {
        output::line(&draw_link(link))?;
    }
    output::write(&verdict(chain))
}

fn chain_json(kind: RecipeArg, name: &str, chain: &WaitChain) -> Value {
    let links: Value = chain.links.iter().map(link_json).collect();
    let deadlock: Value = chain.deadlock.iter().map(link_json).collect();
    json!({
        "recipe": kind.cli_name(), "name": name, "chain": links, "deadlock": deadlock, "remedy": remedy(chain),
    })
}

/// Returns the command that breaks the chain's deadlock, if it has one.
fn remedy(chain: &WaitChain) -> Option<String> {
    // A forced release takes a shared lock from uninvolved holders too.
    let victim = chain.deadlock.iter().min_by_key(|link| link.holder.mode != Mode::Exclusive);
    victim.map(release_command)
}

fn draw_link(link: &WaitLink) -> String {
    let lock = lock_name(link);
    let holder = describe(&link.holder);

    if link.depth > 0
        && let Some(waiter) = &link.waiter
    {
        let indent = "   ".repeat(link.depth - 1);
        let remark = if link.is_repeated { ", as above" } else { "" };
        format!("{indent}└─ {} waits for {lock}, held by {holder}{remark}", describe(waiter))
    } else {
        format!("{lock} is held by {holder}; waiters: {}", link.waiters)
    }
}

fn verdict(chain: &WaitChain) -> String {
    let (Some(first), Some(remedy)) = (chain.deadlock.first(), remedy(chain)) else {
        let hint = if chain.links.iter().any(is_own_wait) {
            "a process is waiting for its own lock: either its tasks are taking turns, or one task \
             has locked twice"
        } else {
            "the last holder in each chain is still working, is hanging, or died recently; an entry \
             copied from another etcd or ZooKeeper cluster never expires and needs force-release"
        };
        return format!("no deadlock found; {hint}\n");
    };

    let cycle: Vec<_> = chain.deadlock.iter().chain([first]).map(lock_name).collect();
    format!(
        "possible deadlock, unchanged for 2s: {}\n\
         unless the holders and waiters are independent tasks, break it by evicting every holder of \
         this lock (using the same URL):\n  {remedy}\n",
        cycle.join(" → ")
    )
}

/// Returns `true` if a process waits for a lock that it holds itself.
fn is_own_wait(link: &WaitLink) -> bool {
    let Some(waiter) = &link.waiter else { return false };
    link.is_repeated && describe(waiter) == describe(&link.holder)
}

fn lock_name(link: &WaitLink) -> String {
    format!("{} {}", RecipeArg::name_of(link.recipe), quoted(&link.name))
}

/// Returns the command that takes the link's lock from its holders, quoted for a shell.
fn release_command(link: &WaitLink) -> String {
    let name = shell_word(&link.name);
    let separator = if link.name.starts_with('-') { "-- " } else { "" };
    format!("leasehold force-release --recipe {} {separator}{name}", RecipeArg::name_of(link.recipe))
}

fn link_json(link: &WaitLink) -> Value {
    let json = |contender: &ContenderInfo| contender_json(None, contender);
    json!({
        "depth": link.depth,
        "recipe": RecipeArg::name_of(link.recipe),
        "name": link.name,
        "waiter": link.waiter.as_ref().map(json),
        "waiters": link.waiters,
        "holder": json(&link.holder),
        "repeated": link.is_repeated,
    })
}
