//! The file that `export` writes and `import` reads. This is a stored format.
//!
//! ```text
//! {"format":"leasehold-export","version":1}
//! {"kind":"register","name":"settings","value":"colour=red"}
//! {"kind":"register","name":"key","base64":"/wA="}
//! {"kind":"end","count":2}
//! ```
//!
//! A value is in Base64 if it isn't UTF-8, or if escaping would more than double its size. The
//! core's `recipes/transfer/item.rs` defines the value of each kind.

use std::collections::HashSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold::admin::Stored;
use leasehold_core::backend::{CredentialFile, quoted};
use leasehold_core::transfer::Item;
use serde::Deserialize;
use serde_json::json;

use crate::exit::{BAD_DATA, CliError};
use crate::output::json_text;
use crate::stored_names::cli_name;

/// The largest file, which `import` has to keep in memory.
pub(crate) const MAX_BYTES: u64 = 1 << 30;

const FORMAT: &str = "leasehold-export";
const VERSION: u32 = 1;
const END: &str = "end";

#[derive(Deserialize)]
struct Header {
    format: String,
    version: u32,
}

/// An item or the end marker.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    kind: String,
    name: Option<String>,
    value: Option<String>,
    base64: Option<String>,
    count: Option<usize>,
}

/// A decoded line.
enum Entry {
    Item(Item),
    End { count: usize },
}

pub(crate) fn header_line() -> String {
    format!("{{\"format\":\"{FORMAT}\",\"version\":{VERSION}}}\n")
}

pub(crate) fn item_line(item: &Item) -> String {
    let kind = cli_name(item.kind());
    let name = json_text(&json!(item.name()));
    let text = str::from_utf8(item.value()).map(|text| json_text(&json!(text)));
    let max_text_len = 2 * item.value().len() + "\"\"".len();

    let value = match text {
        Ok(text) if text.len() <= max_text_len => format!("\"value\":{text}"),
        Ok(_) | Err(_) => format!("\"base64\":\"{}\"", BASE64_STANDARD.encode(item.value())),
    };
    format!("{{\"kind\":\"{kind}\",\"name\":{name},{value}}}\n")
}

pub(crate) fn end_line(count: usize) -> String {
    format!("{{\"kind\":\"{END}\",\"count\":{count}}}\n")
}

/// Returns the error for a file that would exceed [`MAX_BYTES`].
pub(crate) fn too_large_error() -> CliError {
    CliError::new(BAD_DATA, "an export is limited to 1 GiB; export one prefix at a time")
}

/// Checks a whole file and returns its items. Values may be secret, so the errors never quote them.
pub(crate) fn parse(content: &[u8]) -> Result<Vec<Item>, CliError> {
    let invalid = |problem: String| CliError::new(BAD_DATA, format!("{problem}; nothing was imported"));
    let Some(text) = CredentialFile::decode(content) else {
        return Err(invalid("the file is neither UTF-8 nor UTF-16 with a byte order mark".to_owned()));
    };

    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    check_header(lines.next().map(|(_, line)| line)).map_err(invalid)?;

    let mut items = Vec::new();
    let mut names = HashSet::new();
    while let Some((number, line)) = lines.next() {
        let at_line = |problem: String| invalid(format!("line {number} {problem}"));

        match parse_line(line).map_err(at_line)? {
            Entry::Item(item) => {
                let is_new = names.insert((item.kind(), item.name().to_owned()));
                if !is_new {
                    return Err(at_line(format!("repeats the {} {}", item.kind(), quoted(item.name()))));
                }
                items.push(item);
            }
            Entry::End { count } if count != items.len() => {
                return Err(at_line(format!(
                    "says that there are {count} items, but there are {}",
                    items.len()
                )));
            }
            Entry::End { .. } => {
                let Some((extra, _)) = lines.next() else { return Ok(items) };
                return Err(invalid(format!(
                    "line {extra} follows the end marker; import one export at a time"
                )));
            }
        }
    }

    Err(invalid("the file has no end marker, so it was truncated or its export failed".to_owned()))
}

fn check_header(line: Option<&str>) -> Result<(), String> {
    let Some(line) = line else { return Err("the file is empty".to_owned()) };

    match serde_json::from_str::<Header>(line) {
        Ok(header) if header.format == FORMAT && header.version == VERSION => Ok(()),
        Ok(header) if header.format == FORMAT => Err(format!(
            "the file has format version {}, which needs another release of leasehold",
            header.version
        )),
        Ok(_) | Err(_) => Err("the file doesn't start like the output of leasehold export".to_owned()),
    }
}

fn parse_line(line: &str) -> Result<Entry, String> {
    let line: Line = serde_json::from_str(line).map_err(|error| {
        let problem = if error.is_eof() { "is truncated" } else { "is damaged" };
        format!("{problem} at column {}", error.column())
    })?;

    let (name, value) = match line {
        Line { ref kind, name: None, value: None, base64: None, count: Some(count) } if kind == END => {
            return Ok(Entry::End { count });
        }
        Line { name: Some(name), value: Some(text), base64: None, count: None, .. } => {
            (name, text.into_bytes())
        }
        Line { name: Some(name), value: None, base64: Some(text), count: None, .. } => {
            (name, BASE64_STANDARD.decode(text).map_err(|_| "has invalid Base64")?)
        }
        _ => return Err("must have a name and a single value".to_owned()),
    };

    let kind = Stored::ALL.iter().find(|kind| cli_name(**kind) == line.kind).ok_or("has an unknown kind")?;
    match Item::new(*kind, name, value.into()) {
        Ok(item) => Ok(Entry::Item(item)),
        Err(error) => Err(format!("is invalid: {}", error.detail())),
    }
}
