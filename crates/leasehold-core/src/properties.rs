//! Properties that the decoders must satisfy for arbitrary input.
//!
//! Each check returns `true` if the decoder accepts the bytes, and panics if the decoder accepts
//! invalid input.

use std::fmt::Display;
use std::str::FromStr;

use crate::client::register::record::check_record as record;
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::{KeyKind, KeyPath, Namespace};
use crate::engine::claims::check_claims as claims;
use crate::engine::entry_value::check_entry_value as entry_value;
use crate::fencing::Fence;
use crate::recipes::double_barrier::check_double_barrier as double_barrier;
use crate::recipes::latch::check_latch as latch;
use crate::recipes::once::record::check_completion as completion;
use crate::recipes::schedule::check_schedule as schedule;

/// Checks the types with a canonical text form.
fn texts(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };

    // Not `||`, because every decoder must be checked.
    parses_canonically::<AttemptId>(text)
        | parses_canonically::<Mode>(text)
        | parses_canonically::<FencingToken>(text)
        | parses_canonically::<Fence>(text)
}

/// Checks that `T` parses only its own `Display` output.
fn parses_canonically<T: FromStr + Display>(text: &str) -> bool {
    let Ok(read) = text.parse::<T>() else { return false };
    assert_eq!(read.to_string(), text);
    true
}

/// Checks the last segment of a listed path.
fn segment(bytes: &[u8]) -> bool {
    let Ok(segment) = std::str::from_utf8(bytes) else { return false };
    let namespace = Namespace::default();
    let Some(path) = KeyPath::from_listing(&namespace, KeyKind::Mutex, segment) else { return false };

    assert_eq!(path.as_str(), format!("{}{segment}", KeyPath::prefix(&namespace, KeyKind::Mutex)));
    assert_eq!(KeyPath::new(&namespace, KeyKind::Mutex, &path.name()), Ok(path));
    assert!(!segment.contains('/') && segment != "." && segment != "..");
    true
}

/// Checks a stored fence.
fn fence(bytes: &[u8]) -> bool {
    let Ok(fence) = Fence::try_from(bytes) else { return false };
    assert_eq!(fence.to_bytes(), bytes);
    assert_eq!(fence.to_string().parse(), Ok(fence));
    true
}

/// Passes the bytes to each decoder.
pub fn check(bytes: &[u8]) {
    let checks =
        [claims, completion, double_barrier, entry_value, latch, record, schedule, texts, segment, fence];
    for check in checks {
        check(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoders_handle_arbitrary_bytes(bytes: Vec<u8>, text in "[-+&=%:/\\n 0-9a-fgosxp]{0,120}") {
            check(&bytes);
            check(text.as_bytes());
        }

        /// Uses valid formats with arbitrary field values.
        #[test]
        fn decoders_handle_arbitrary_field_values(a in "[+0-9a-f%]{0,20}", b in "[+0-9]{0,4}", c in "[+0-9]{0,4}", value: Vec<u8>) {
            claims(format!("healthy.new.{b}.{a}").as_bytes());
            latch(format!("first={b}&round={a}&count={b}&left={c}").as_bytes());
            double_barrier(format!("phase=open&round={b}&parties={a:0>32}").as_bytes());
            entry_value(format!("{a}&host={a}&pid={b}&since={c}&purpose={a}&{c}").as_bytes());
            completion(format!("at={b}&took={c}&expires={b}&by={c:0>32}&host={a}\n{a}").as_bytes());
            schedule(format!("schedule/1\ntimetable {a}\nnext {b}\nready {c}\nfailures {b}\n").as_bytes());
            record(&[format!("leasehold/1 {b}:{a}\n").as_bytes(), &value].concat());
            record(&[format!("leasehold/1 {b}:{a:0>16} -:{c:0>16}\n").as_bytes(), &value].concat());
        }
    }
}
