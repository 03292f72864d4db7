//! Waiting for a change of an entry or of a queue.

use std::sync::Arc;

use leasehold_core::backend::{AttemptId, BackendError, Mode};
use zookeeper_client::SessionState;

use crate::connection::watches::{InitialState, NodeEvent, WatchKind};
use crate::connection::{Connection, session_lost, watch_retry};
use crate::queue::layout::NodeName;
use crate::queue::listing::Listing;
use crate::queue::polled_entries;
use crate::queue::reader::QueueReader;

/// The reason why a wait for an entry has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EntryChange {
    /// An event has reported that the entry left the queue. `owner` is the entry's session.
    Deleted { owner: i64 },
    /// The entry was changed, replaced or deleted.
    Unknown,
}

/// Waits until an entry is deleted, or its mode or version differs.
pub(crate) async fn entry_changed(
    connection: &Arc<Connection>,
    reader: &Arc<QueueReader>,
    attempt: AttemptId,
    mode: Mode,
    version: Option<u64>,
) -> Result<EntryChange, BackendError> {
    let has_mode = |name: &NodeName| name.mode == mode;
    let name = match reader.known_name(attempt).filter(has_mode) {
        None => list_with_retry(connection, reader).await?.name_of(attempt).filter(has_mode),
        known => known,
    };
    let Some(name) = name else { return Ok(EntryChange::Unknown) };
    let kind = if version.is_some() { WatchKind::KnownEntry } else { WatchKind::Data };
    let path = reader.path_of(&name);
    loop {
        let watch = watch_retry::register_watch(connection, kind, &path).await?;
        let InitialState::Node { changed, owner, value_bytes } = watch.initial else {
            return Ok(EntryChange::Unknown);
        };
        if version.is_some_and(|version| version != changed) {
            return Ok(EntryChange::Unknown);
        }

        if !watch.registered.is_watched && value_bytes <= polled_entries::MAX_VALUE_BYTES {
            drop(watch);
            polled_entries::wait_changed(connection, kind, path, changed).await;
            return Ok(EntryChange::Unknown);
        }

        match watch_retry::wait_fired(connection, watch).await? {
            NodeEvent::Deleted => return Ok(EntryChange::Deleted { owner }),
            NodeEvent::DeletedAfterReconnect => return Ok(EntryChange::Unknown),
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
        return Ok(());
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
    Ok(())
}

/// Waits until the client has disconnected and reconnected.
async fn wait_reconnected(connection: &Connection) {
    let mut states = connection.states();
    states.state();
    while states.changed().await != SessionState::SyncConnected {}
}

/// Lists the queue, and retries without a timeout.
pub(crate) async fn list_with_retry(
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
