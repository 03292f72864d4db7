//! The removal of the entries of dead processes, before their sessions expire.
//!
//! # Implementation
//!
//! 1. A coordinator with a recovery directory has a lock file there, and writes the file's random
//!    id into its entries. [`directory`] has the argument that an id in [`Deaths`] is dead.
//! 2. Only the engine writes the id, and encodes all text of the application. An entry with a
//!    minimum hold gets no id. A value in another client's layout is never decoded.
//! 3. So an entry with a dead id has no owner, and never will. A removal names the entry's attempt,
//!    so a late or repeated request affects no other entry. No hold is resumed.
//! 4. The directory is scanned at the start. Later, a single task scans while an acquisition waits
//!    or after it has met other contenders: often at first, because a killed predecessor may still
//!    be exiting, and then every second. A scan sends no request.
//! 5. An acquisition that meets other contenders [removes](Recovery::remove_dead) the dead entries
//!    of its queue, once after each new death. Without a recent death, it sends nothing.
//! 6. A removal is a task of its own, and ends with the session or at a shutdown. So the future of
//!    an acquisition has no request, and may be suspended or dropped at any time.

#[cfg_attr(not(unix), path = "no_directory.rs")]
mod directory;

use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use self::directory::Directory;
pub use self::directory::JobRecord;
use crate::contract::backend::SessionOptions;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{EnqueueStatus, Entry, Queue, WithdrawOutcome};
use crate::contract::server_report::{Finding, Severity};
use crate::engine::Engine;
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::queue_entry::{QueueEntry, transient_backoff};
use crate::error::Error;
use crate::observability::Reporter;
use crate::util::environment::Backoff;
use crate::util::off_thread::off_thread;
use crate::util::sync::Mutex;

const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The recovery options of a coordinator.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveryOptions {
    pub(crate) directory: Option<PathBuf>,
    /// `true` if the death of the process counts only together with a [`JobRecord`].
    pub(crate) needs_job_record: bool,
}

/// The ids of the processes that have died recently.
#[derive(Default)]
struct Deaths {
    ids: BTreeSet<Arc<str>>,
    /// The queues with a running or finished removal.
    handled: Mutex<HashSet<KeyPath>>,
}

impl Deaths {
    /// Returns `true` if a scan that has found `ids` must replace these deaths. The expiry of a
    /// single id is no reason for further removals.
    fn is_outdated_by(&self, ids: &BTreeSet<Arc<str>>) -> bool {
        !ids.is_subset(&self.ids) || ids.is_empty() != self.ids.is_empty()
    }
}

pub(crate) struct Recovery {
    directory: Arc<Directory>,
    deaths: watch::Sender<Arc<Deaths>>,
    scan_wanted: Notify,
}

impl Recovery {
    /// Creates the coordinator's lock file, and scans the directory.
    pub(crate) fn open(
        path: &Path,
        needs_record: bool,
        options: &SessionOptions,
    ) -> Result<Self, BackendError> {
        let directory = Arc::new(Directory::open(path, needs_record, options)?);
        let deaths = watch::Sender::new(Arc::new(Deaths { ids: directory.scan(), ..Deaths::default() }));
        Ok(Self { directory, deaths, scan_wanted: Notify::new() })
    }

    /// Returns the id of the lock file, unless the disk was full.
    pub(crate) fn own_id(&self) -> Option<Arc<str>> {
        self.directory.own_id()
    }

    pub(crate) fn own_file(&self) -> Option<PathBuf> {
        self.directory.own_file()
    }

    pub(crate) fn warning(&self) -> Option<Finding> {
        if self.own_id().is_some() {
            return None;
        }

        let what = "the recovery directory is full, so locks will stay held for a TTL if this \
                    process crashes";
        Some(Finding::new(Severity::Warning, what, "free some space and restart"))
    }

    /// Deletes the lock file. For a coordinator without entries, which will create none.
    pub(crate) async fn close(&self) {
        let directory = self.directory.clone();
        // A file that remains is removed by a later process.
        let _ = off_thread(move || directory.remove_own_file()).await;
    }

    /// Scans the directory on demand. Never completes.
    pub(crate) async fn keep_scanning(&self) {
        let started = Instant::now();
        loop {
            if self.deaths.receiver_count() == 0 {
                self.scan_wanted.notified().await;
            }

            let directory = self.directory.clone();
            if let Ok(ids) = off_thread(move || Ok(directory.scan())).await {
                let is_news = self.deaths.borrow().is_outdated_by(&ids);
                if is_news {
                    self.deaths.send_replace(Arc::new(Deaths { ids, ..Deaths::default() }));
                }
            }

            let interval = (started.elapsed() / 4).clamp(MIN_SCAN_INTERVAL, MAX_SCAN_INTERVAL);
            sleep(interval).await;
        }
    }

    /// Removes the dead entries from the queue of `own` after each death, until dropped.
    pub(crate) async fn keep_removing(
        &self,
        engine: &Engine,
        own: &QueueEntry,
        reporter: impl Fn() -> Reporter,
    ) -> Infallible {
        let mut deaths = self.deaths.subscribe();
        loop {
            self.remove_dead(engine, own, &reporter);
            // Cannot fail, because `self` owns the sender.
            let _ = deaths.changed().await;
        }
    }

    /// Starts the removal of the dead entries from the queue of `own`, if one is due. The task
    /// returns `true` if it has found a dead entry, and the entry is gone.
    pub(crate) fn remove_dead(
        &self,
        engine: &Engine,
        own: &QueueEntry,
        reporter: impl Fn() -> Reporter,
    ) -> Option<JoinHandle<bool>> {
        self.scan_wanted.notify_one();

        let deaths = self.deaths.borrow().clone();
        let path = own.path.clone();
        if deaths.ids.is_empty() || ValueFormat::of(&path) != ValueFormat::Native {
            return None;
        }

        let is_first = deaths.handled.lock().insert(path.clone());
        if !is_first {
            return None;
        }

        let queue = own.queue.clone();
        let liveness = own.live.liveness().clone();
        let draining = engine.draining.clone();
        let backoff = transient_backoff(&engine.random_source);
        let reporter = reporter();

        Some(engine.driver.spawn(async move {
            tokio::select! {
                biased;
                is_removed = remove_with_retry(&*queue, &deaths.ids, &reporter, backoff) => is_removed,
                () = draining.cancelled() => false,
                // The next session's attempts must try again.
                _ = liveness.wait_loss_noticed() => {
                    deaths.handled.lock().remove(&path);
                    false
                }
            }
        }))
    }
}

/// Calls [`remove_entries`] until it succeeds. Reports a permanent error, and returns `false`.
async fn remove_with_retry(
    queue: &dyn Queue,
    ids: &BTreeSet<Arc<str>>,
    reporter: &Reporter,
    mut backoff: Backoff,
) -> bool {
    loop {
        match remove_entries(queue, ids, reporter).await {
            Ok(is_removed) => return is_removed,
            Err(error) if error.is_transient() || error.kind() == BackendErrorKind::SessionLost => {
                sleep(backoff.next_delay()).await;
            }
            Err(error) => {
                reporter.cleanup_failed(&Error::from_backend("recovery", Arc::new(error)));
                return false;
            }
        }
    }
}

/// Returns `true` if the queue had entries with one of the `ids`.
async fn remove_entries(
    queue: &dyn Queue,
    ids: &BTreeSet<Arc<str>>,
    reporter: &Reporter,
) -> Result<bool, BackendError> {
    let dead = |entry: Entry| {
        let value = EntryValue::decode(&entry.value)?;
        let id = value.recovery_id.as_ref()?;
        if ids.contains(id) { Some((entry.attempt, value.holder)) } else { None }
    };

    let entries = queue.entries().await?;
    let removals = entries.into_iter().filter_map(dead).map(|(attempt, holder)| async move {
        let outcome = queue.withdraw(attempt, EnqueueStatus::Confirmed).await?;
        if outcome == WithdrawOutcome::Removed {
            reporter.dead_entry_removed(attempt, holder);
        }
        Ok::<_, BackendError>(())
    });

    let removed = try_join_all(removals).await?;
    Ok(!removed.is_empty())
}
