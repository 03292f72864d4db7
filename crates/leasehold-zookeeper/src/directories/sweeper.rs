//! Deletes the empty queue directories that the server doesn't get to in time.
//!
//! By default, ZooKeeper deletes at most 10,000 containers per minute. An application that goes
//! through lock names faster than that would fill the servers' memory.
//!
//! # Implementation
//!
//! 1. Each read-write session has a task that works in *rounds*. A round takes the [directories
//!    that are due](crate::directories::created) in batches. It reads each batch in one
//!    request, and deletes those that have been empty for long enough in one transaction.
//! 2. **A directory in use is never deleted**, because the leader refuses to delete a node with
//!    children. Each enqueue also raises the directory's data version, which the deletion checks,
//!    so even an entry that came and went after a stale read keeps the directory alive.
//! 3. A deletion has the same effect as the server's own. The next enqueue recreates the directory,
//!    whose sequence starts again at zero. Sequences only order the entries that exist together,
//!    and fencing tokens are zxids, so neither is affected.
//! 4. A transaction deletes all of its directories or none. After a failure or a lost reply, they
//!    go back on the list and are read again in the next round, perhaps by another session. The
//!    directory that caused a failure has to wait longer, so it can't hold up the rest.
//! 5. A round normally has one request in flight, which is all that a caller or a renewal can get
//!    stuck behind. If a round takes longer than the pause between rounds, as on a slow link or a
//!    saturated session, the next one sends several batches at a time.
//! 6. The task exits when the session ends, after its requests have failed and returned their
//!    directories. If it is dropped with its runtime, those directories are left to the server.

use std::iter;
use std::sync::Arc;

use futures::{StreamExt, stream};
use leasehold_core::backend::BackendError;
use tokio::time::{Instant, sleep};
use zookeeper_client::{Error, MultiWriteError, Stat};

use crate::client::transaction::commit;
use crate::connection::Connection;
use crate::directories::created::{CreatedDirectories, CreatedDirectory, Verdict};

/// With the default grace period, this makes the pause between rounds 5 s.
const ROUNDS_PER_GRACE_PERIOD: u32 = 18;

/// The maximum number of batches in flight when the sweeper has fallen behind.
const MAX_CONCURRENT_BATCHES: usize = 16;

/// A directory that has been empty for a whole grace period.
struct UnusedDirectory {
    directory: CreatedDirectory,
    data_version: i32,
}

/// Deletes the backend's unused directories until the session ends.
pub(crate) async fn sweep(connection: Arc<Connection>, list: Arc<CreatedDirectories>) {
    let pause = list.grace_period() / ROUNDS_PER_GRACE_PERIOD;
    let mut concurrency = 1;

    loop {
        let Some(()) = connection.closing.run_until_cancelled(sleep(pause)).await else { return };

        let started = Instant::now();
        let batches = iter::from_fn(|| list.take_batch(started, &connection.root));
        stream::iter(batches)
            .for_each_concurrent(concurrency, |batch| sweep_batch(&connection, &list, batch))
            .await;

        let is_behind = started.elapsed() > pause;
        concurrency = if is_behind { MAX_CONCURRENT_BATCHES.min(concurrency * 2) } else { 1 };
    }
}

async fn sweep_batch(connection: &Connection, list: &CreatedDirectories, batch: Vec<CreatedDirectory>) {
    let Ok(results) = read(connection, &batch).await else {
        list.put_back(batch);
        return;
    };

    let now = Instant::now();
    let mut kept = Vec::new();
    let mut unused = Vec::new();
    for (mut directory, result) in batch.into_iter().zip(results) {
        // The directory is gone, or we may no longer read it.
        let Ok(stat) = result else { continue };

        let verdict = directory.observe(&stat, now, list.grace_period());
        match verdict {
            Verdict::Keep => kept.push(directory),
            Verdict::Delete => unused.push(UnusedDirectory { directory, data_version: stat.version }),
            Verdict::Forget => {}
        }
    }
    list.put_back(kept);

    if !unused.is_empty() {
        let remaining = delete(connection, unused).await;
        list.put_back(remaining);
    }
}

/// Reads the directories' stats. Their data is empty, so the reply has a fixed size per directory,
/// however many entries there are.
async fn read(
    connection: &Connection,
    batch: &[CreatedDirectory],
) -> Result<Vec<Result<Stat, Error>>, BackendError> {
    let request = connection.request("checking for unused directories")?;
    let paths: Vec<_> = batch.iter().map(|directory| &*directory.path).collect();
    request.run(request.read_stats(&paths)).await
}

/// Tries to delete the directories, and returns the ones that need another check.
async fn delete(connection: &Connection, unused: Vec<UnusedDirectory>) -> Vec<CreatedDirectory> {
    let outcome = commit_deletions(connection, &unused).await;
    let mut remaining: Vec<_> = unused.into_iter().map(|unused| unused.directory).collect();

    match outcome {
        Ok(DeletionOutcome::Deleted) => remaining.clear(),
        // The parent's ACL decides, so the siblings would be denied too. The server needs no
        // permission to delete them.
        Ok(DeletionOutcome::Denied { index }) => {
            let denied = remaining.swap_remove(index);
            remaining.retain(|directory| parent(&directory.path) != parent(&denied.path));
        }
        Ok(DeletionOutcome::Changed { index }) => remaining[index].restart_grace_period(),
        Err(_) => {}
    }
    remaining
}

/// The server's answer to a transaction that deletes directories.
enum DeletionOutcome {
    Deleted,
    /// The session may not delete the directory at `index`.
    Denied {
        index: usize,
    },
    /// The directory at `index` has been used or deleted since it was read.
    Changed {
        index: usize,
    },
}

async fn commit_deletions(
    connection: &Connection,
    unused: &[UnusedDirectory],
) -> Result<DeletionOutcome, BackendError> {
    let request = connection.request("deleting unused directories")?;
    let deletion = async {
        let committed = commit(request.client(), |writer| {
            for UnusedDirectory { directory, data_version } in unused {
                writer.add_delete(&directory.path, Some(*data_version))?;
            }
            Ok(())
        });

        match committed.await {
            Ok(_) => Ok(DeletionOutcome::Deleted),
            Err(MultiWriteError::OperationFailed { index, source }) if index < unused.len() => match source {
                Error::NoAuth => Ok(DeletionOutcome::Denied { index }),
                _ => Ok(DeletionOutcome::Changed { index }),
            },
            Err(error) => Err(request.write_error(error.into())),
        }
    };
    request.run(deletion).await
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
