//! `leasehold delete`.

use clap::Args;
use leasehold_core::backend::quoted;

use super::get::no_register_error;
use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliResult, Exit};
use crate::output;

/// Delete a register or counter
///
/// Deletes the register even if its value is unreadable, except for a Redis key of the wrong type,
/// which you must delete with redis-cli. The exit status is 1 if there is no such register. To
/// delete a job's record or a schedule, use leasehold forget or leasehold schedule delete.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the register or counter
    name: String,
    /// Exit with 73 instead of deleting unless the register has this version, as shown by leasehold
    /// get --json
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let name = &arguments.name;
    let coordinator = connection.connect().await?;
    let register = coordinator.register(name);
    let deleted = match arguments.if_version {
        Some(version) => register.compare_and_delete(version).await.map(|()| true),
        None => register.delete().await,
    };
    close_session(&coordinator).await;

    if !deleted? {
        return Err(no_register_error(&coordinator, &quoted(name)));
    }

    output::line(&format!("deleted the register {}", quoted(name)))?;
    Ok(Exit::SUCCESS)
}
