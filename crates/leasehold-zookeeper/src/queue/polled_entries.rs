//! The waits for entries that get no watch, because the [path budget](crate::connection::watches)
//! is used up.
//!
//! # Implementation
//!
//! 1. A task runs while there are such waits. In a *round* per [`POLL_INTERVAL`], it reads all
//!    their nodes, [`NODES_PER_READ`] in a request.
//! 2. A round only wakes. It ends a wait if the node is gone or has another version than the waiter
//!    saw. The waiter then reads for itself, as after any wake-up.
//! 3. After a transient error, the waits stay for the next round. Any further error ends them, so
//!    that each waiter gets the error from its own request.
//! 4. A round also ends as many waits as the budget has room for again. Their next waits get
//!    watches.
//! 5. Dropping a wait closes its channel, and the next round forgets it. The task ends with its
//!    last wait, or with the session, which ends all waits.

use std::mem;
use std::sync::Arc;

use futures::future::join_all;
use leasehold_core::backend::BackendErrorKind;
use leasehold_core::backend::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use zookeeper_client::{Client, Error, MultiReadResult};

use crate::connection::Connection;
use crate::connection::watches::{POLL_INTERVAL, WatchKind, path_bytes};
use crate::error::{self, Idempotency};
use crate::queue::listing::as_unsigned;

/// The number of nodes per request. The server has a whole reply in memory.
const NODES_PER_READ: usize = 128;

/// The largest value of a node in a round. A batched read cannot leave out the values, so a larger
/// node is polled alone, by its stat.
pub(super) const MAX_VALUE_BYTES: i32 = 2 * 1024;

/// The polled waits of a session.
#[derive(Default)]
pub(crate) struct PolledEntries {
    waits: Mutex<Waits>,
}

#[derive(Default)]
struct Waits {
    /// The waits for the next round.
    pending: Vec<Wait>,
    /// `true` while `poll` runs.
    task_running: bool,
}

struct Wait {
    kind: WatchKind,
    path: String,
    /// The zxid of the last change that the waiter has seen.
    seen: u64,
    /// Dropping the sender is the wake-up.
    wake: oneshot::Sender<()>,
}

/// Waits until the node at `path` may differ from its state at the zxid `seen`.
pub(super) async fn wait_changed(connection: &Arc<Connection>, kind: WatchKind, path: String, seen: u64) {
    let (wake, woken) = oneshot::channel();
    {
        let mut waits = connection.polled_entries.waits.lock();
        waits.pending.push(Wait { kind, path, seen, wake });
        if !waits.task_running {
            waits.task_running = true;
            tokio::spawn(poll(connection.clone()));
        }
    }

    connection.closing.run_until_cancelled(woken).await;
}

async fn poll(connection: Arc<Connection>) {
    let rounds = async {
        let mut next_round = Instant::now() + POLL_INTERVAL;
        loop {
            sleep_until(next_round).await;
            next_round = Instant::now() + POLL_INTERVAL;

            let Some(waits) = connection.polled_entries.take() else { return };
            let remaining = run_round(&connection, waits).await;
            connection.polled_entries.waits.lock().pending.extend(remaining);
        }
    };

    connection.closing.run_until_cancelled(rounds).await;
}

impl PolledEntries {
    /// Returns the waits for a round, or `None` if there are none and the task must end.
    fn take(&self) -> Option<Vec<Wait>> {
        let mut waits = self.waits.lock();
        waits.pending.retain(|wait| !wait.wake.is_closed());

        waits.task_running = !waits.pending.is_empty();
        if !waits.task_running {
            return None;
        }
        Some(mem::take(&mut waits.pending))
    }
}

/// Returns the waits that continue.
async fn run_round(connection: &Connection, mut waits: Vec<Wait>) -> Vec<Wait> {
    let Ok(client) = connection.client() else { return Vec::new() };

    let mut promised_bytes = 0;
    waits.retain(|wait| {
        let bytes = promised_bytes + path_bytes(&client, &wait.path);
        let gets_watch = connection.watches.has_room(wait.kind, bytes);
        if gets_watch {
            promised_bytes = bytes;
        }
        !gets_watch
    });

    let mut reads = Vec::new();
    while !waits.is_empty() {
        let batch = waits.split_off(waits.len().saturating_sub(NODES_PER_READ));
        reads.push(keep_unchanged(&client, batch));
    }
    join_all(reads).await.into_iter().flatten().collect()
}

/// Reads the nodes of `waits` in a single request. Returns the waits that continue.
async fn keep_unchanged(client: &Client, waits: Vec<Wait>) -> Vec<Wait> {
    let results = match read_nodes(client, &waits).await {
        Ok(results) => results,
        Err(error) if error::kind_of(&error, Idempotency::ReadOnly) == BackendErrorKind::Unavailable => {
            return waits;
        }
        Err(_) => return Vec::new(),
    };

    let unchanged = waits.into_iter().zip(results).filter(|(wait, result)| match result {
        MultiReadResult::Data { stat, .. } => as_unsigned(stat.mzxid) == wait.seen,
        _ => false,
    });
    unchanged.map(|(wait, _)| wait).collect()
}

async fn read_nodes(client: &Client, waits: &[Wait]) -> Result<Vec<MultiReadResult>, Error> {
    let mut reader = client.new_multi_reader();
    for wait in waits {
        reader.add_get_data(&wait.path)?;
    }
    reader.commit().await
}
