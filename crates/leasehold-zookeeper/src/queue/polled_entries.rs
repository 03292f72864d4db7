//! Polls entries that can't be watched because the [path budget](crate::connection::watches) is
//! exhausted.
//!
//! # Implementation
//!
//! 1. A task runs for as long as anyone is waiting on such an entry. Every [`POLL_INTERVAL`] it
//!    runs a *round*, which reads all of their nodes in batches of [`NODES_PER_READ`].
//! 2. All a round does is wake a waiter if its node is gone or no longer has the version that it
//!    saw. The waiter then does its own read, as after any wake-up.
//! 3. After a transient error, the waiters stay for the next round. Any other error wakes them, so
//!    that each gets the error from its own request.
//! 4. If part of the budget has been freed, a round also wakes as many waiters as now fit. They get
//!    a watch the next time they wait.
//! 5. Dropping a waiter closes its channel, and the next round discards it. The task exits when no
//!    waiters are left or when the session ends, which wakes them all.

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

/// The number of nodes per request, which is limited because the server holds the whole reply in
/// memory.
const NODES_PER_READ: usize = 128;

/// The maximum value size for a node that is polled in a batch. Batched reads always fetch the
/// values, so for a larger node we send a separate request for just its stat.
pub(super) const MAX_VALUE_BYTES: i32 = 2 * 1024;

/// A session's waiters that rely on polling.
#[derive(Default)]
pub(crate) struct PolledEntries {
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    /// The waiters to check in the next round.
    pending: Vec<Waiter>,
    /// `true` while `poll` runs.
    task_running: bool,
}

struct Waiter {
    kind: WatchKind,
    path: String,
    /// The zxid of the last change that the waiter has seen.
    seen: u64,
    /// Dropping this sender wakes the waiter.
    wake: oneshot::Sender<()>,
}

/// Waits until the node at `path` may differ from its state at the zxid `seen`.
pub(super) async fn wait_changed(connection: &Arc<Connection>, kind: WatchKind, path: String, seen: u64) {
    let (wake, woken) = oneshot::channel();
    {
        let mut waiters = connection.polled_entries.waiters.lock();
        waiters.pending.push(Waiter { kind, path, seen, wake });
        if !waiters.task_running {
            waiters.task_running = true;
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

            let Some(waiters) = connection.polled_entries.take() else { return };
            let remaining = run_round(&connection, waiters).await;
            connection.polled_entries.waiters.lock().pending.extend(remaining);
        }
    };

    connection.closing.run_until_cancelled(rounds).await;
}

impl PolledEntries {
    /// Takes the waiters for the next round. Returns `None` if there are none and the task must
    /// exit.
    fn take(&self) -> Option<Vec<Waiter>> {
        let mut waiters = self.waiters.lock();
        waiters.pending.retain(|waiter| !waiter.wake.is_closed());

        waiters.task_running = !waiters.pending.is_empty();
        if !waiters.task_running {
            return None;
        }
        Some(mem::take(&mut waiters.pending))
    }
}

/// Runs one round and returns the waiters that should keep waiting.
async fn run_round(connection: &Connection, mut waiters: Vec<Waiter>) -> Vec<Waiter> {
    let Ok(client) = connection.client() else { return Vec::new() };

    let mut reserved_bytes = 0;
    waiters.retain(|waiter| {
        let bytes = reserved_bytes + path_bytes(&client, &waiter.path);
        let gets_watch = connection.watches.has_room(waiter.kind, bytes);
        if gets_watch {
            reserved_bytes = bytes;
        }
        !gets_watch
    });

    let mut reads = Vec::new();
    while !waiters.is_empty() {
        let batch = waiters.split_off(waiters.len().saturating_sub(NODES_PER_READ));
        reads.push(keep_unchanged(&client, batch));
    }
    join_all(reads).await.into_iter().flatten().collect()
}

/// Reads the waiters' nodes in a single request and returns the waiters that should keep waiting.
async fn keep_unchanged(client: &Client, waiters: Vec<Waiter>) -> Vec<Waiter> {
    let results = match read_nodes(client, &waiters).await {
        Ok(results) => results,
        Err(error) if error::kind_of(&error, Idempotency::ReadOnly) == BackendErrorKind::Unavailable => {
            return waiters;
        }
        Err(_) => return Vec::new(),
    };

    let unchanged = waiters.into_iter().zip(results).filter(|(waiter, result)| match result {
        MultiReadResult::Data { stat, .. } => as_unsigned(stat.mzxid) == waiter.seen,
        _ => false,
    });
    unchanged.map(|(waiter, _)| waiter).collect()
}

async fn read_nodes(client: &Client, waiters: &[Waiter]) -> Result<Vec<MultiReadResult>, Error> {
    let mut reader = client.new_multi_reader();
    for waiter in waiters {
        reader.add_get_data(&waiter.path)?;
    }
    reader.commit().await
}
