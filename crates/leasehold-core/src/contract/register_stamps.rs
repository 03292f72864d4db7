//! Lets a store say which registers have changed, without sending their values.

use async_trait::async_trait;

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::{KeyKind, Namespace};

/// A service that keeps its keys sorted, and can list their [stamps](RegisterStamp).
///
/// Implement this to use [`poll_changed_registers`](crate::backend::poll_changed_registers).
///
/// # Cancel safety
/// Dropping a future has no effect.
#[async_trait]
pub trait StampSource: Sync {
    /// Returns the session's namespace.
    fn namespace(&self) -> &Namespace;

    /// Returns a number that changes whenever the service may have reused a stamp for another
    /// value, such as the number of connections made so far.
    fn generation(&self) -> u64;

    /// Lists the first keys in a range. Returns `None` if their digest is the known one.
    ///
    /// The listing must be as recent as a [`read`](crate::backend::Session::read).
    async fn stamps(&self, range: StampRange<'_>) -> Result<Option<StampListing>, BackendError>;
}

/// A request for the stamps in a range of keys.
///
/// Keys don't include the [prefix](crate::backend::KeyPath::prefix) for their kind. They are
/// compared byte by byte.
#[derive(Debug, Clone, Copy)]
pub struct StampRange<'a> {
    /// The kind of the registers.
    pub kind: KeyKind,
    /// The range starts after this key.
    pub after: &'a [u8],
    /// The range ends with this key, which need not exist.
    pub last: &'a [u8],
    /// The number of keys to return, unless the range has fewer.
    pub limit: usize,
    /// The digest of an earlier listing, or an empty string.
    pub known_digest: &'a str,
}

/// The answer to a [`StampRange`].
#[derive(Debug, Clone, Default)]
pub struct StampListing {
    /// The keys in sorted order, including any that aren't in leasehold's format.
    pub stamps: Vec<(Vec<u8>, RegisterStamp)>,
    /// A hash of these keys and stamps, or an empty string if the service can't compute one.
    pub digest: String,
}

/// Identifies the last write to a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterStamp {
    /// The version, or 0 if the key has none that can be read.
    pub version: u64,
    /// Anything that tells apart two writes with the same version. It may be empty.
    pub write_id: String,
}
