//! Waiting for a single register to change.
//!
//! # Implementation
//!
//! 1. A register gets a one-shot watch of its own while the [path budget] for registers lasts.
//!    Beyond that, it [shares a watch](super::shared_watches) on its directory, or is polled if the
//!    directory can't be watched. Either way, the rest of the budget is left to the locks.
//! 2. Each pass arranges to be woken and only then compares the version, so it can't miss a change.
//! 3. Dropping the future returns its share of the budget, and otherwise has no effect.
//!
//! [path budget]: crate::connection::watches

use std::sync::Arc;

use leasehold_core::backend::BackendError;
use tokio::time::sleep;
use zookeeper_client::Stat;

use super::shared_watches::SharedWatches;
use crate::connection::polled_nodes::{self, Seen};
use crate::connection::watches::{InitialState, NodeEvent, POLL_INTERVAL, WatchKind};
use crate::connection::{Connection, watch_retry};
use crate::layout::listing::as_unsigned;

/// The outcome of one pass.
enum Pass {
    Changed,
    /// The register may have changed.
    Woken,
}

/// Waits until the version of the node at `path` differs from `seen`.
pub(super) async fn changed(
    connection: &Arc<Connection>,
    shared_watches: &SharedWatches,
    path: &str,
    seen: u64,
) -> Result<(), BackendError> {
    let mut backoff = watch_retry::new_backoff();
    loop {
        let reservation = connection.watches.reserve_register(&*connection.client()?, path);
        let pass = if reservation.is_some() {
            wait_on_own_watch(connection, path, seen).await
        } else {
            wait_on_shared_watch(connection, shared_watches, path, seen).await
        };

        match pass {
            Ok(Pass::Changed) => return Ok(()),
            Ok(Pass::Woken) => {}
            Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
            Err(error) => return Err(error),
        }
    }
}

async fn wait_on_own_watch(connection: &Connection, path: &str, seen: u64) -> Result<Pass, BackendError> {
    let mut watch = watch_retry::register_watch(connection, WatchKind::Data, path).await?;
    if matches!(watch.initial, InitialState::Absent) && seen == 0 {
        watch = watch_retry::register_watch(connection, WatchKind::Creation, path).await?;
    }

    let current = match watch.initial {
        InitialState::Node { changed, .. } => changed,
        InitialState::Absent | InitialState::Children(_) => 0,
    };
    if current != seen {
        return Ok(Pass::Changed);
    }

    match watch_retry::wait_fired(connection, watch).await? {
        NodeEvent::Deleted | NodeEvent::DeletedAfterReconnect if seen != 0 => Ok(Pass::Changed),
        _ => Ok(Pass::Woken),
    }
}

async fn wait_on_shared_watch(
    connection: &Arc<Connection>,
    shared_watches: &SharedWatches,
    path: &str,
    seen: u64,
) -> Result<Pass, BackendError> {
    let subscription = shared_watches.subscribe(connection, path).await?;
    let stat = read_stat(connection, path).await?;
    if version_of(stat.as_ref()) != seen {
        return Ok(Pass::Changed);
    }

    match subscription {
        Some(mut subscription) => _ = subscription.changed().await,
        None if stat.is_none_or(|stat| polled_nodes::is_small(stat.data_length)) => {
            polled_nodes::wait_changed(connection, path, Seen::Data(seen), None).await;
        }
        None => sleep(POLL_INTERVAL).await,
    }
    Ok(Pass::Woken)
}

/// Reads the stat of a register's node. The answer is unconfirmed.
pub(super) async fn read_stat(connection: &Connection, path: &str) -> Result<Option<Stat>, BackendError> {
    let request = connection.request("reading a register")?;
    request.run(async { request.read(request.client().check_stat(path)).await }).await
}

pub(super) fn version_of(stat: Option<&Stat>) -> u64 {
    stat.map_or(0, |stat| as_unsigned(stat.mzxid))
}
