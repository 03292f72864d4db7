//! Histories as JSON lines.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::event::Event;

/// An error while reading a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error("{}: cannot be read", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A line is not a valid event.
    #[error("{name}, line {line}: invalid event")]
    Line {
        /// The history's name.
        name: String,
        /// The line number, from 1.
        line: usize,
        /// The cause.
        source: serde_json::Error,
    },
}

impl Event {
    /// Returns the event as a line of JSON, including the newline.
    pub fn to_line(&self) -> String {
        let mut line = serde_json::to_string(self).expect("maps with text keys and numbers");
        line.push('\n');
        line
    }
}

/// Parses events from JSON lines. `name` appears in errors.
///
/// Skips empty lines, lines starting with `#`, and a truncated last line without a newline, which a
/// killed process may leave.
///
/// # Errors
/// [`ReadError::Line`]
pub fn parse_lines(name: &str, text: &str) -> Result<Vec<Event>, ReadError> {
    let mut events = Vec::new();
    for (index, line) in text.split_inclusive('\n').enumerate() {
        let event = line.trim();
        if event.is_empty() || event.starts_with('#') {
            continue;
        }
        match serde_json::from_str(event) {
            Ok(event) => events.push(event),
            Err(error) if error.is_eof() && !line.ends_with('\n') => {}
            Err(source) => return Err(ReadError::Line { name: name.into(), line: index + 1, source }),
        }
    }
    Ok(events)
}

/// Reads the files of a run as one history, sorted by time.
///
/// # Errors
/// [`ReadError`]
pub fn read_files<P: AsRef<Path>>(paths: impl IntoIterator<Item = P>) -> Result<Vec<Event>, ReadError> {
    let mut events = Vec::new();
    for path in paths {
        let path = path.as_ref();
        let text =
            fs::read_to_string(path).map_err(|source| ReadError::File { path: path.to_owned(), source })?;
        events.extend(parse_lines(&path.display().to_string(), &text)?);
    }
    // A stable sort, because each file's lines are already in the true order.
    events.sort_by_key(|event| event.at);
    Ok(events)
}
