//! Removing what a session left, where the client's session goes on.

use std::sync::Arc;

use leasehold_core::AttemptId;
use zookeeper_client::{Client, Error};

use crate::connection::wait_connected;
use crate::error;
use crate::queue::attempts::CreateStatus;
use crate::queue::layout::{Directory, NodeName};

/// Removes the entries of attempts; ends when they are gone or the client's session is, or when the server
/// refuses for good.
pub(crate) async fn remove_entries(client: Arc<Client>, left: Vec<(Directory, AttemptId, CreateStatus)>) {
    for (directory, attempt, status) in left {
        loop {
            if wait_connected(&client).await.is_err() {
                return;
            }
            match remove_entry(&client, &directory, attempt, status).await {
                // Deleting is idempotent, so doubt is resolved by doing it again on the next connection.
                Err(error) if !error::is_definite(&error) => continue,
                _ => break,
            }
        }
    }
}

async fn remove_entry(
    client: &Client,
    directory: &Directory,
    attempt: AttemptId,
    status: CreateStatus,
) -> Result<(), Error> {
    match status {
        CreateStatus::Created { name, .. } if delete(client, directory, &name).await? => Ok(()),
        _ => delete_attempt_nodes(client, directory, attempt).await.map(|_| ()),
    }
}

/// Removes every node of an attempt that exists, or that a creation handed to the client before can still
/// bring into being. Whether there was one.
pub(crate) async fn delete_attempt_nodes(
    client: &Client,
    directory: &Directory,
    attempt: AttemptId,
) -> Result<bool, Error> {
    client.sync(&directory.path).await?;
    let children = match client.list_children(&directory.path).await {
        Err(Error::NoNode) => return Ok(false),
        children => children?,
    };
    let mut any = false;
    for name in children.iter().filter_map(|child| directory.layout.parse_entry(child)) {
        if name.attempt == attempt {
            any |= delete(client, directory, &name).await?;
        }
    }
    Ok(any)
}

/// Removes a node; whether it was there.
pub(crate) async fn delete(client: &Client, directory: &Directory, name: &NodeName) -> Result<bool, Error> {
    match client.delete(&directory.path_of(name), None).await {
        Ok(()) => Ok(true),
        Err(Error::NoNode) => Ok(false),
        Err(error) => Err(error),
    }
}
