//! The requests that a read-only connection can make.

use std::future::pending;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::sleep;

use crate::backend::register_polling::poll_registers;
use crate::contract::backend_error::BackendError;
use crate::contract::batch::{BatchAnswer, BatchRead, Fingerprint};
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::queue::Entry;
use crate::contract::register_feed::{Followed, ReportRegisters};
use crate::contract::session::{Session, VersionedValue};

/// How often to poll a queue or register that someone is waiting on.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Read-only access to a namespace.
///
/// Each method follows the same contract as its counterpart in [`Session`] or
/// [`Queue`](crate::backend::Queue). None of them may change the service's data, so entries from
/// expired sessions are hidden rather than removed. If only a write can prove that an answer is
/// current, get as close as you can without one.
///
/// # Errors
/// Methods fail with the general errors listed under `Session`. After `SessionLost`, the engine
/// opens a new reader.
///
/// # Cancel safety
/// Dropping a future must have no effect.
#[async_trait]
pub trait Reader: Send + Sync + 'static {
    /// Lists the non-empty queues whose last segment starts with `prefix`. The result may be in any
    /// order and may contain duplicates.
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError>;

    /// Reads the entries of a queue, in order.
    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError>;

    /// Reads a register.
    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError>;

    /// Answers several reads at once. By default, the engine sends them separately.
    async fn read_batch(&self, _reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        Ok(Vec::new())
    }

    /// Returns `true` if a register still has the given fingerprint. By default, this downloads the
    /// value.
    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        Ok(seen.matches(self.read(register).await?.as_ref()))
    }

    /// Lists the next page of registers of the given kind.
    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError>;

    /// Waits until the register's version differs from `seen`. By default, this polls twice per
    /// second.
    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError> {
        loop {
            sleep(POLL_INTERVAL).await;

            match self.register_matches(register, &Fingerprint::of_version(seen)).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Follows the registers under a prefix. By default, this [polls](poll_registers) them through
    /// `session`, which is the session that uses this reader.
    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        poll_registers(session, followed, report).await
    }

    /// Waits for the reader to reconnect, after which the engine reads large registers again. You
    /// only need this if `register_matches` ignores the prefix.
    async fn wait_reconnected(&self) {
        pending().await
    }

    /// Closes the connection cleanly, for services where closing the socket is not enough.
    async fn close(&self) {}
}
