//! The requests of a read-only connection.

use std::time::Duration;

use async_trait::async_trait;

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::queue::Entry;
use crate::contract::session::VersionedValue;

/// The pause between two reads of an awaited queue or register.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The requests of a read-only connection to a namespace.
///
/// A method has the contract of the method with the same name in
/// [`Session`](crate::backend::Session) or [`Queue`](crate::backend::Queue). No method changes the
/// service's data, so the entries of expired sessions are hidden instead of removed.
///
/// # Errors
/// The general kinds. After `SessionLost`, the engine opens a new reader.
///
/// # Cancel safety
/// Dropping a future must have no effect.
#[async_trait]
pub trait Reader: Send + Sync + 'static {
    /// Lists the non-empty queues with a last segment that starts with `prefix`. The result may
    /// have any order, and repetitions.
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError>;

    /// Reads the entries of a queue, in order.
    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError>;

    /// Reads a register.
    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError>;

    /// Lists the next registers of a kind.
    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError>;

    /// Ends the connection, if the service expects more than a closed socket.
    async fn close(&self) {}
}
