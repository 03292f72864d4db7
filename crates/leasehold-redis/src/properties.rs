//! Properties of the decoders that hold for any input.
//!
//! Each check returns `true` if the decoder accepts the bytes, and panics if it accepts invalid
//! input.

use leasehold_core::backend::replica::{EntryChange, ListedEntry};

use crate::queue::codec::{self, ENTRY_FIELDS, LISTING_FIELDS};
use crate::server_settings::ServerSettings;

/// Checks a message from a queue's channel.
fn change(message: &[u8]) -> bool {
    let Some(change) = codec::parse_change(message) else { return false };
    let text = std::str::from_utf8(message).expect("valid messages are UTF-8");
    // Numbers may have any width.
    let words: Vec<&str> = text.split(' ').collect();

    match change {
        EntryChange::Put(ListedEntry { contender, version }) => {
            let attempt = contender.attempt.to_string();
            let mode = contender.mode.to_string();
            assert_eq!([words[0], words[2], words[4]], ["+", &attempt, &mode]);
            assert_numbers([(words[1], version), (words[3], contender.position)]);
        }
        EntryChange::Removed { attempt, revision } => {
            assert_eq!([words[0], words[2]], ["-", &attempt.to_string()]);
            assert_numbers([(words[1], revision)]);
        }
        EntryChange::Predecessor { of, ahead, revision } => {
            assert_eq!([words[0], words[2]], ["^", &of.to_string()]);
            assert_numbers([(words[1], revision)]);

            match ahead {
                None => assert_eq!(words.len(), 3),
                Some(ListedEntry { contender, version }) => {
                    let attempt = contender.attempt.to_string();
                    let mode = contender.mode.to_string();
                    assert_eq!([words[3], words[6]], [&attempt, &mode]);
                    assert_numbers([(words[4], contender.position), (words[5], version)]);
                }
            }
        }
    }

    true
}

fn assert_numbers<const N: usize>(numbers: [(&str, u64); N]) {
    for (digits, number) in numbers {
        assert!(!digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()), "{digits}");
        let significant = digits.trim_start_matches('0');
        assert_eq!(if significant.is_empty() { "0" } else { significant }, number.to_string());
    }
}

/// Checks a number from a register's channel or a script's reply.
fn number(bytes: &[u8]) -> bool {
    let Some(number) = codec::parse_number(bytes) else { return false };
    assert_numbers([(std::str::from_utf8(bytes).expect("digits"), number)]);
    true
}

/// Checks a script's reply, given as NUL-separated fields.
fn rows(bytes: &[u8]) -> bool {
    let fields: Vec<Vec<u8>> = bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    let rows = codec::parse_listing(&fields);
    let entries = codec::parse_entries(&fields);

    if let Some(rows) = &rows {
        assert!(fields.len().is_multiple_of(LISTING_FIELDS) && rows.len() <= fields.len() / LISTING_FIELDS);
        let newest = rows.iter().map(|row| row.version).max().unwrap_or(0);
        assert_eq!(codec::contenders(rows).revision(), newest);
    }

    if let Some(entries) = &entries {
        assert!(fields.len().is_multiple_of(ENTRY_FIELDS) && entries.len() <= fields.len() / ENTRY_FIELDS);
        assert!(entries.iter().all(|entry| fields.iter().any(|field| *field == entry.value)));
    }

    rows.is_some_and(|rows| !rows.is_empty()) || entries.is_some_and(|entries| !entries.is_empty())
}

/// Checks a reply to `INFO`.
fn report(bytes: &[u8]) -> bool {
    let info = String::from_utf8_lossy(bytes);
    let Some(report) = ServerSettings::parse("host:1", &info, None) else { return false };

    assert!(info.contains(&report.version) && !report.is_durable());

    let in_cluster = false;
    let accept_eviction = false;
    if let Err(error) = report.check(in_cluster, accept_eviction) {
        assert!(error.to_string().contains("host:1"), "{error}");
    }
    true
}

/// Feeds the bytes to every decoder.
pub fn check(bytes: &[u8]) {
    for check in [change, number, rows, report] {
        check(bytes);
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptId, Contender, Mode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoders_handle_arbitrary_input(bytes: Vec<u8>, text in "[-+ 0-9a-fpsx:\r\n\0]{0,80}") {
            check(&bytes);
            check(text.as_bytes());
        }

        #[test]
        fn parse_number_accepts_only_digits(text in "[-+ ]?[0-9]{1,22}") {
            number(text.as_bytes());
            change(format!("- {text} {:032x}", 7).as_bytes());
            let is_unsigned = text.bytes().all(|byte| byte.is_ascii_digit());
            let expected = text.parse().ok().filter(|_| is_unsigned);
            prop_assert_eq!(codec::parse_number(text.as_bytes()), expected);
        }

        #[test]
        fn entry_changes_round_trip(id: u128, position: u64, version: u64, (limit, count) in permits(), marked: bool) {
            let attempt: AttemptId = format!("{id:032x}").parse().unwrap();
            for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count, limit, marked }] {
                let message = format!("+ {version:016} {attempt} {position:016} {mode}");
                let row = ListedEntry { contender: Contender { attempt, position, mode }, version };
                prop_assert_eq!(codec::parse_change(message.as_bytes()), Some(EntryChange::Put(row)));
                let numbers = [position, version].map(|number| format!("{number:016}"));
                let [position, version] = numbers;
                let fields = [attempt.to_string(), position, version, mode.to_string()];
                prop_assert_eq!(codec::parse_listing(&fields.map(String::into_bytes)), Some(vec![row]));
            }
            let message = format!("- {version:016} {attempt}");
            let removed = EntryChange::Removed { attempt, revision: version };
            prop_assert_eq!(codec::parse_change(message.as_bytes()), Some(removed));
        }
    }

    fn permits() -> impl Strategy<Value = (u32, u32)> {
        (1..=u32::MAX).prop_flat_map(|limit| (Just(limit), 1..=limit))
    }
}
