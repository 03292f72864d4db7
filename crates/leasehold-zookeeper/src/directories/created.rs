//! The queue directories that a backend has created, and when to check each of them.
//!
//! The [sweeper](super::sweeper) uses this list to delete the directories that the server
//! doesn't get to in time.
//!
//! # Implementation
//!
//! 1. **Only the creator deletes a directory.** A client can't tell a container from a persistent
//!    node, which an administrator may have created to give a lock its own ACL. We therefore record
//!    a directory when our own transaction creates it, and forget it once the node is gone or has
//!    another creation zxid. As a result, it doesn't matter how the entries leave, and processes
//!    that share a name don't compete to delete its directory.
//! 2. **A directory must stay empty for a whole grace period.** If one is deleted and recreated
//!    while a snapshot is being written, some server versions don't list its children after a
//!    restart, and grant a lock that is held. Names that are still in use must keep their
//!    directories, no matter which process uses them.
//! 3. The server doesn't say when the last entry left, but each removal raises the directory's
//!    `pzxid`. The grace period thus starts with the first reply that shows an empty directory with
//!    its current `pzxid`. A stale reply can only make it start later.
//! 4. The interval between checks grows with a directory's age, so a lock that is held for a long
//!    time is only checked once per grace period.
//! 5. All of a backend's sessions share the list, so it survives the loss of a session. A record is
//!    either in the list or owned by the one sweeper that took it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use tokio::time::Instant;
use zookeeper_client::Stat;

/// How long a directory must stay empty. The server looks for empty containers once a minute, so if
/// it keeps up, there is nothing left for us to delete.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(90);

/// The memory limit for the list, which is enough for about 5,000 new names per second. Any further
/// directories are left to the server.
const MAX_BYTES: usize = 128 * 1024 * 1024;

/// The memory that a record takes apart from its path, given that the tree's nodes are half full.
const RECORD_BYTES: usize = 2 * size_of::<CreatedDirectory>() + 32;

/// The maximum number of directories per request. A caller's request may have to wait for one
/// batch, so it should take the server no more than a few milliseconds.
const MAX_BATCH_LEN: usize = 256;

/// The total length of paths at which a batch is full, far below the server's request limit.
const MAX_BATCH_PATH_BYTES: usize = 64 * 1024;

/// A directory that the backend has created. Records are ordered by the time of their next check.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CreatedDirectory {
    check_at: Instant,
    czxid: i64,
    pub(crate) path: Arc<str>,
    created_at: Instant,
    vacancy: Option<Vacancy>,
}

/// A period in which a directory has had no entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Vacancy {
    since: Instant,
    pzxid: i64,
}

/// The result of checking a directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is in use, or was until recently.
    Keep,
    /// It has been empty for a whole grace period.
    Delete,
    /// Another node has taken its place.
    Forget,
}

impl CreatedDirectory {
    /// Updates the record with a `stat` that has just arrived.
    pub(crate) fn observe(&mut self, stat: &Stat, now: Instant, grace_period: Duration) -> Verdict {
        if stat.czxid != self.czxid {
            return Verdict::Forget;
        }

        let age = now - self.created_at;
        self.check_at = now + age.min(grace_period);
        if stat.num_children > 0 {
            self.vacancy = None;
            return Verdict::Keep;
        }

        let vacancy = match self.vacancy {
            Some(vacancy) if vacancy.pzxid == stat.pzxid => vacancy,
            _ => Vacancy { since: now, pzxid: stat.pzxid },
        };
        let delete_at = vacancy.since + grace_period;
        self.vacancy = Some(vacancy);
        self.check_at = self.check_at.min(delete_at);

        if now >= delete_at { Verdict::Delete } else { Verdict::Keep }
    }

    /// Makes the directory wait for another whole grace period.
    pub(crate) fn restart_grace_period(&mut self) {
        self.vacancy = None;
    }

    fn bytes(&self) -> usize {
        RECORD_BYTES + self.path.len()
    }
}

/// The directories that a backend has created and that may still exist.
pub(crate) struct CreatedDirectories {
    grace_period: Duration,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    by_check_time: BTreeSet<CreatedDirectory>,
    /// The memory that the records take.
    bytes: usize,
}

impl Records {
    fn insert(&mut self, directory: CreatedDirectory) {
        let bytes = self.bytes + directory.bytes();
        if bytes > MAX_BYTES {
            return;
        }

        let is_new = self.by_check_time.insert(directory);
        if is_new {
            self.bytes = bytes;
        }
    }

    fn pop_due_before(&mut self, time: Instant) -> Option<CreatedDirectory> {
        if self.by_check_time.first()?.check_at >= time {
            return None;
        }

        let directory = self.by_check_time.pop_first()?;
        self.bytes -= directory.bytes();
        Some(directory)
    }
}

impl CreatedDirectories {
    pub(crate) fn new(grace_period: Duration) -> Self {
        Self { grace_period, records: Mutex::default() }
    }

    pub(crate) fn grace_period(&self) -> Duration {
        self.grace_period
    }

    /// Records a container that the transaction `czxid` has just created.
    pub(crate) fn record(&self, path: Arc<str>, czxid: i64) {
        let now = Instant::now();
        // Most locks have been released by then.
        let check_at = now + self.grace_period / 6;

        let directory = CreatedDirectory { check_at, czxid, path, created_at: now, vacancy: None };
        self.records.lock().insert(directory);
    }

    /// Takes a request's worth of the directories that were due for a check before `time`, or
    /// returns `None` if there are none. The request will prefix each path with `root`.
    pub(crate) fn take_batch(&self, time: Instant, root: &str) -> Option<Vec<CreatedDirectory>> {
        let mut records = self.records.lock();
        let mut batch = Vec::new();
        let mut path_bytes = 0;

        while batch.len() < MAX_BATCH_LEN && path_bytes < MAX_BATCH_PATH_BYTES {
            let Some(directory) = records.pop_due_before(time) else { break };
            path_bytes += root.len() + directory.path.len();
            batch.push(directory);
        }

        if batch.is_empty() { None } else { Some(batch) }
    }

    /// Returns directories to the list. None of them is due before now, so they can't be taken
    /// again in the current round.
    pub(crate) fn put_back(&self, directories: impl IntoIterator<Item = CreatedDirectory>) {
        let now = Instant::now();
        let mut records = self.records.lock();

        for mut directory in directories {
            directory.check_at = directory.check_at.max(now);
            records.insert(directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const CZXID: i64 = 7;

    fn stat(num_children: i32, pzxid: i64) -> Stat {
        Stat {
            czxid: CZXID,
            mzxid: CZXID,
            ctime: 0,
            mtime: 0,
            version: 1,
            cversion: 0,
            aversion: 0,
            ephemeral_owner: 0,
            data_length: 0,
            num_children,
            pzxid,
        }
    }

    fn take_all(list: &CreatedDirectories, root: &str) -> Vec<Vec<CreatedDirectory>> {
        let later = Instant::now() + GRACE_PERIOD;
        iter::from_fn(|| list.take_batch(later, root)).collect()
    }

    /// Returns the directory's age in seconds at each check, up to the one that deletes it.
    fn check_times(stat_at: impl Fn(u64) -> Stat) -> Vec<u64> {
        let list = CreatedDirectories::new(GRACE_PERIOD);
        list.record("/q".into(), CZXID);
        let mut directory = take_all(&list, "").remove(0).remove(0);

        let mut times = Vec::new();
        loop {
            let now = directory.check_at;
            let age = (now - directory.created_at).as_secs();
            times.push(age);

            let verdict = directory.observe(&stat_at(age), now, GRACE_PERIOD);
            if verdict != Verdict::Keep {
                assert_eq!(verdict, Verdict::Delete);
                return times;
            }
        }
    }

    #[test]
    fn a_directory_is_deleted_90_seconds_after_it_is_first_seen_empty() {
        assert_eq!(check_times(|_| stat(0, 8)), [15, 30, 60, 105]);
    }

    #[test]
    fn a_use_between_two_checks_restarts_the_grace_period() {
        let used_again = |age| if age < 100 { stat(0, 8) } else { stat(0, 10) };

        assert_eq!(check_times(used_again), [15, 30, 60, 105, 195]);
    }

    #[test]
    fn a_held_lock_is_checked_once_per_grace_period() {
        let held = |age| if age < 350 { stat(1, CZXID) } else { stat(0, 8) };

        assert_eq!(check_times(held), [15, 30, 60, 120, 210, 300, 390, 480]);
    }

    #[test]
    fn batches_are_limited_in_length_and_size() {
        for (root_bytes, expected) in [(0, vec![256, 44]), (510, vec![128, 128, 44])] {
            let list = CreatedDirectories::new(GRACE_PERIOD);
            for czxid in 0..300 {
                list.record("/q".into(), czxid);
            }

            let batches = take_all(&list, &"r".repeat(root_bytes));

            assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn the_list_is_bounded_and_has_room_again_after_records_are_taken() {
        let list = CreatedDirectories::new(GRACE_PERIOD);
        let path: Arc<str> = "q".repeat(MAX_BYTES / 128 - RECORD_BYTES).into();

        for _ in 0..2 {
            for czxid in 0..200 {
                list.record(path.clone(), czxid);
            }

            assert_eq!(take_all(&list, "").into_iter().flatten().count(), 128);
        }
    }
}
