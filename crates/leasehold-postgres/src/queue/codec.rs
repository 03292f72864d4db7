//! Parsers for function results and trigger notifications.

use bytes::Bytes;
use leasehold_core::backend::replica::{EntryChange, ListedEntry, RegisterState};
use leasehold_core::backend::{BackendError, Contender, Contenders, Entry};
use tokio_postgres::Row;
use tokio_postgres::types::FromSql;

use crate::error::corrupt;

/// Reads a column of a reply.
pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, at: usize, what: &str) -> Result<T, BackendError> {
    row.try_get(at).map_err(|error| corrupt(what).with_source(error))
}

/// Reads a column with a sequence number.
pub(crate) fn number(row: &Row, at: usize, what: &str) -> Result<u64, BackendError> {
    u64::try_from(column::<i64>(row, at, what)?).map_err(|_| corrupt(what))
}

/// Converts a version to `bigint`. On overflow returns -1, which matches no version.
pub(crate) fn encode_version(version: u64) -> i64 {
    i64::try_from(version).unwrap_or(-1)
}

/// Returns the exclusive end of the paths under `prefix`, which ends with a slash.
pub(crate) fn prefix_end(prefix: &str) -> String {
    // `0` follows `/` in ASCII.
    format!("{}0", prefix.trim_end_matches('/'))
}

/// Parses decimal digits. Rejects a sign, which the SQL functions never write.
fn parse_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Parses `<attempt> <order> <version> <mode>`. Returns `None` for foreign data.
fn parse_entry_line(line: &str) -> Option<ListedEntry> {
    let [attempt, order, version, mode] = words(line)?;
    let contender = Contender {
        attempt: attempt.parse().ok()?,
        position: parse_number(order)?,
        mode: mode.parse().ok()?,
    };
    Some(ListedEntry { contender, version: parse_number(version)? })
}

fn words<const N: usize>(line: &str) -> Option<[&str; N]> {
    line.split(' ').collect::<Vec<_>>().try_into().ok()
}

/// Parses a listing. Skips entries not created by leasehold.
pub(crate) fn parse_listing(lines: &[String]) -> Vec<ListedEntry> {
    lines.iter().filter_map(|line| parse_entry_line(line)).collect()
}

/// Returns the contenders of a complete listing, as of `revision`.
pub(crate) fn contenders(lines: &[String], revision: u64) -> Contenders {
    let mut contenders: Contenders = parse_listing(lines).iter().map(|listed| listed.contender).collect();
    contenders.set_revision(revision);
    contenders
}

/// Parses a queue's notification. Returns `None` for a foreign message.
pub(crate) fn parse_change(payload: &str) -> Option<EntryChange> {
    match payload.split_at_checked(2)? {
        ("+ ", line) => parse_entry_line(line).map(EntryChange::Put),
        ("- ", line) => {
            let [revision, attempt] = words(line)?;
            Some(EntryChange::Removed { attempt: attempt.parse().ok()?, revision: parse_number(revision)? })
        }
        _ => None,
    }
}

/// Parses a register's notification.
pub(crate) fn parse_register_state(payload: &str) -> Option<RegisterState> {
    let [version, revision] = words(payload.strip_prefix("= ")?)?;
    Some(RegisterState { version: parse_number(version)?, revision: parse_number(revision)? })
}

/// Parses a row of attempt, order, version, mode and value. Returns `None` for foreign data.
pub(crate) fn parse_entry(row: &Row, what: &str) -> Result<Option<Entry>, BackendError> {
    let (attempt, mode) = (column::<&str>(row, 0, what)?, column::<&str>(row, 3, what)?);
    let (Ok(attempt), Ok(mode)) = (attempt.parse(), mode.parse()) else { return Ok(None) };
    let (order, version) = (number(row, 1, what)?, number(row, 2, what)?);
    let value = Bytes::copy_from_slice(column::<&[u8]>(row, 4, what)?);
    Ok(Some(Entry { attempt, order, mode, value, version }))
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptIds, Mode};

    use super::*;

    #[test]
    fn changes_are_parsed_and_foreign_messages_ignored() {
        let attempt = AttemptIds::new().unwrap().next();
        let mode = Mode::Permits { count: 1, limit: 2, granted: false };
        let row = ListedEntry { contender: Contender { attempt, position: 7, mode }, version: 12 };
        assert_eq!(parse_change(&format!("+ {attempt} 7 12 p1of2")), Some(EntryChange::Put(row)));
        let removed = EntryChange::Removed { attempt, revision: 13 };
        assert_eq!(parse_change(&format!("- 13 {attempt}")), Some(removed));
        assert_eq!(parse_register_state("= 0 9"), Some(RegisterState { version: 0, revision: 9 }));
        let signed = format!("- +13 {attempt}");
        let beyond = format!("- 99999999999999999999 {attempt}");
        for strange in ["", "hello", "é", "- 1 2", "+ x", "= 1", "\u{7f}", &signed, &beyond] {
            assert_eq!(parse_change(strange), None, "{strange:?}");
            assert_eq!(parse_register_state(strange), None, "{strange:?}");
        }
    }

    #[test]
    fn a_listing_skips_foreign_entries() {
        let attempt = AttemptIds::new().unwrap().next();
        let lines = [format!("{attempt} 3 5 x"), "x 1 1 x".to_owned(), format!("{attempt} 3 5 p9of3")];
        let contenders = contenders(&lines, 8);
        assert_eq!((contenders.len(), contenders.revision()), (1, 8));
        assert_eq!(contenders.get(attempt).unwrap().position, 3);
    }
}
