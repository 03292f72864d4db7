//! The highest fencing tokens accepted by a resource.

use std::fmt;
use std::str::FromStr;

use crate::contract::fencing_token::FencingToken;

/// The state that a protected resource keeps in order to reject stale fencing tokens.
///
/// Store a `Fence` next to your data and check every request against it. The fence remembers the
/// highest exclusive token and the highest shared token it has accepted. These two values are
/// called its *marks*.
///
/// - A token from an exclusive holder (a mutex holder, writer or leader) is rejected if it is lower
///   than either mark.
/// - A token from a shared holder (a reader) is only rejected if it is lower than the exclusive
///   mark, because readers don't exclude each other.
///
/// Accepting a token raises the corresponding mark, while rejecting one leaves the fence unchanged.
/// Which check to use depends on how the lock is *held*, not on the kind of access: a writer uses
/// the [exclusive check](Fence::check_exclusive) even when it is only reading. A writer that
/// downgrades to a read lock keeps its token but switches to the [shared
/// check](Fence::check_shared).
///
/// The resource must store the fence as durably as its data, and update both atomically before it
/// replies to a request. This applies even to reads, because a read can raise a mark. See the
/// [module documentation](crate::fencing) for how to do this in a database or object store, and for
/// the limits of fencing.
///
/// You can store a fence as text or as bytes. Both encodings have a fixed width. Because marks
/// never decrease, a newer version of a fence sorts after an older one in either encoding.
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
    /// The length of a fence when encoded as text (two tokens joined by a hyphen).
    pub const TEXT_LEN: usize = 65;

    /// Creates an empty fence, which accepts whichever token it sees first.
    ///
    /// Do not use this to replace a missing or unreadable fence: stale tokens would be accepted
    /// again.
    pub const fn new() -> Self {
        Self { exclusive: LOWEST, shared: LOWEST }
    }

    /// Checks an exclusive holder's token and raises the exclusive mark.
    ///
    /// # Errors
    /// Returns [`StaleToken`] if the fence has already accepted a higher token, whether exclusive
    /// or shared.
    pub fn check_exclusive(&mut self, token: FencingToken) -> Result<(), StaleToken> {
        admit(token, self.exclusive.max(self.shared))?;
        self.exclusive = token;
        Ok(())
    }

    /// Checks a shared holder's token and raises the shared mark.
    ///
    /// # Errors
    /// Returns [`StaleToken`] if the fence has already accepted a higher exclusive token.
    pub fn check_shared(&mut self, token: FencingToken) -> Result<(), StaleToken> {
        admit(token, self.exclusive)?;
        self.shared = self.shared.max(token);
        Ok(())
    }

    /// Moves the fence from an old lock to a new one, both of which you must hold exclusively.
    ///
    /// This checks the old lock's token, `from`, and then raises the exclusive mark to the new
    /// lock's token, `to`. The new lock must have a higher epoch, so that all of the old lock's
    /// tokens are rejected from then on.
    ///
    /// # Errors
    /// Returns [`StaleToken`] if either `from` or `to` is lower than a token that the fence has
    /// already accepted. The fence is then left unchanged.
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

/// The error returned when text or bytes cannot be parsed as a [`Fence`].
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

/// Decodes a fence from a byte slice, such as one read from a database column or a file.
impl TryFrom<&[u8]> for Fence {
    type Error = ParseFenceError;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        bytes.try_into().map(Self::from_bytes).map_err(|_| ParseFenceError)
    }
}

/// The error returned when a resource rejects an access because it has seen a higher token.
///
/// This means that you have lost the lock and it has been granted to someone else. Your token will
/// never be accepted again. You can either give up or acquire the lock again. If you reacquire it,
/// reread the data before you continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("stale fencing token: {token} is lower than {highest}, which the resource has seen")]
pub struct StaleToken {
    /// The token that was rejected.
    pub token: FencingToken,
    /// The highest conflicting token accepted by the resource.
    pub highest: FencingToken,
}

impl StaleToken {
    /// The SQLSTATE that the [PostgreSQL fence](crate::fencing#in-postgresql) raises for a stale
    /// token.
    pub const SQLSTATE: &'static str = "LH001";

    /// Converts an error from the [PostgreSQL fence](crate::fencing#in-postgresql) into a
    /// `StaleToken`, or returns `None` if the error is about something else.
    ///
    /// This works with any database driver. With `tokio-postgres`, pass the `DbError`'s
    /// `code().code()` and `message()`. With `sqlx`, pass the `DatabaseError`'s `code()` and
    /// `message()`.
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
