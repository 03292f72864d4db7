//! Parsers for the replies and notifications of the layout's functions. `layout.sql` describes the
//! format.

use std::str::FromStr;

use bytes::Bytes;
use leasehold_core::backend::replica::{EntryChange, ListedEntry, RegisterState};
use leasehold_core::backend::{BackendError, BackendErrorKind, Contender, Entry, VersionedValue};
use tokio_postgres::SimpleQueryRow;

use crate::error::corrupt;

/// The advice for a sequence that is behind the stored versions.
pub(crate) const STALE_SEQUENCE_REMEDY: &str = "if this followed a restore, repeat the restore; otherwise let \
    the subscriber catch up, and have the schema's owner run SELECT leasehold.advance_revision()";

/// An SQL function's reply. The first line holds the outcome and its numbers, and more lines may
/// follow.
pub(crate) struct Reply {
    what: &'static str,
    text: String,
}

impl Reply {
    /// Reads the reply from a column, turning the outcomes common to all functions into errors.
    pub(crate) fn new(
        what: &'static str,
        row: Option<&SimpleQueryRow>,
        column: usize,
    ) -> Result<Self, BackendError> {
        let row = row.ok_or_else(|| corrupt(what))?;
        let Ok(Some(text)) = row.try_get(column) else { return Err(corrupt(what)) };

        match text {
            "lost" => Err(BackendError::session_ended(what)),
            "behind" => {
                let message = format!(
                    "{what}: the leasehold.revision sequence is behind its rows, so tokens would decrease; \
                     this can happen after logical replication or a restore into a previously used database"
                );
                let kind = BackendErrorKind::Corrupt;
                Err(BackendError::new(kind, message).with_remedy(kind, STALE_SEQUENCE_REMEDY))
            }
            text => Ok(Self { what, text: text.to_owned() }),
        }
    }

    /// Reads the reply to a request that calls a single function.
    pub(crate) fn of_call(what: &'static str, rows: &[SimpleQueryRow]) -> Result<Self, BackendError> {
        Self::new(what, rows.first(), 0)
    }

    /// Returns `true` if the outcome is SQL's `true`.
    pub(crate) fn is_true(&self) -> bool {
        self.outcome() == "t"
    }

    pub(crate) fn outcome(&self) -> &str {
        self.word(0).unwrap_or_default()
    }

    /// Returns the number at index `at` of the first line, where the outcome has index 0.
    pub(crate) fn number<T: FromStr>(&self, at: usize) -> Result<T, BackendError> {
        self.word(at).and_then(parse_number).ok_or_else(|| self.corrupt())
    }

    pub(crate) fn hint(&self) -> Option<&str> {
        self.lines_after("~ ").next()
    }

    /// Returns the lines to apply to the queue replica that tracks the session's own entries.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter(|line| line.starts_with(['+', '-', '^', '!']))
    }

    /// Returns the listed entries. A damaged entry is an error, because it may hide a predecessor.
    pub(crate) fn listing(&self) -> Result<Vec<ListedEntry>, BackendError> {
        self.lines_after("* ").map(|line| parse_listed(line).ok_or_else(|| self.corrupt())).collect()
    }

    pub(crate) fn corrupt(&self) -> BackendError {
        corrupt(self.what)
    }

    fn word(&self, at: usize) -> Option<&str> {
        self.text.lines().next()?.split(' ').nth(at)
    }

    fn lines_after(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.text.lines().filter_map(move |line| line.strip_prefix(prefix))
    }
}

/// Parses decimal digits. Rejects a sign, which the functions never write.
fn parse_number<T: FromStr>(text: &str) -> Option<T> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

fn words<const N: usize>(line: &str) -> Option<[&str; N]> {
    line.split(' ').collect::<Vec<_>>().try_into().ok()
}

/// Parses `ATTEMPT ORDER VERSION MODE`.
fn parse_listed(line: &str) -> Option<ListedEntry> {
    let [attempt, order, version, mode] = words(line)?;
    let contender = Contender {
        attempt: attempt.parse().ok()?,
        position: parse_number(order)?,
        mode: mode.parse().ok()?,
    };
    Some(ListedEntry { contender, version: parse_number(version)? })
}

/// Parses a line that describes a queue change.
pub(crate) fn parse_change(line: &str) -> Option<EntryChange> {
    match line.split_once(' ')? {
        ("+", entry) => parse_listed(entry).map(EntryChange::Put),
        ("-", rest) => {
            let [revision, attempt] = words(rest)?;
            Some(EntryChange::Removed { attempt: attempt.parse().ok()?, revision: parse_number(revision)? })
        }
        ("^", rest) => {
            let mut parts = rest.splitn(3, ' ');
            let revision = parse_number(parts.next()?)?;
            let of = parts.next()?.parse().ok()?;
            let ahead = match parts.next() {
                Some(entry) => Some(parse_listed(entry)?),
                None => None,
            };
            Some(EntryChange::Predecessor { of, ahead, revision })
        }
        _ => None,
    }
}

/// Parses a line that describes a register change.
pub(crate) fn parse_register_state(line: &str) -> Option<RegisterState> {
    let [version, revision] = words(line.strip_prefix("= ")?)?;
    Some(RegisterState { version: parse_number(version)?, revision: parse_number(revision)? })
}

/// Parses a row of two columns: `ATTEMPT ORDER VERSION MODE`, and the value in hexadecimal.
pub(crate) fn parse_entry(row: &SimpleQueryRow) -> Option<Entry> {
    let ListedEntry { contender: Contender { attempt, position, mode }, version } =
        parse_listed(row.get(0)?)?;
    Some(Entry { attempt, order: position, mode, value: parse_hex(row.get(1)?)?, version })
}

/// Parses a row of two columns: the version, and the value in hexadecimal.
pub(crate) fn parse_register(row: &SimpleQueryRow) -> Option<VersionedValue> {
    Some(VersionedValue { version: parse_number(row.get(0)?)?, value: parse_hex(row.get(1)?)? })
}

fn parse_hex(text: &str) -> Option<Bytes> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptIds, Mode};

    use super::*;

    #[test]
    fn changes_are_parsed_and_malformed_lines_rejected() {
        let attempt = AttemptIds::new().unwrap().next();
        let mode = Mode::Permits { count: 1, limit: 2, marked: false };
        let entry = ListedEntry { contender: Contender { attempt, position: 7, mode }, version: 12 };
        let predecessor = |ahead| EntryChange::Predecessor { of: attempt, ahead, revision: 13 };

        for (line, change) in [
            (format!("+ {attempt} 7 12 p1of2"), EntryChange::Put(entry)),
            (format!("- 13 {attempt}"), EntryChange::Removed { attempt, revision: 13 }),
            (format!("^ 13 {attempt}"), predecessor(None)),
            (format!("^ 13 {attempt} {attempt} 7 12 p1of2"), predecessor(Some(entry))),
        ] {
            assert_eq!(parse_change(&line), Some(change));
        }
        assert_eq!(parse_register_state("= 0 9"), Some(RegisterState { version: 0, revision: 9 }));

        let signed = format!("- +13 {attempt}");
        let beyond = format!("- 99999999999999999999 {attempt}");
        let damaged_predecessor = format!("^ 13 {attempt} x 7 12 x");
        for strange in ["", "!", "é", "- 1 2", "+ x", "= 1", &signed, &beyond, &damaged_predecessor] {
            assert_eq!(parse_change(strange), None, "{strange:?}");
            assert_eq!(parse_register_state(strange), None, "{strange:?}");
        }
    }
}
