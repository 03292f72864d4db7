//! A watch on a single entry.
//!
//! # Implementation
//!
//! The key is read each time the watch opens, and events report all later changes. Dropping the
//! future cancels the watch. A holder's watch waits for its
//! [turn](leasehold_core::backend::replica::WatchPacer), even after an interruption.

use std::future::pending;
use std::time::Duration;

use etcd_client::{GetOptions, KeyValue};
use futures_util::StreamExt;
use leasehold_core::backend::replica::WatchEvent;
use leasehold_core::backend::{BackendError, Backoff};
use tokio::time::sleep;

use crate::connection::Connection;
use crate::connection::watch_mux::KeyRange;
use crate::error::Idempotency;
use crate::keys;
use crate::queue::replica_source::ReplicaContext;

const WHAT: &str = "watching an entry";

/// Waits until the entry is deleted or `should_keep_waiting` returns `false`. The callback runs
/// whenever the entry's version may have changed.
///
/// # Errors
/// Fails if the session has ended or the service rejects a request.
pub(crate) async fn watch(
    replica_context: &ReplicaContext,
    key: &str,
    order: u64,
    is_urgent: bool,
    mut should_keep_waiting: impl FnMut(u64) -> bool,
) -> Result<(), BackendError> {
    let range = KeyRange { from: key.to_owned(), to: None, with_previous: false };
    loop {
        let urgent = async {
            if !is_urgent {
                pending::<()>().await;
            }
        };
        let mut turn = Some(replica_context.pacer.turn(urgent).await);
        let mut subscription = replica_context.watch_mux.watch(range.clone());

        loop {
            match subscription.next().await {
                Some(WatchEvent::Resync) => {
                    let version = read_version(&replica_context.connection, key, order).await?;
                    let Some(version) = version else { return Ok(()) };
                    let is_waiting = should_keep_waiting(version);
                    if !is_waiting {
                        return Ok(());
                    }

                    drop(turn.take());
                }
                Some(WatchEvent::Changed(response)) => {
                    for kv in response.events().iter().filter_map(|event| event.kv()) {
                        let Some(version) = version_of(kv, order) else { return Ok(()) };
                        let is_waiting = should_keep_waiting(version);
                        if !is_waiting {
                            return Ok(());
                        }
                    }
                }
                Some(WatchEvent::Interrupted) => break,
                Some(WatchEvent::Denied(error)) => return Err(error),
                None => return Err(BackendError::session_ended(WHAT)),
            }
        }
    }
}

/// Returns `None` for a deletion event, which has only the key, or if another entry reuses the key.
fn version_of(kv: &KeyValue, order: u64) -> Option<u64> {
    let is_same_entry = kv.version() > 0 && keys::revision(kv.create_revision()) == Some(order);
    if is_same_entry { keys::revision(kv.mod_revision()) } else { None }
}

/// Reads the entry's version, retrying on transient errors.
async fn read_version(connection: &Connection, key: &str, order: u64) -> Result<Option<u64>, BackendError> {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    loop {
        let read = connection.call(WHAT, Idempotency::ReadOnly, |server| {
            let mut kv = server.kv.clone();
            async move { kv.get(key, Some(GetOptions::new().with_keys_only())).await }
        });

        match read.await {
            Ok(response) => return Ok(response.kvs().first().and_then(|kv| version_of(kv, order))),
            Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
            Err(error) => return Err(error),
        }
    }
}
