//! `leasehold leader`.

use clap::Args;
use leasehold::election::Candidate;
use serde_json::{Value, json};

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit};
use crate::lock::target::LockTarget;
use crate::output::{self, Format, format_timestamp};

/// Show the leader of an election
///
/// Prints the leader's value, or a dash if there is no leader.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Keep printing whenever the leader or its value changes, until interrupted
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    if arguments.lock_target.is_single_key() {
        return Err(arguments.lock_target.unsupported("leader election", "select an election by its name"));
    }

    let coordinator = connection.read_only()?.connect().await?;
    let election = arguments.lock_target.election(&coordinator)?;
    let name = arguments.lock_target.name_or_path();

    if !arguments.watch {
        let leader = election.leader().await?;
        print(name, leader.as_ref(), arguments.format)?;
        close_session(&coordinator).await;
        return Ok(Exit::SUCCESS);
    }

    let mut leaders = election.watch()?;
    while let Some(leader) = leaders.next().await {
        print(name, leader.as_ref(), arguments.format)?;
    }
    Ok(Exit::SUCCESS)
}

fn print(name: &str, leader: Option<&Candidate>, format: Format) -> Result<(), CliError> {
    if format.json {
        return output::json(&json!({ "name": name, "leader": leader.map(leader_json) }));
    }

    match leader {
        // Another process wrote the value, so escape line breaks.
        Some(leader) => output::line(&String::from_utf8_lossy(leader.value()).escape_debug().to_string()),
        None => output::line("-"),
    }
}

fn leader_json(leader: &Candidate) -> Value {
    json!({
        "value": String::from_utf8_lossy(leader.value()),
        "token": leader.fencing_token().to_string(),
        "host": leader.holder().host,
        "pid": leader.holder().pid,
        "purpose": leader.holder().purpose,
        "since": format_timestamp(leader.since()),
    })
}
