//! Waiting for a change of an entry or of a queue.

use std::sync::Arc;

use leasehold_core::backend::{AttemptId, BackendError, Mode};
use zookeeper_client::SessionState;

use crate::connection::watches::{InitialState, NodeEvent, WatchKind};
use crate::connection::{Connection, session_lost, watch_retry};
use crate::queue::listing::Listing;
use crate::queue::reader::QueueReader;

/// Waits until an entry is deleted, or its mode or version differs.
pub(crate) async fn entry_changed(
    connection: &Connection,
    reader: &Arc<QueueReader>,
    attempt: AttemptId,
    mode: Mode,
    version: Option<u64>,
) -> Result<(), BackendError> {
    loop {
        let name = match reader.cache.newest().name_of(attempt) {
            Some(name) => name,
            None => match list_with_retry(connection, reader).await?.name_of(attempt) {
                Some(name) => name,
                None => return Ok(()),
            },
        };
        if name.mode != mode {
            return Ok(());
        }
        let kind = if version.is_some() { WatchKind::KnownEntry } else { WatchKind::Data };
        let watch = watch_retry::register_watch(connection, kind, &reader.path_of(&name)).await?;
        match watch.initial {
            InitialState::Node { changed } if version.is_none_or(|version| version == changed) => {}
            _ => return invalidate_cache(reader),
        }
        match watch_retry::wait_fired(connection, watch).await? {
            NodeEvent::Deleted => {
                reader.mark_deleted(attempt);
                return Ok(());
            }
            NodeEvent::DeletedAfterReconnect => return invalidate_cache(reader),
            // The node was replaced or its value changed. A new value matters only if `version` is
            // set. The next iteration decides.
            NodeEvent::Changed | NodeEvent::SessionEnded => {}
        }
    }
}

/// Waits until the queue's revision differs from `revision`.
pub(crate) async fn queue_changed(
    connection: &Connection,
    reader: &Arc<QueueReader>,
    revision: u64,
) -> Result<(), BackendError> {
    let directory = reader.directory();
    let watch =
        watch_retry::register_watch(connection, WatchKind::Children(directory.layout), &directory.path)
            .await?;
    let InitialState::Children(children) = &watch.initial else {
        // There is no directory. Revision 0 stands for this state, and any other means a change.
        if revision == 0 {
            let watch = watch_retry::register_watch(connection, WatchKind::Creation, &directory.path).await?;
            if matches!(watch.initial, InitialState::Absent) {
                watch_retry::wait_fired(connection, watch).await?;
            }
        }
        return invalidate_cache(reader);
    };
    let saturated = children.is_saturated();
    let now =
        if saturated { list_with_retry(connection, reader).await?.revision() } else { children.revision() };
    if now == revision {
        tokio::select! {
            biased;
            fired = watch_retry::wait_fired(connection, watch) => drop(fired?),
            // The server detects missed events by `pzxid`, which is stuck in a saturated directory.
            () = wait_reconnected(connection), if saturated => {}
        }
    }
    invalidate_cache(reader)
}

/// Makes the caller's next read bypass the cache.
fn invalidate_cache(reader: &QueueReader) -> Result<(), BackendError> {
    reader.cache.invalidate();
    Ok(())
}

/// Waits until the client has disconnected and reconnected.
async fn wait_reconnected(connection: &Connection) {
    let mut states = connection.states();
    states.state();
    while states.changed().await != SessionState::SyncConnected {}
}

/// Lists the queue, and retries without a timeout.
async fn list_with_retry(
    connection: &Connection,
    reader: &Arc<QueueReader>,
) -> Result<Arc<Listing>, BackendError> {
    let mut backoff = watch_retry::new_backoff();
    loop {
        let outcome = tokio::select! {
            biased;
            () = connection.wait_shutdown() => return Err(session_lost()),
            outcome = reader.list_shared() => outcome,
        };
        match outcome {
            Ok(listing) => return Ok(listing),
            Err(error) => watch_retry::wait_before_retry(connection, error, &mut backoff).await?,
        }
    }
}
