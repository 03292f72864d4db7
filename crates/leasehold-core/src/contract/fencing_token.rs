//! Fencing tokens.

use std::fmt;
use std::str::FromStr;

/// A number that strictly increases each time a given lock is granted.
///
/// Fencing tokens stop a former holder from doing damage after a pause or a network partition. No
/// lease-based lock can provide that protection on its own (Kleppmann, "How to do distributed
/// locking", 2016). Pass the token along whenever you access the protected resource. The resource
/// must durably store the highest token it has seen and reject reads and writes that carry a lower
/// one. The [`fencing`](crate::fencing) module shows how to implement that check.
///
/// Tokens keep increasing as long as the service doesn't lose data. Check
/// [`durable_tokens`](crate::backend::Capabilities::durable_tokens) to find out whether they keep
/// increasing across restarts and failovers. See [`RwLock`](crate::RwLock) and
/// [`SemaphorePermit`](crate::SemaphorePermit) for how tokens work when there are several holders
/// at once.
///
/// A token is 128 bits long and has three parts:
///
/// - The *epoch* (32 bits) is set by an operator. If the service's numbering restarts because you
///   restored a backup or migrated to another service, raise the epoch so that tokens keep
///   increasing.
/// - The *order* (64 bits) is a sequence number that comes from the backend.
/// - The *sub-order* (32 bits) increases when the lock passes between tasks without the service
///   being involved.
///
/// The text and byte encodings have a fixed width and sort in the same order as the tokens. With
/// the `serde` feature, a token is serialised as a string, because many JSON parsers round large
/// numbers.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::FencingToken;
/// let token = FencingToken::new(0, 4711, 0);
/// assert_eq!(token.to_string(), "00000000000000000000126700000000");
/// assert_eq!(format!("{token:?}"), token.to_string());
/// assert_eq!(token.to_string().parse(), Ok(token));
/// assert!(token < FencingToken::new(1, 1, 0), "a raised epoch beats every older order");
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(u128);

impl FencingToken {
    /// Creates a token from its parts.
    pub const fn new(epoch: u32, order: u64, sub_order: u32) -> Self {
        Self((epoch as u128) << 96 | (order as u128) << 32 | sub_order as u128)
    }

    /// Returns the epoch set by the operator.
    pub fn epoch(self) -> u32 {
        (self.0 >> 96) as u32
    }

    /// Returns the order, the part of the token that comes from the backend. It is an etcd
    /// revision, a ZooKeeper transaction id, or the value of a counter.
    pub fn order(self) -> u64 {
        (self.0 >> 32) as u64
    }

    /// Returns the sub-order, which distinguishes successive holders that share one queue entry.
    pub fn sub_order(self) -> u32 {
        self.0 as u32
    }

    /// Returns just the token's [order](FencingToken::order), for resources that can only store
    /// 64-bit integers.
    ///
    /// The conversion preserves the ordering of tokens. Returns `None` if the epoch
    /// or sub-order is non-zero, or if the order doesn't fit in an `i64`.
    pub fn as_i64(self) -> Option<i64> {
        if self.epoch() == 0 && self.sub_order() == 0 { i64::try_from(self.order()).ok() } else { None }
    }

    /// Encodes the token as 16 big-endian bytes, preserving its sort order.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Decodes the output of [`FencingToken::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error returned when a string is not a valid [`FencingToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a fencing token must be 32 lower-case hexadecimal digits")]
pub struct ParseTokenError;

impl FromStr for FencingToken {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let token = u128::from_str_radix(text, 16).map(Self).map_err(|_| ParseTokenError)?;
        if token.to_string() == text { Ok(token) } else { Err(ParseTokenError) }
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for FencingToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for FencingToken {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_byte_encodings_preserve_token_order() {
        let parts = [0, 1, 9, 10, 255, u32::MAX];
        let mut tokens = Vec::new();
        for epoch in parts {
            for order in [0, 1, 99, 100, u64::from(u32::MAX), u64::MAX] {
                tokens.extend(parts.map(|sub| FencingToken::new(epoch, order, sub)));
            }
        }

        assert!(tokens.is_sorted());
        for pair in tokens.windows(2) {
            assert!(pair[0].to_string() < pair[1].to_string());
            assert!(pair[0].to_bytes() < pair[1].to_bytes());
        }

        for token in tokens {
            assert_eq!(FencingToken::new(token.epoch(), token.order(), token.sub_order()), token);
            assert_eq!(token.to_string().parse(), Ok(token));
            assert_eq!(FencingToken::from_bytes(token.to_bytes()), token);
        }
    }

    #[test]
    fn as_i64_returns_none_if_the_token_does_not_fit() {
        assert_eq!(FencingToken::new(0, 7, 0).as_i64(), Some(7));
        assert_eq!(FencingToken::new(0, u64::MAX, 0).as_i64(), None);
        assert_eq!(FencingToken::new(1, 7, 0).as_i64(), None);
        assert_eq!(FencingToken::new(0, 7, 1).as_i64(), None);
    }

    #[test]
    fn malformed_token_text_is_rejected() {
        for bad in ["", "7", "+0000000000000000000126700000000", &"A".repeat(32), &"0".repeat(33)] {
            assert_eq!(bad.parse::<FencingToken>(), Err(ParseTokenError), "{bad}");
        }
    }
}
