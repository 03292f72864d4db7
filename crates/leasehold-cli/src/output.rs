//! Output to stdout and stderr.
//!
//! Names, values and errors may come from other processes, so every function here except for
//! [`write_bytes`] escapes control and bidi characters.
//!
//! # Implementation
//!
//! 1. A write blocks if the other end of the pipe or terminal stops reading, so a process that
//!    holds a lock does its writing on separate threads.
//! 2. These threads block all signals, which keeps SIGTTOU and SIGXFSZ from stopping or killing the
//!    process.
//! 3. On exit, the process waits at most [`FLUSH_TIMEOUT`] for the threads.

mod escape;

use std::borrow::Cow;
use std::io::{self, Write};
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::{Duration, SystemTime};

use clap::Args;
use leasehold_core::backend::escape_text;
use nix::sys::signal::SigSet;
use serde_json::Value;
use tokio::sync::oneshot;

use crate::exit::{CliError, OS};
use crate::status_line;

pub(crate) use escape::{escape_bytes, escape_lines, json_text, shell_word};

/// How long to wait for blocked output before exiting.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The channel to the thread that prints notes, set once that thread has started.
static NOTES: OnceLock<mpsc::Sender<Print>> = OnceLock::new();

type Print = Box<dyn FnOnce() + Send>;

/// The output format.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Format {
    /// Print JSON, one document per line
    #[arg(long)]
    pub(crate) json: bool,
}

/// Prints a line of data.
pub(crate) fn line(text: &str) -> Result<(), CliError> {
    write_bytes(format!("{}\n", escape_text(text)).as_bytes())
}

/// Prints a JSON document on a single line.
pub(crate) fn json(value: &Value) -> Result<(), CliError> {
    line(&json_text(value))
}

/// Prints any number of lines, each with its own line break.
pub(crate) fn write(text: &str) -> Result<(), CliError> {
    write_bytes(escape_lines(text).as_bytes())
}

/// Prints `bytes` unchanged.
pub(crate) fn write_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).map_err(write_error)?;
    stdout.flush().map_err(write_error)
}

fn write_error(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::broken_pipe(),
        _ => CliError::new(OS, format!("cannot write to standard output: {error}")),
    }
}

/// Prints a line of data on a separate thread. Dropping the future does not stop the thread.
pub(crate) async fn line_in_background(text: String) -> Result<(), CliError> {
    let (done, printed) = oneshot::channel();
    let print = move || {
        let written = line(&text);
        let _ = done.send(written);
    };

    spawn_printer(print).map_err(|error| CliError::os("cannot print", error))?;
    printed.await.unwrap_or(Ok(()))
}

/// Prints a message for the user to stderr. Does not block after [`print_notes_in_background`].
pub(crate) fn note(text: &str) {
    // A single write keeps the line from being interleaved with the command's output.
    let line = format!("leasehold: {}\n", escape_text(text));
    let print = move || {
        let mut stderr = io::stderr().lock();
        status_line::erase();

        // If writing to stderr fails, there is nowhere to report it.
        let _ = stderr.write_all(line.as_bytes());
    };

    match NOTES.get() {
        Some(notes) => drop(notes.send(Box::new(print))),
        None => print(),
    }
}

/// Starts a thread that prints all later notes, in order.
pub(crate) fn print_notes_in_background() -> io::Result<()> {
    let (notes, queue) = mpsc::channel::<Print>();
    spawn_printer(move || {
        for print in queue {
            print();
        }
    })?;

    NOTES.get_or_init(|| notes);
    Ok(())
}

/// Waits up to [`FLUSH_TIMEOUT`] for all notes to be printed.
pub(crate) fn flush_notes() {
    let Some(notes) = NOTES.get() else { return };

    let (done, flushed) = mpsc::channel::<()>();
    let queued = notes.send(Box::new(move || drop(done)));
    if queued.is_ok() {
        let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn spawn_printer(print: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let printer = move || {
        let _ = SigSet::all().thread_block();
        print();
    };
    thread::Builder::new().spawn(printer).map(drop)
}

/// Formats a duration in whole seconds.
pub(crate) fn format_duration(time: Duration) -> String {
    humantime::format_duration(Duration::from_secs(time.as_secs())).to_string()
}

/// Formats a time like `2026-01-31T12:00:00Z`. Times are clamped to the years 1970 to 9999, which
/// is the range that the format covers.
pub(crate) fn format_timestamp(time: SystemTime) -> String {
    let end_of_9999 = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(SystemTime::UNIX_EPOCH, end_of_9999)).to_string()
}

/// Formats rows as aligned columns.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<Cow<'_, str>>> =
        rows.iter().map(|row| row.iter().map(|cell| escape_text(cell)).collect()).collect();

    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    // The last column needs no padding, and may contain a very long value.
    let widths: Vec<_> = (0..columns.saturating_sub(1)).map(width).chain([0]).collect();

    let mut text = String::new();
    for row in rows {
        // `format!` panics at a width above 65,535.
        let cells: Vec<_> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.to_string() + &" ".repeat(width.saturating_sub(cell.chars().count())))
            .collect();
        text.push_str(cells.join("  ").trim_end());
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

    #[test]
    fn cells_are_escaped_before_they_are_aligned() {
        let rows = [vec!["a\n".into(), "b".into()], vec!["c".into(), "\"d\"\t".into()]];
        assert_eq!(table(&rows), "a\\n  b\nc    \"d\"\\t\n");
    }
}
