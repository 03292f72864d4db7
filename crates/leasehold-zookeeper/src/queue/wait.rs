//! Waiting for an entry or a queue to change.

use std::sync::Arc;

use leasehold_core::backend::{AttemptId, BackendError, Mode};

use crate::connection::polled_nodes::{self, Seen};
use crate::connection::watch_retry::WatchHandle;
use crate::connection::watches::{Budget, InitialState, NodeEvent, WatchKind};
use crate::connection::{Connection, session_lost, watch_retry};
use crate::layout::NodeName;
use crate::layout::listing::Listing;
use crate::queue::reader::QueueReader;

/// Why a caller that was waiting for an entry woke up.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WakeReason {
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
) -> Result<WakeReason, BackendError> {
    let Some(name) = find_node(connection, reader, attempt, mode).await? else {
        return Ok(WakeReason::Unknown);
    };

    let kind = if version.is_some() { WatchKind::VersionedEntry } else { WatchKind::Data };
    let path = reader.path_of(&name);
    loop {
        let watch = watch_retry::register_watch(connection, kind, &path).await?;
        let InitialState::Node { changed, owner, value_bytes } = watch.initial else {
            return Ok(WakeReason::Unknown);
        };
        if version.is_some_and(|version| version != changed) {
            return Ok(WakeReason::Unknown);
        }

        if !watch.registered.is_watched && polled_nodes::is_small(value_bytes) {
            drop(watch);
            polled_nodes::wait_changed(connection, &path, Seen::Data(changed), Some(kind.budget())).await;
            return Ok(WakeReason::Unknown);
        }

        match watch_retry::wait_fired(connection, watch).await? {
            NodeEvent::Deleted => return Ok(WakeReason::Deleted { owner }),
            NodeEvent::DeletedAfterReconnect => return Ok(WakeReason::Unknown),
            // The node was replaced or its value changed. A new value matters only if `version` is
            // set. The next iteration decides.
            NodeEvent::Changed | NodeEvent::SessionEnded => {}
        }
    }
}

/// Returns an attempt's node if it has `mode`. Lists the queue unless such a node is known.
async fn find_node(
    connection: &Connection,
    reader: &Arc<QueueReader>,
    attempt: AttemptId,
    mode: Mode,
) -> Result<Option<NodeName>, BackendError> {
    if let Some(name) = reader.known_name(attempt)
        && name.mode == mode
    {
        return Ok(Some(name));
    }

    let listing = list_with_retry(connection, reader).await?;
    Ok(listing.name_of(attempt).filter(|name| name.mode == mode))
}

/// Waits until the queue's revision differs from `revision`.
pub(crate) async fn queue_changed(
    connection: &Arc<Connection>,
    reader: &Arc<QueueReader>,
    revision: u64,
) -> Result<(), BackendError> {
    let directory = reader.directory();
    let kind = WatchKind::Children(directory.layout);
    let watch = watch_retry::register_watch(connection, kind, &directory.path).await?;

    let InitialState::Children(children) = &watch.initial else {
        // The directory doesn't exist, which we represent as revision 0. If the caller saw any
        // other revision, the queue has changed.
        if revision == 0 {
            let watch = watch_retry::register_watch(connection, WatchKind::Creation, &directory.path).await?;
            if matches!(watch.initial, InitialState::Absent) {
                children_changed(connection, watch, &directory.path, revision).await?;
            }
        }
        return Ok(());
    };

    let is_saturated = children.is_saturated();
    let current = if is_saturated {
        list_with_retry(connection, reader).await?.revision()
    } else {
        children.revision()
    };
    if current != revision {
        return Ok(());
    }

    tokio::select! {
        biased;
        changed = children_changed(connection, watch, &directory.path, revision) => changed?,
        // The server detects missed events using `pzxid`, which is stuck in a saturated
        // directory.
        () = connection.wait_reconnected(), if is_saturated => {}
    }
    Ok(())
}

/// Waits for a directory's watch to fire, or polls the directory if it didn't get one.
async fn children_changed(
    connection: &Arc<Connection>,
    watch: WatchHandle,
    path: &str,
    revision: u64,
) -> Result<(), BackendError> {
    if watch.registered.is_watched {
        watch_retry::wait_fired(connection, watch).await?;
    } else {
        drop(watch);
        polled_nodes::wait_changed(connection, path, Seen::Children(revision), Some(Budget::Waiters)).await;
    }
    Ok(())
}

/// Lists the queue, retrying without a timeout.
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
