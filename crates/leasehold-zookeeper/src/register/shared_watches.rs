//! Lets the registers that don't get a watch of their own share a [`DirectoryWatch`].
//!
//! # Implementation
//!
//! 1. A waiter subscribes to its node, and then compares the node's version. It is woken when its
//!    channel closes, which the node's next event causes.
//! 2. A task owns the watch. It exits when the connection breaks, the session ends or no waiters
//!    are left. Exiting closes all channels, including any that were added in the meantime, so no
//!    waiter outlasts its watch.
//! 3. A dropped waiter stays in the table until the task's next pruning.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::BackendError;
use leasehold_core::backend::sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, interval_at};

use super::directory_watch::DirectoryWatch;
use super::layout::kind_directory_of;
use crate::connection::Connection;

/// How often to forget the waiters that were dropped.
const PRUNE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct SharedWatches {
    /// Locked while a watch is being opened, so that each directory gets only one.
    by_directory: tokio::sync::Mutex<HashMap<String, Arc<Waiters>>>,
}

impl SharedWatches {
    /// Returns a channel that closes when `node` may have changed, or `None` if its directory can't
    /// be watched.
    pub(super) async fn subscribe(
        &self,
        connection: &Connection,
        node: &str,
    ) -> Result<Option<watch::Receiver<()>>, BackendError> {
        let Some(directory) = kind_directory_of(node) else { return Ok(None) };

        let mut by_directory = self.by_directory.lock().await;
        let changed = by_directory.get(directory).and_then(|waiters| waiters.subscribe(node));
        if changed.is_some() {
            return Ok(changed);
        }

        let Some(watch) = DirectoryWatch::open(connection, directory).await? else { return Ok(None) };
        let waiters = Arc::new(Waiters(Mutex::new(Some(HashMap::new()))));
        let changed = waiters.subscribe(node);
        by_directory.insert(directory.to_owned(), waiters.clone());

        let closing = connection.closing.clone();
        tokio::spawn(async move {
            closing.run_until_cancelled(waiters.dispatch(watch)).await;
            waiters.close();
        });
        Ok(changed)
    }
}

/// The waiters of one directory by node, or `None` once its task has exited.
struct Waiters(Mutex<Option<HashMap<String, watch::Sender<()>>>>);

impl Waiters {
    fn subscribe(&self, node: &str) -> Option<watch::Receiver<()>> {
        Some(self.0.lock().as_mut()?.entry(node.to_owned()).or_default().subscribe())
    }

    fn close(&self) {
        *self.0.lock() = None;
    }

    async fn dispatch(&self, mut watch: DirectoryWatch) {
        let mut prunings = interval_at(Instant::now() + PRUNE_INTERVAL, PRUNE_INTERVAL);
        loop {
            tokio::select! {
                event = watch.next() => {
                    let Some(node) = event else { return };
                    if let Some(by_node) = &mut *self.0.lock() {
                        by_node.remove(&node);
                    }
                }
                _ = prunings.tick() => {
                    let Some(by_node) = &mut *self.0.lock() else { return };
                    by_node.retain(|_, changed| !changed.is_closed());
                    if by_node.is_empty() {
                        return;
                    }
                }
            }
        }
    }
}
