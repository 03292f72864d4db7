//! A latch's state without its round numbers, as in `count=3&left=1`.
//!
//! The round numbers derive from the register's version, so they mean nothing in another namespace.

use super::round::LatchRound;

/// Returns the counts in a latch's stored value, or `None` if it is damaged.
pub(crate) fn from_stored(value: &[u8]) -> Option<String> {
    let LatchRound { count, remaining, .. } = LatchRound::decode(value)?;
    Some(format!("count={count}&left={remaining}"))
}

/// Returns the value of a new latch that replaces the register's `version`, or `None` if `counts`
/// is damaged.
pub(crate) fn to_stored(counts: &[u8], version: u64) -> Option<String> {
    let value = format!("first={version}&round={version}&{}", str::from_utf8(counts).ok()?);
    let is_canonical = LatchRound::decode(value.as_bytes())?.encode() == value;
    is_canonical.then_some(value)
}
