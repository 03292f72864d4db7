//! `leasehold set`.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use leasehold::Coordinator;
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{BAD_DATA, CliError, CliResult, Exit};
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::output::{self, Format};

/// Store a value in a register or counter
///
/// Creates the register or replaces its value, even an unreadable one. Without VALUE, standard
/// input is stored byte for byte, including any final newline. Nothing is printed unless you pass
/// --json, which shows the new version.
///
/// To change a value safely while others may be writing it, read its version with leasehold get
/// --json and pass that to --if-version.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the register or counter
    name: String,
    /// The new value. Defaults to standard input
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Exit with 73 instead of writing unless the register has this version. 0 means that it has no
    /// value
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: Arguments) -> CliResult {
    let connection = connection.without_recovery()?;
    let coordinator = AcquireTimeout::Never.open_session(&connection, None, "leasehold set").await?;
    let outcome = set(&coordinator, arguments).await;
    close_session(&coordinator).await;
    outcome
}

async fn set(coordinator: &Coordinator, arguments: Arguments) -> CliResult {
    let Arguments { name, value, if_version, format } = arguments;
    let value = match value {
        Some(value) => value.into_vec(),
        None => read_input(coordinator.capabilities().max_value_bytes)?,
    };

    let register = coordinator.register(&name);
    let written = match if_version {
        Some(version) => register.compare_and_set(version, value).await,
        None => register.write(value).await,
    };
    let version = written.map_err(CliError::from_write)?;

    if format.json {
        output::json(&json!({ "name": name, "version": version }))?;
    }
    Ok(Exit::SUCCESS)
}

/// Reads standard input, but stops as soon as it exceeds `limit` bytes.
fn read_input(limit: usize) -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    let mut input = io::stdin().take(limit as u64 + 1);
    input.read_to_end(&mut value).map_err(|error| CliError::os("cannot read standard input", error))?;

    if value.len() > limit {
        let message = format!("standard input is longer than this service's limit of {limit} bytes");
        return Err(CliError::new(BAD_DATA, message));
    }
    Ok(value)
}
