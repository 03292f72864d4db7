//! Parsers for script replies and published messages.

use std::time::Duration;

use bytes::Bytes;
use leasehold_core::backend::replica::{EntryChange, ListedEntry, RegisterState};
use leasehold_core::backend::{Contender, Contenders, Entry};

/// The fields of a row in a listing: attempt, order, version and mode.
pub(crate) const LISTING_FIELDS: usize = 4;

/// The fields of a row that also has the entry's value.
pub(crate) const ENTRY_FIELDS: usize = 5;

/// Parses a sequence number.
pub(crate) fn parse_number(digits: &[u8]) -> Option<u64> {
    // `parse` accepts a sign, which the scripts never write.
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    text(digits)?.parse().ok()
}

/// Pads a version, because the scripts compare versions as strings.
pub(crate) fn encode_version(version: u64) -> String {
    format!("{version:016}")
}

/// Encodes a boolean argument of a script.
pub(crate) fn flag(flag: bool) -> &'static [u8] {
    if flag { b"1" } else { b"0" }
}

/// Parses milliseconds. Returns `None` for a negative value.
pub(crate) fn parse_delay(millis: &[u8]) -> Option<Duration> {
    parse_number(millis).map(Duration::from_millis)
}

/// Parses rows of four fields. Skips entries not created by leasehold.
pub(crate) fn parse_listing(fields: &[Vec<u8>]) -> Option<Vec<ListedEntry>> {
    let mut rows = Vec::with_capacity(fields.len() / LISTING_FIELDS);
    for row in fields.chunks(LISTING_FIELDS) {
        let [attempt, order, version, mode] = row else { return None };
        rows.extend(parse_row(attempt, order, version, mode));
    }
    Some(rows)
}

/// Parses rows of five fields, which include the value.
pub(crate) fn parse_entries(fields: &[Vec<u8>]) -> Option<Vec<Entry>> {
    let mut entries = Vec::with_capacity(fields.len() / ENTRY_FIELDS);
    for row in fields.chunks(ENTRY_FIELDS) {
        let [attempt, order, version, mode, value] = row else { return None };
        let Some(listed) = parse_row(attempt, order, version, mode) else { continue };

        let ListedEntry { contender: Contender { attempt, position, mode }, version } = listed;
        let value = Bytes::copy_from_slice(value);
        entries.push(Entry { attempt, order: position, mode, value, version });
    }
    Some(entries)
}

fn parse_row(attempt: &[u8], order: &[u8], version: &[u8], mode: &[u8]) -> Option<ListedEntry> {
    let attempt = text(attempt)?.parse().ok()?;
    let mode = text(mode)?.parse().ok()?;
    let contender = Contender { attempt, position: parse_number(order)?, mode };
    Some(ListedEntry { contender, version: parse_number(version)? })
}

/// Parses a message with one change per line, skipping unrecognised lines.
pub(crate) fn parse_changes(message: &[u8]) -> Vec<EntryChange> {
    message.split(|byte| *byte == b'\n').filter_map(parse_change).collect()
}

/// Parses a change. Returns `None` if the message is not recognised.
pub(crate) fn parse_change(message: &[u8]) -> Option<EntryChange> {
    let words: Vec<&[u8]> = message.split(|byte| *byte == b' ').collect();
    match words.as_slice() {
        [b"+", version, attempt, order, mode] => {
            parse_row(attempt, order, version, mode).map(EntryChange::Put)
        }
        [b"-", revision, attempt] => Some(EntryChange::Removed {
            attempt: text(attempt)?.parse().ok()?,
            revision: parse_number(revision)?,
        }),
        [b"^", revision, attempt, ahead @ ..] => {
            let ahead = match ahead {
                [] => None,
                [attempt, order, version, mode] => Some(parse_row(attempt, order, version, mode)?),
                _ => return None,
            };

            let of = text(attempt)?.parse().ok()?;
            let revision = parse_number(revision)?;
            Some(EntryChange::Predecessor { of, ahead, revision })
        }
        _ => None,
    }
}

/// Parses the message published by a write or deletion. Returns `None` if it is not recognised.
pub(crate) fn parse_register_state(message: &[u8]) -> Option<RegisterState> {
    match message.strip_prefix(b"- ") {
        Some(number) => parse_number(number).map(|revision| RegisterState { version: 0, revision }),
        None => parse_number(message).map(|version| RegisterState { version, revision: version }),
    }
}

/// Returns the contenders of a complete listing, with the newest version as the revision.
pub(crate) fn contenders(rows: &[ListedEntry]) -> Contenders {
    let mut contenders: Contenders = rows.iter().map(|row| row.contender).collect();
    let newest = rows.iter().map(|row| row.version).max().unwrap_or(0);
    contenders.set_revision(newest);
    contenders
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptIds, Mode};

    use super::*;

    #[test]
    fn changes_are_parsed_and_foreign_messages_ignored() {
        let attempt = AttemptIds::new().unwrap().next();
        let put = format!("+ 0000000000000012 {attempt} 0000000000000007 p1of2");
        let mode = Mode::Permits { count: 1, limit: 2, marked: false };
        let row = ListedEntry { contender: Contender { attempt, position: 7, mode }, version: 12 };
        assert_eq!(parse_change(put.as_bytes()), Some(EntryChange::Put(row)));

        let removed = format!("- 0000000000000013 {attempt}");
        assert_eq!(parse_change(removed.as_bytes()), Some(EntryChange::Removed { attempt, revision: 13 }));

        let ahead = format!("^ 0000000000000013 {attempt}");
        assert_eq!(
            parse_change(ahead.as_bytes()),
            Some(EntryChange::Predecessor { of: attempt, ahead: None, revision: 13 })
        );

        let with_predecessor = format!("{ahead} {attempt} 0000000000000007 0000000000000012 p1of2");
        let expected = EntryChange::Predecessor { of: attempt, ahead: Some(row), revision: 13 };
        assert_eq!(
            parse_changes(format!("{removed}\n{with_predecessor}\n?").as_bytes()),
            [EntryChange::Removed { attempt, revision: 13 }, expected]
        );
        assert_eq!(parse_change(format!("{ahead} {attempt}").as_bytes()), None);

        let signed = format!("- +13 {attempt}");
        for strange in [&b"\xff"[..], b"", b"hello", b"- 1 2", b"+ 1 2 3 4", b"- x", signed.as_bytes()] {
            assert_eq!(parse_change(strange), None);
        }
    }

    #[test]
    fn partial_rows_are_rejected_and_foreign_entries_skipped() {
        let attempt = AttemptIds::new().unwrap().next();
        let fields = |last: &[&str]| -> Vec<Vec<u8>> {
            let words = [&attempt.to_string(), "0000000000000007", "0000000000000008"];
            words.iter().chain(last).map(|word| word.as_bytes().to_vec()).collect()
        };
        let contender = Contender { attempt, position: 7, mode: Mode::Shared };
        let row = ListedEntry { contender, version: 8 };

        assert_eq!(parse_listing(&fields(&["s"])), Some(vec![row]));
        assert_eq!(parse_listing(&fields(&["y"])), Some(vec![]), "a foreign entry is skipped");
        assert_eq!(parse_listing(&fields(&[])), None);
        assert_eq!(parse_entries(&fields(&["s", "v"])).unwrap()[0].value, "v");

        assert_eq!(parse_delay(b"-1"), None);
        assert_eq!(parse_delay(b"20"), Some(Duration::from_millis(20)));
        assert_eq!(encode_version(7), "0000000000000007");
    }
}
