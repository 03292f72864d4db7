//! Changing the mode or the value of an entry.
//!
//! The value is the node's data. The mode is part of the node's name, so a mode change replaces the
//! node in a transaction. The new name keeps the sequence (the queue position) and the first
//! creation zxid (the order in the fencing token).
//!
//! The transaction starts by clearing the old node's data, which sends watchers a change event.
//! That way, a watcher whose first event is a deletion knows that the entry has left the queue. A
//! version is the zxid of the last change, so versions keep increasing across a replacement.

use futures::TryFutureExt;
use leasehold_core::backend::{BackendError, BackendErrorKind, UpdateEntry, UpdateEntryOutcome};
use zookeeper_client::{CreateMode, Error, MultiWriteResult, Stat};

use crate::client::transaction::{commit, incomplete_response_error};
use crate::connection::Request;
use crate::layout::listing::as_unsigned;
use crate::layout::{Layout, NodeName};
use crate::queue::ZooKeeperQueue;

pub(crate) async fn update_entry(
    queue: &ZooKeeperQueue,
    request: &Request<'_>,
    change: &UpdateEntry,
) -> Result<UpdateEntryOutcome, BackendError> {
    let layout = queue.directory.layout;
    if !layout.supports_entry_updates() {
        let message = format!(
            "an entry's value cannot be changed in {}, because waiters would then miss its deletion",
            layout.display_name()
        );
        return Err(BackendError::new(BackendErrorKind::Unsupported, message));
    }

    let mut found = queue.locate_entry(request, change.attempt).await?;
    while let Some(name) = found {
        match update_node(queue, request, change, &name).await? {
            NodeUpdate::Done { version } => return Ok(UpdateEntryOutcome::Done { version }),
            NodeUpdate::VersionDiffers => return Ok(UpdateEntryOutcome::VersionDiffers),
            NodeUpdate::Gone => found = queue.find_replacement(request, name).await?,
        }
    }

    let message = format!("the attempt {} has no entry", change.attempt);
    Err(BackendError::new(BackendErrorKind::NoEntry, message))
}

/// The outcome of changing a single node.
enum NodeUpdate {
    /// The entry was changed, and now has this version.
    Done { version: u64 },
    /// The node does not have the expected version.
    VersionDiffers,
    /// The node was deleted, or replaced by another mode change.
    Gone,
}

impl NodeUpdate {
    fn of_reply(request: &Request<'_>, reply: Result<Stat, Error>) -> Result<Self, BackendError> {
        match reply {
            Ok(stat) => Ok(Self::Done { version: as_unsigned(stat.mzxid) }),
            Err(Error::BadVersion) => Ok(Self::VersionDiffers),
            Err(Error::NoNode) => Ok(Self::Gone),
            Err(error) => Err(request.write_error(error)),
        }
    }
}

async fn update_node(
    queue: &ZooKeeperQueue,
    request: &Request<'_>,
    change: &UpdateEntry,
    name: &NodeName,
) -> Result<NodeUpdate, BackendError> {
    let layout = queue.directory.layout;
    let changes_mode = name.mode != change.mode;
    if changes_mode && layout != Layout::Native {
        let message = format!("an entry's mode cannot be changed in {}", layout.display_name());
        return Err(BackendError::new(BackendErrorKind::Unsupported, message));
    }

    // We can set the value without reading first if the change is unconditional.
    if !changes_mode && change.if_version.is_none() {
        let reply = set_value(queue, request, change, name, None).await;
        return NodeUpdate::of_reply(request, reply);
    }

    let path = queue.path_of(name);
    let Some(stat) = request.read(request.client().check_stat(&path)).await? else {
        return Ok(NodeUpdate::Gone);
    };

    let data_version = match change.if_version {
        Some(expected) if as_unsigned(stat.mzxid) != expected => return Ok(NodeUpdate::VersionDiffers),
        Some(_) => Some(stat.version),
        None => None,
    };
    if changes_mode && stat.ephemeral_owner != queue.connection.session_id() {
        let message = "the mode of another session's entry cannot be changed";
        return Err(BackendError::new(BackendErrorKind::Unsupported, message));
    }

    let reply = if changes_mode {
        replace_node(queue, request, change, name, &stat, data_version).await
    } else {
        set_value(queue, request, change, name, data_version).await
    };
    NodeUpdate::of_reply(request, reply)
}

async fn set_value(
    queue: &ZooKeeperQueue,
    request: &Request<'_>,
    change: &UpdateEntry,
    name: &NodeName,
    data_version: Option<i32>,
) -> Result<Stat, Error> {
    let path = queue.path_of(name);
    request.write(request.client().set_data(&path, &change.value, data_version)).await
}

/// Replaces the node to put the new mode in its name.
async fn replace_node(
    queue: &ZooKeeperQueue,
    request: &Request<'_>,
    change: &UpdateEntry,
    name: &NodeName,
    stat: &Stat,
    data_version: Option<i32>,
) -> Result<Stat, Error> {
    let origin = name.original_zxid.unwrap_or(stat.czxid);
    let new = NodeName { mode: change.mode, original_zxid: Some(origin), ..*name };
    let old_path = queue.path_of(name);
    let new_path = queue.path_of(&new);

    let committed = commit(request.client(), |writer| {
        // Makes watchers see a change instead of a deletion.
        writer.add_set_data(&old_path, &[], data_version)?;
        writer.add_delete(&old_path, None)?;
        writer.add_create(&new_path, &[], &queue.connection.create_options(CreateMode::Ephemeral))?;
        // Set the value separately to get the exact version of this change. Servers before 3.9
        // don't return the stat for a node created in a transaction.
        writer.add_set_data(&new_path, &change.value, None)
    });
    let results = request.write(committed.map_err(Error::from)).await?;

    queue.connection.attempts.set_replaced(new, as_unsigned(origin));
    match results.last() {
        Some(MultiWriteResult::SetData { stat }) => Ok(*stat),
        _ => Err(incomplete_response_error()),
    }
}
