//! Polls the nodes that can't be watched, because the [path budget](super::watches) is exhausted.
//!
//! # Implementation
//!
//! 1. A task runs for as long as anyone is waiting on such a node. Every [`POLL_INTERVAL`] it runs
//!    a *round*, which reads all of the nodes in batches.
//! 2. All a round does is wake a waiter if its node no longer has the zxid that it saw. The waiter
//!    then does its own read, as after any wake-up.
//! 3. After a transient error, the waiters stay for the next round. Any other error wakes them, so
//!    that each gets the error from its own request.
//! 4. If part of the budget has been freed, a round also wakes as many waiters as now fit. They get
//!    a watch the next time they wait.
//! 5. Dropping a waiter closes its channel, and the next round discards it. The task exits when no
//!    waiters are left or when the session ends, which wakes them all.

use std::mem;
use std::sync::Arc;

use leasehold_core::backend::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use zookeeper_client::{Error, Stat};

use super::Connection;
use super::watches::{Budget, POLL_INTERVAL, path_bytes};
use crate::layout::listing::as_unsigned;

/// The maximum value size for a node that is polled in a batch. Batched reads always fetch the
/// values, so for a larger node we send a separate request for just its stat.
pub(crate) const MAX_VALUE_BYTES: usize = 2 * 1024;

/// Returns `true` if a node with this much data may be polled in a batch.
pub(crate) fn is_small(value_bytes: i32) -> bool {
    usize::try_from(value_bytes).is_ok_and(|bytes| bytes <= MAX_VALUE_BYTES)
}

/// The zxid of the last change that a waiter has seen, which is 0 if the node didn't exist.
#[derive(Clone, Copy)]
pub(crate) enum Seen {
    Data(u64),
    Children(u64),
}

impl Seen {
    fn is_unchanged(self, stat: &Result<Stat, Error>) -> bool {
        match (self, stat) {
            (Self::Data(zxid), Ok(stat)) => as_unsigned(stat.mzxid) == zxid,
            // The child version overflows before a directory is saturated and its `pzxid` sticks.
            (Self::Children(zxid), Ok(stat)) => as_unsigned(stat.pzxid) == zxid && stat.cversion >= 0,
            (Self::Data(zxid) | Self::Children(zxid), Err(error)) => *error == Error::NoNode && zxid == 0,
        }
    }
}

/// A session's waiters that rely on polling.
#[derive(Default)]
pub(crate) struct PolledNodes {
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
    path: String,
    seen: Seen,
    budget: Option<Budget>,
    /// Dropping this sender wakes the waiter.
    wake: oneshot::Sender<()>,
}

/// Waits until the node at `path` may differ from what was `seen`, or until `budget` has room for
/// a watch on it.
pub(crate) async fn wait_changed(
    connection: &Arc<Connection>,
    path: &str,
    seen: Seen,
    budget: Option<Budget>,
) {
    let (wake, woken) = oneshot::channel();
    {
        let mut waiters = connection.polled_nodes.waiters.lock();
        waiters.pending.push(Waiter { path: path.to_owned(), seen, budget, wake });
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

            let Some(waiters) = connection.polled_nodes.take() else { return };
            let remaining = run_round(&connection, waiters).await;
            connection.polled_nodes.waiters.lock().pending.extend(remaining);
        }
    };

    connection.closing.run_until_cancelled(rounds).await;
}

impl PolledNodes {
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
    let Ok(request) = connection.request("polling nodes") else { return Vec::new() };

    let mut reserved_bytes = 0;
    waiters.retain(|waiter| {
        let bytes = reserved_bytes + path_bytes(request.client(), &waiter.path);
        let gets_watch = waiter.budget.is_some_and(|budget| connection.watches.has_room(budget, bytes));
        if gets_watch {
            reserved_bytes = bytes;
        }
        !gets_watch
    });

    let paths: Vec<_> = waiters.iter().map(|waiter| &*waiter.path).collect();
    let stats = match request.run(request.read_stats(&paths)).await {
        Ok(stats) => stats,
        Err(error) if error.is_transient() => return waiters,
        Err(_) => return Vec::new(),
    };

    let unchanged = waiters.into_iter().zip(stats).filter(|(waiter, stat)| waiter.seen.is_unchanged(stat));
    unchanged.map(|(waiter, _)| waiter).collect()
}
