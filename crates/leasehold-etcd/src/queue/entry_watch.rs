//! A watch over one entry by itself.
//!
//! # Implementation
//!
//! Whenever the watch is open, anew or again, the key is read; from then on the events tell. Dropped at any await, it takes the watch
//! along.

use std::time::Duration;

use etcd_client::{GetOptions, KeyValue};
use futures_util::StreamExt;
use leasehold_core::replica::WatchEvent;
use leasehold_core::{BackendError, Backoff};
use tokio::time::sleep;

use crate::connection::Connection;
use crate::connection::watch_mux::KeyRange;
use crate::error::Idempotency;
use crate::queue::keys;
use crate::queue::replica_source::ReplicaContext;

const WHAT: &str = "watch over an entry";

/// Tells the version of an entry, by its key and its order, as often as it may have changed, and resolves when it is gone.
///
/// # Errors
/// The session is over, or the service refuses.
pub(crate) async fn wait_deleted(
    replica_context: &ReplicaContext,
    key: &str,
    order: u64,
    mut on_version: impl FnMut(u64),
) -> Result<(), BackendError> {
    let mut subscription =
        replica_context.watch_mux.watch(KeyRange { from: key.to_owned(), to: None, with_previous: false });
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    loop {
        match subscription.next().await {
            Some(WatchEvent::Resync) => loop {
                match read_version(&replica_context.connection, key, order).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(version)) => break on_version(version),
                    Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                    Err(error) => return Err(error),
                }
            },
            Some(WatchEvent::Changed(response)) => {
                for kv in response.events().iter().filter_map(|event| event.kv()) {
                    match version_of(kv, order) {
                        Some(version) => on_version(version),
                        None => return Ok(()),
                    }
                }
            }
            Some(WatchEvent::Denied(error)) => return Err(error),
            None => return Err(BackendError::session_ended(WHAT)),
        }
    }
}

/// `None` if it is a removal, which shows the key alone, or the key is another entry's by now.
fn version_of(kv: &KeyValue, order: u64) -> Option<u64> {
    let is_it = kv.version() > 0 && keys::revision(kv.create_revision()) == Some(order);
    keys::revision(kv.mod_revision()).filter(|_| is_it)
}

async fn read_version(connection: &Connection, key: &str, order: u64) -> Result<Option<u64>, BackendError> {
    let response = connection
        .call(WHAT, Idempotency::ReadOnly, |server| {
            let mut kv = server.kv.clone();
            async move { kv.get(key, Some(GetOptions::new().with_keys_only())).await }
        })
        .await?;
    Ok(response.kvs().first().and_then(|kv| version_of(kv, order)))
}
