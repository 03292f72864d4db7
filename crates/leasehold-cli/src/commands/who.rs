//! `leasehold who`.

use clap::Args;
use leasehold::ContenderInfo;

use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{self, RecipeArg};
use crate::exit::{CliResult, Exit, NO_HOLDER};
use crate::lock_target::LockTarget;
use crate::output::{self, Format};

/// Show the holders and waiters of a name
///
/// Prints the queue: each contender's host, process id, age, mode, token and purpose, as stated by
/// the contender. Each recipe (lock, read/write lock, semaphore and so on) has its own queue for a
/// name. Empty queues are omitted. A redis-py key shows only the holder's token and the expiry. The
/// exit status is 1 if there is no holder.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Only the queue of this recipe
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    arguments.lock_target.check_recipe(arguments.recipe)?;
    #[cfg(feature = "redis")]
    if arguments.lock_target.is_single_key() {
        return show_single_key(connection, arguments).await;
    }
    let coordinator = connection.connect().await?;
    let (admin, name) = (arguments.lock_target.admin(&coordinator), arguments.lock_target.name_or_path());
    let (mut is_empty, mut is_held) = (true, false);
    for kind in arguments.lock_target.recipes(arguments.recipe) {
        let contenders = admin.contenders(kind.recipe(), name).await?;
        if contenders.is_empty() {
            continue;
        }
        is_empty = false;
        is_held |= contenders.iter().any(ContenderInfo::holds);
        if arguments.format.json {
            output::json(&contender::queue_json(kind, name, &contenders))?;
        } else {
            output::line(&format!("{} {name:?}", kind.cli_name()))?;
            output::write(&contender::table(&contenders))?;
        }
    }
    if is_empty && !arguments.format.json {
        output::line(&format!("{name:?} has no holder or waiter"))?;
    }
    close_session(&coordinator).await;
    Ok(exit_for(is_held))
}

fn exit_for(is_held: bool) -> Exit {
    if is_held { Exit::SUCCESS } else { Exit::Status(NO_HOLDER) }
}

#[cfg(feature = "redis")]
async fn show_single_key(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    use crate::acquire_timeout::AcquireTimeout;
    use crate::single_key::{connect, holder_json, summary};

    let lock = connect(connection, &arguments.lock_target, None, AcquireTimeout::Never).await?;
    let holder = lock.holder().await?;
    if arguments.format.json {
        output::json(&holder_json(&lock, holder.as_ref()))?;
        return Ok(exit_for(holder.is_some()));
    }
    match &holder {
        Some(holder) => {
            output::line(&format!(
                "mutex {:?}, shared with redis-py\nheld by {}",
                lock.key(),
                summary(holder)
            ))?;
        }
        None => output::line(&format!("{:?} has no holder", lock.key()))?,
    }
    output::line(
        "a redis-py key does not record the holder's identity, the acquisition time or the waiters",
    )?;
    Ok(exit_for(holder.is_some()))
}
