//! The highest fencing tokens accepted by a resource.

use std::fmt;
use std::str::FromStr;

use crate::contract::fencing_token::FencingToken;

/// The state with which a protected resource accepts or rejects fencing tokens.
///
/// A fence has two *marks*: the highest accepted exclusive token and the highest accepted shared
/// token.
///
/// - The token of an exclusive hold (mutex, writer, leader) is rejected if lower than either mark.
/// - The token of a shared hold (reader) is rejected if lower than the exclusive mark. Readers do
///   not exclude each other.
///
/// An accepted token raises its mark. A rejected token changes nothing. Choose the check by how the
/// lock is *held*, not by the kind of access: a writer checks [exclusively](Fence::check_exclusive)
/// even for a read. A downgraded hold keeps its token and checks as [shared](Fence::check_shared).
///
/// The resource must store the fence as durably as its data, and update both atomically before
/// replying. This also applies to a read that raises a mark. The [module](crate::fencing)
/// documentation covers databases, object stores and the limits of a fence.
///
/// The text and byte forms have a fixed width. Marks never decrease, so a later state sorts after
/// an earlier state in both forms.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::FencingToken;
/// use leasehold::fencing::Fence;
///
/// let [reader, other_reader, writer] = [5, 6, 7].map(|order| FencingToken::new(0, order, 0));
/// let mut fence = Fence::new();
/// fence.check_shared(other_reader)?;
/// fence.check_shared(reader)?; // a lower token, but still a valid reader
/// fence.check_exclusive(writer)?;
/// assert!(fence.check_shared(reader).is_err(), "the writer has replaced the readers");
///
/// let stored = fence.to_string();
/// assert_eq!(stored.parse(), Ok(fence));
/// # Ok::<(), leasehold::fencing::StaleToken>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fence {
    exclusive: FencingToken,
    shared: FencingToken,
}

const LOWEST: FencingToken = FencingToken::new(0, 0, 0);

impl Fence {
    /// The length of the text: two tokens and a hyphen.
    pub const TEXT_LEN: usize = 65;

    /// Creates a fence that accepts any first token.
    ///
    /// Do not use this to replace a missing or unreadable fence: stale tokens would be accepted
    /// again.
    pub const fn new() -> Self {
        Self { exclusive: LOWEST, shared: LOWEST }
    }

    /// Checks an access under an exclusive hold, and raises the exclusive mark.
    ///
    /// # Errors
    /// [`StaleToken`] if a higher token, exclusive or shared, was accepted before.
    pub fn check_exclusive(&mut self, token: FencingToken) -> Result<(), StaleToken> {
        admit(token, self.exclusive.max(self.shared))?;
        self.exclusive = token;
        Ok(())
    }

    /// Checks an access under a shared hold, and raises the shared mark.
    ///
    /// # Errors
    /// [`StaleToken`] if a higher exclusive token was accepted before.
    pub fn check_shared(&mut self, token: FencingToken) -> Result<(), StaleToken> {
        admit(token, self.exclusive)?;
        self.shared = self.shared.max(token);
        Ok(())
    }

    /// Moves the fence from an old lock to a new lock. The caller must hold both exclusively.
    ///
    /// Checks `from`, the old lock's token, and raises the exclusive mark to `to`, the new lock's
    /// token. The new lock must have a higher epoch, so all tokens of the old lock are rejected
    /// afterwards.
    ///
    /// # Errors
    /// [`StaleToken`] if a token higher than `from` or `to` was accepted before. The fence is then
    /// unchanged.
    pub fn hand_over(&mut self, from: FencingToken, to: FencingToken) -> Result<(), StaleToken> {
        admit(from, self.exclusive.max(self.shared))?;
        self.check_exclusive(to)
    }

    /// Returns the highest accepted exclusive token, or all zeros if there is none.
    pub fn exclusive(self) -> FencingToken {
        self.exclusive
    }

    /// Returns the highest accepted shared token, or all zeros if there is none.
    pub fn shared(self) -> FencingToken {
        self.shared
    }

    /// Encodes the fence as 32 bytes: the exclusive mark, then the shared mark.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        let (exclusive, shared) = bytes.split_at_mut(16);
        exclusive.copy_from_slice(&self.exclusive.to_bytes());
        shared.copy_from_slice(&self.shared.to_bytes());
        bytes
    }

    /// Decodes the output of [`Fence::to_bytes`].
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let mut exclusive = [0; 16];
        let mut shared = [0; 16];
        exclusive.copy_from_slice(&bytes[..16]);
        shared.copy_from_slice(&bytes[16..]);
        Self { exclusive: FencingToken::from_bytes(exclusive), shared: FencingToken::from_bytes(shared) }
    }
}

fn admit(token: FencingToken, highest: FencingToken) -> Result<(), StaleToken> {
    if token < highest { Err(StaleToken { token, highest }) } else { Ok(()) }
}

impl Default for Fence {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.exclusive, self.shared)
    }
}

/// The error for text or bytes that are not a valid [`Fence`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid fence: expected two hyphen-separated tokens of 32 lower-case hexadecimal digits, or 32 bytes"
)]
pub struct ParseFenceError;

impl FromStr for Fence {
    type Err = ParseFenceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (exclusive, shared) = text.split_once('-').ok_or(ParseFenceError)?;
        let token = |text: &str| text.parse().map_err(|_| ParseFenceError);
        Ok(Self { exclusive: token(exclusive)?, shared: token(shared)? })
    }
}

/// Decodes a slice, for example from a column or a file.
impl TryFrom<&[u8]> for Fence {
    type Error = ParseFenceError;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        bytes.try_into().map(Self::from_bytes).map_err(|_| ParseFenceError)
    }
}

/// The error for a rejected access. The resource has seen a higher token, so the lock was lost and
/// granted to another holder.
///
/// The token will never be accepted again. Stop, or acquire the lock again and start with a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("stale fencing token: {token} is lower than {highest}, which the resource has seen")]
pub struct StaleToken {
    /// The token of the access.
    pub token: FencingToken,
    /// The highest conflicting token accepted by the resource.
    pub highest: FencingToken,
}

impl StaleToken {
    /// The SQLSTATE with which the [fence in PostgreSQL](crate::fencing#in-postgresql) rejects a
    /// stale token.
    pub const SQLSTATE: &'static str = "LH001";

    /// Converts an error of the [fence in PostgreSQL](crate::fencing#in-postgresql). Returns `None`
    /// unless the error reports a stale token.
    ///
    /// Every driver provides the two arguments. With `tokio-postgres`, pass `code().code()` and
    /// `message()` of the `DbError`. With `sqlx`, pass `code()` and `message()` of the
    /// `DatabaseError`.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// use leasehold::fencing::StaleToken;
    ///
    /// let message = "stale fencing token: 00000000000000000000002100000000 is lower than \
    ///     00000000000000000000002200000000, which the fence 'report' has seen";
    /// let stale = StaleToken::from_sql_error("LH001", message).unwrap();
    /// assert_eq!((stale.token.order(), stale.highest.order()), (33, 34));
    /// assert_eq!(StaleToken::from_sql_error("40001", "could not serialize access"), None);
    /// ```
    pub fn from_sql_error(sqlstate: &str, message: &str) -> Option<Self> {
        if sqlstate != Self::SQLSTATE {
            return None;
        }

        let mut tokens = message.split([' ', ',']).filter_map(|word| word.parse().ok());
        Some(Self { token: tokens.next()?, highest: tokens.next()? })
    }
}

#[cfg(test)]
mod tests;
