//! `leasehold get`.

use std::io::{self, IsTerminal};

use clap::Args;
use leasehold::Bytes;
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, NO_REGISTER};
use crate::output::{self, Format};

/// Print the value of a register or counter
///
/// Prints a stored value, such as a checkpoint, byte for byte. On a terminal, control characters
/// are escaped and a newline is added. The --json output also includes the version. If the bytes
/// are not valid UTF-8, its value field is null and its hex field contains them instead.
///
/// Use leasehold ls to list the names. The exit status is 1 if there is no such register.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the register or counter
    name: String,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let name = &arguments.name;
    let coordinator = connection.read_only()?.connect().await?;
    let stored = coordinator.register(name).read().await;
    close_session(&coordinator).await;

    let Some(stored) = stored? else {
        let namespace = coordinator.namespace().as_str();
        let message =
            format!("the namespace {namespace:?} has no register {name:?}; leasehold ls lists the names");
        return Err(CliError::new(NO_REGISTER, message));
    };

    if arguments.format.json {
        let text = str::from_utf8(&stored.value).ok();
        let hex = if text.is_none() { Some(hex(&stored.value)) } else { None };
        output::json(&json!({ "name": name, "version": stored.version, "value": text, "hex": hex }))?;
    } else if io::stdout().is_terminal() {
        output::line(&printable(&stored.value))?;
    } else {
        output::write_bytes(&stored.value)?;
    }
    Ok(Exit::SUCCESS)
}

fn hex(value: &Bytes) -> String {
    value.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Escapes terminal control characters, because the value comes from another process.
fn printable(value: &[u8]) -> String {
    let mut text = String::new();
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control() && !matches!(character, '\n' | '\t') {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_values_are_escaped() {
        assert_eq!(printable("{\"ä\":\n1}".as_bytes()), "{\"ä\":\n1}");
        assert_eq!(printable(b"\x1b[2J\xff\r"), "\\u{1b}[2J\\xff\\r");
    }
}
