//! Conversion between attempt IDs and the UUIDs in foreign node names.
//!
//! A leasehold attempt ID is unique, so its 128 bits are used unchanged. Other clients use random
//! UUIDs, and kazoo reuses a lock object's UUID for every acquisition. A session must not confuse a
//! new entry with a deleted entry, so the sequence is mixed into a foreign ID.
//!
//! Foreign UUIDs have the RFC 9562 variant. Attempt IDs never do, because their second half counts
//! from 1.

use leasehold_core::backend::AttemptId;

/// The two highest bits of a UUID's second half. They are `10` in the RFC 9562 variant.
const VARIANT_MASK: u128 = 0b11 << 62;
const FOREIGN_VARIANT: u128 = 0b10 << 62;

/// Returns a node's attempt. `uuid` must be 32 lower-case hexadecimal digits.
pub(super) fn to_attempt(uuid: &str, sequence: i32) -> Option<AttemptId> {
    let plain: AttemptId = uuid.parse().ok()?;
    let bits = u128::from_str_radix(uuid, 16).ok()?;
    if bits & VARIANT_MASK == FOREIGN_VARIANT {
        format!("{:032x}", xor_sequence(bits, sequence)).parse().ok()
    } else {
        Some(plain)
    }
}

/// Returns the UUID of an attempt's node.
pub(super) fn from_attempt(attempt: AttemptId, sequence: i32) -> String {
    let text = attempt.to_string();
    match u128::from_str_radix(&text, 16) {
        Ok(bits) if bits & VARIANT_MASK == FOREIGN_VARIANT => {
            format!("{:032x}", xor_sequence(bits, sequence))
        }
        _ => text,
    }
}

/// Mixes the sequence number into `bits` without changing the variant. This function is its own
/// inverse.
fn xor_sequence(bits: u128, sequence: i32) -> u128 {
    bits ^ u128::from(sequence.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::backend::AttemptIds;

    #[test]
    fn our_uuids_round_trip_and_foreign_ones_get_an_attempt_id_per_node() {
        let ours = AttemptIds::new().unwrap().next();
        assert_eq!(from_attempt(ours, 7), ours.to_string());
        assert_eq!(to_attempt(&ours.to_string(), 7), Some(ours));

        let theirs = "0f8fad5bd9cb469fa16570867728950e";
        let first = to_attempt(theirs, 7).unwrap();
        let second = to_attempt(theirs, 8).unwrap();
        assert_ne!(first, second, "each acquisition has its own attempt ID");
        assert_eq!((from_attempt(first, 7), from_attempt(second, 8)), (theirs.to_owned(), theirs.to_owned()));
        assert_eq!(to_attempt(&theirs.to_uppercase(), 7), None);
    }
}
