//! Native node names: `<attempt>-<mode>-<sequence>`, or `<attempt>-<mode>-<origin>-<sequence>`
//! after a mode change has replaced the node.
//!
//! The mode is in the name because grants are decided from listings, which contain no data. A
//! replacement node keeps the sequence, and so the position, but has a new creation zxid.
//! `<origin>` preserves the first zxid, which is the order in the fencing token.

use leasehold_core::backend::{AttemptId, Mode};

use super::{NodeName, sequence};

const ATTEMPT_CHARS: usize = 32;
const ORIGIN_CHARS: usize = 16;

pub(super) fn name_prefix(attempt: AttemptId, mode: Mode) -> String {
    format!("{attempt}-{mode}-")
}

pub(super) fn format_name(name: &NodeName) -> String {
    let origin = match name.original_zxid {
        Some(origin) => format!("{origin:016x}-"),
        None => String::new(),
    };
    format!("{}{origin}{}", name_prefix(name.attempt, name.mode), sequence::format(name.sequence))
}

pub(super) fn parse_name(text: &str) -> Option<NodeName> {
    let (attempt, rest) = text.split_at_checked(ATTEMPT_CHARS)?;
    let (mode, rest) = rest.strip_prefix('-')?.split_once('-')?;
    let (origin, sequence) = match rest.split_at_checked(ORIGIN_CHARS) {
        Some((origin, sequence)) => (Some(parse_original_zxid(origin)?), sequence.strip_prefix('-')?),
        None => (None, rest),
    };

    Some(NodeName {
        attempt: attempt.parse().ok()?,
        mode: mode.parse().ok()?,
        original_zxid: origin,
        sequence: sequence::parse(sequence)?,
    })
}

fn parse_original_zxid(text: &str) -> Option<i64> {
    let is_canonical = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if !is_canonical {
        return None;
    }
    i64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::backend::AttemptIds;

    #[test]
    fn node_names_round_trip() {
        let attempt = AttemptIds::new().unwrap().next();
        let sequences = [0, 1, 1_000_000_000, i32::MAX, -1, -999_999_999, -1_000_000_000, i32::MIN];
        for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count: 3, limit: u32::MAX, marked: true }]
        {
            for origin in [None, Some(0), Some(0x2a_0000_0001), Some(i64::MAX)] {
                for sequence in sequences {
                    let name = NodeName { attempt, mode, original_zxid: origin, sequence };
                    assert_eq!(parse_name(&format_name(&name)), Some(name), "{name:?}");
                    let as_created = NodeName { original_zxid: None, ..name };
                    let prefix = name_prefix(attempt, mode);
                    assert_eq!(format_name(&as_created), format!("{prefix}{sequence:010}"));
                }
            }
        }
    }

    #[test]
    fn foreign_node_names_are_rejected() {
        let id = "0123456789abcdef0123456789abcdef";
        assert!(parse_name(&format!("{id}-x-0000000007")).is_some());

        for foreign in [
            String::new(),
            "lock-0000000001".into(),
            "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000001".into(),
            format!("{id}__lock__0000000001"),
            format!("{id}-x"),
            format!("{id}-x-"),
            format!("{id}-x-7"),
            format!("{id}-x-000000007"),
            format!("{id}-x-00000000007"),
            format!("{id}-x-+000000007"),
            format!("{id}-x--000000000"),
            format!("{id}-x-2147483648"),
            format!("{id}-x--2147483649"),
            format!("{id}-x-00000000000007"),
            format!("{id}-y-0000000007"),
            format!("{id}-p0of3-0000000007"),
            format!("{}-x-0000000007", id.to_uppercase()),
            format!("{id}-x-000000000000000A-0000000007"),
            format!("{id}-x-+00000000000000a-0000000007"),
            format!("{id}-x-ffffffffffffffff-0000000007"),
            format!("{id}-x-000000000000000a-7"),
            format!("{}é-x-0000000007", &id[1..]),
        ] {
            assert_eq!(parse_name(&foreign), None, "{foreign}");
        }
    }

    #[test]
    fn node_names_keep_their_stored_format() {
        const ATTEMPT: &str = "00000000000000ab0000000000000001";
        let attempt = ATTEMPT.parse().unwrap();

        for (original_zxid, rest) in [(None, "s-0000000012"), (Some(0x1f), "s-000000000000001f-0000000012")] {
            let stored = format!("{ATTEMPT}-{rest}");
            let name = NodeName { attempt, mode: Mode::Shared, original_zxid, sequence: 12 };

            assert_eq!(format_name(&name), stored);
            assert_eq!(parse_name(&stored), Some(name));
        }
    }
}
