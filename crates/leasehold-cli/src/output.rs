//! Output to stdout and stderr.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use clap::Args;
use serde_json::Value;

use crate::exit::{CliError, OS};

/// The output format.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Format {
    /// Print JSON, one document per line
    #[arg(long)]
    pub(crate) json: bool,
}

/// Prints a line of data.
pub(crate) fn line(text: &str) -> Result<(), CliError> {
    write(&format!("{text}\n"))
}

/// Prints a JSON document on a single line.
pub(crate) fn json(value: &Value) -> Result<(), CliError> {
    write(&format!("{value}\n"))
}

/// Prints `text` unchanged.
pub(crate) fn write(text: &str) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(CliError::broken_pipe()),
        Err(error) => Err(CliError::new(OS, format!("cannot write to the standard output: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Prints a message for the user to stderr.
pub(crate) fn note(text: &str) {
    // There is no place to report a failure of stderr.
    let _ = writeln!(io::stderr().lock(), "leasehold: {text}");
}

/// Formats a duration in whole seconds.
pub(crate) fn format_duration(time: Duration) -> String {
    humantime::format_duration(Duration::from_secs(time.as_secs())).to_string()
}

/// Formats a time like `2026-01-31T12:00:00Z`. The format covers the years 1970 to 9999, so any
/// other time becomes the nearest limit.
pub(crate) fn format_timestamp(time: SystemTime) -> String {
    let end_of_9999 = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(SystemTime::UNIX_EPOCH, end_of_9999)).to_string()
}

/// Formats rows as aligned columns.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        // `format!` panics at a width above 65,535.
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.chars().count()));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let rows = [vec!["a".into(), "bb".into(), String::new()], vec!["ccc".into(), "d".into(), "e".into()]];
        assert_eq!(table(&rows), "a    bb\nccc  d   e\n");
    }
}
