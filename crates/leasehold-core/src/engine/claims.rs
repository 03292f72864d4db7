//! The format of the claims that a partition member publishes in its group entry.
//!
//! The text has the form `STATE.AGE.STAMP.KEYS`, as in `healthy.settled.7.0aZ3k9Qx71bB`, and
//! doesn't need escaping in an [entry's value](super::entry_value). Readers ignore any additional
//! parts.

use std::collections::BTreeSet;
use std::fmt;

use siphasher::sip::SipHasher24;

/// The state that a member of a [`Partition`](crate::group::Partition) publishes.
///
/// The `Display` implementation prints the variant's name in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemberState {
    /// The member takes its share of the items.
    Healthy,
    /// Most of this member's items have failed, so it is offering its items to other members. It
    /// keeps each item until a healthy member takes it over.
    Offering,
    /// The member has given its items away and is running a single item to test whether it has
    /// recovered.
    Probing,
    /// The member's session or entry has no room for another item.
    Full,
    /// The member's list of items is empty.
    Empty,
}

impl MemberState {
    pub(crate) const ALL: [Self; 5] = [Self::Healthy, Self::Offering, Self::Probing, Self::Full, Self::Empty];

    /// Returns `true` if the member's work has failed and not yet recovered.
    pub(crate) fn is_unhealthy(self) -> bool {
        matches!(self, Self::Offering | Self::Probing)
    }

    /// Returns `true` if the member has a non-empty item list and is not unhealthy.
    pub(crate) fn can_work(self) -> bool {
        matches!(self, Self::Healthy | Self::Full)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Offering => "offering",
            Self::Probing => "probing",
            Self::Full => "full",
            Self::Empty => "empty",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The hash of an item: six letters or digits, in the low bytes of a number.
///
/// Items with the same key move together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ItemKey(u64);

impl ItemKey {
    /// The size of a stored key.
    pub(crate) const BYTES: usize = 6;

    /// Hashes `item` using SipHash-2-4 with an all-zero key. All library versions must agree on
    /// this.
    pub(crate) fn of(item: &str) -> Self {
        const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

        let mut hash = SipHasher24::new().hash(item.as_bytes());
        let mut digits = [0; Self::BYTES];
        for digit in &mut digits {
            *digit = DIGITS[(hash % 62) as usize];
            hash /= 62;
        }
        Self::from_digits(&digits)
    }

    /// Maps the key to a uniformly distributed number. Each `salt` orders the keys differently.
    pub(crate) fn shuffled(self, salt: u64) -> u32 {
        // Multiplicative hashing: Knuth, "The Art of Computer Programming", section 6.4.
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

        let salted = self.0 ^ salt.wrapping_mul(MULTIPLIER);
        (salted.wrapping_mul(MULTIPLIER) >> 32) as u32
    }

    fn from_digits(digits: &[u8]) -> Self {
        Self(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
    }

    fn digits(self) -> impl Iterator<Item = char> {
        self.0.to_be_bytes().into_iter().skip(size_of::<u64>() - Self::BYTES).map(char::from)
    }
}

/// The items that a member wants to own, and the member's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claims {
    pub(crate) state: MemberState,
    /// `true` during the member's settling time.
    pub(crate) is_new: bool,
    /// A logical clock, which rises above all known stamps when the member adds a claim.
    pub(crate) stamp: u64,
    pub(crate) keys: BTreeSet<ItemKey>,
}

impl Claims {
    pub(crate) fn encode(&self) -> String {
        let age = if self.is_new { "new" } else { "settled" };

        let mut text = format!("{}.{age}.{}.", self.state, self.stamp);
        text.extend(self.keys.iter().flat_map(|key| key.digits()));
        text
    }

    /// Returns `None` if `text` is not in this format.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut parts = text.split('.');

        let name = parts.next()?;
        let state = MemberState::ALL.into_iter().find(|state| state.name() == name)?;
        let is_new = match parts.next()? {
            "new" => true,
            "settled" => false,
            _ => return None,
        };
        let stamp = parts.next()?.parse().ok()?;

        let digits = parts.next()?.as_bytes();
        if !digits.len().is_multiple_of(ItemKey::BYTES) || !digits.iter().all(u8::is_ascii_alphanumeric) {
            return None;
        }
        let keys = digits.chunks(ItemKey::BYTES).map(ItemKey::from_digits).collect();

        Some(Self { state, is_new, stamp, keys })
    }
}

/// Checks that decoded claims survive encoding and decoding.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_claims(bytes: &[u8]) -> bool {
    let Some(claims) = std::str::from_utf8(bytes).ok().and_then(Claims::decode) else { return false };
    assert_eq!(Claims::decode(&claims.encode()), Some(claims));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_encoding_is_stable_across_versions() {
        // The key of the empty item follows from SipHash's value 0x1e924b9d737700d7.
        let keys = [ItemKey::of("")].into();
        let claims = Claims { state: MemberState::Offering, is_new: true, stamp: 7, keys };

        assert_eq!(claims.encode(), "offering.new.7.dmuwEt");
        assert_eq!(Claims::decode("offering.new.7.dmuwEt.later"), Some(claims));
        assert_eq!(
            MemberState::ALL.map(MemberState::name),
            ["healthy", "offering", "probing", "full", "empty"]
        );
        assert!(!Claims::decode("healthy.settled.0.").unwrap().is_new);
    }

    #[test]
    fn malformed_claims_are_rejected() {
        for text in [
            "",
            "healthy.new.1",
            "tired.new.1.",
            "healthy.old.1.",
            "healthy.new.-1.",
            "healthy.new.1.abcde",
            "healthy.new.1.abcdé",
        ] {
            assert_eq!(Claims::decode(text), None, "{text}");
        }
    }
}
