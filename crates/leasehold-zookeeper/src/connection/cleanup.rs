//! Deletion of entries while the ZooKeeper session stays open.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::AttemptId;
use zookeeper_client::{Client, Error};

use crate::client::{NoOp, wait_connected};
use crate::connection::attempts::CreateStatus;
use crate::error;
use crate::layout::{Directory, NodeName};

/// The delay before retrying a failed deletion.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// After this many unexpected errors in a row, we assume that the client's task died with the
/// application's runtime. Such a client appears connected but fails every request immediately.
const MAX_UNEXPECTED_ERRORS: u32 = 5;

/// Deletes the attempts' entries. Retries each deletion until the outcome is definite or the
/// client's session ends.
pub(crate) async fn remove_entries(client: Arc<Client>, left: Vec<(Directory, AttemptId, CreateStatus)>) {
    for (directory, attempt, status) in left {
        let mut unexpected = 0;
        loop {
            if unexpected == MAX_UNEXPECTED_ERRORS {
                return;
            }
            let Ok(()) = wait_connected(&client).await else { return };

            match delete_entry(&client, &directory, attempt, status.name()).await {
                Err(Error::UnexpectedError(_)) => unexpected += 1,
                // Deletion is idempotent, so retry on the next connection.
                Err(error) if !error::is_definite(&error) => unexpected = 0,
                _ => break,
            }

            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Deletes an attempt's entry. Searches for it unless `known_node` exists. Returns `true` if the
/// entry existed.
async fn delete_entry(
    client: &Client,
    directory: &Directory,
    attempt: AttemptId,
    known_node: Option<NodeName>,
) -> Result<bool, Error> {
    if let Some(name) = known_node {
        let existed = delete(client, directory, &name).await?;
        if existed {
            return Ok(true);
        }
    }

    // If a mode change has replaced the known node, the search finds the replacement.
    delete_attempt_nodes(client, directory, attempt).await
}

/// Deletes all of an attempt's nodes, including those from pending create requests. Returns `true`
/// if any existed.
pub(crate) async fn delete_attempt_nodes(
    client: &Client,
    directory: &Directory,
    attempt: AttemptId,
) -> Result<bool, Error> {
    NoOp::Transaction.send(client, &directory.path).await?;

    let mut any_existed = false;
    let mut missed = Vec::new();
    loop {
        let children = match client.list_children(&directory.path).await {
            Err(Error::NoNode) => return Ok(any_existed),
            children => children?,
        };

        let missed_before = missed.len();
        let names = children.iter().filter_map(|child| directory.layout.parse_entry(child));
        for name in names.filter(|name| name.attempt == attempt) {
            let existed = delete(client, directory, &name).await?;
            if existed {
                any_existed = true;
            } else if !missed.contains(&name) {
                missed.push(name);
            }
        }

        // A node that vanished after the listing may have been replaced by a mode change, so look
        // again. Each name counts only once, because a diverged server can list a node forever.
        if missed.len() == missed_before {
            return Ok(any_existed);
        }
    }
}

/// Deletes a node. Returns `true` if the node existed.
pub(crate) async fn delete(client: &Client, directory: &Directory, name: &NodeName) -> Result<bool, Error> {
    match client.delete(&directory.path_of(name), None).await {
        Ok(()) => Ok(true),
        Err(Error::NoNode) => Ok(false),
        Err(error) => Err(error),
    }
}
