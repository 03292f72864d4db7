//! The watches of a session, and the task that serves them.
//!
//! # Implementation
//!
//! 1. A watch doesn't report individual changes. Each event is a `Resync`, after which the core
//!    loads a snapshot. Events that haven't been consumed yet merge into a single event.
//! 2. The task is the only writer of the session's rows in the `watches` table. It sends the first
//!    event after the row exists, so each change either appears in a snapshot or marks the row.
//! 3. The task reads the marks whenever a byte arrives in the session's pipe, and every
//!    [`CHECK_INTERVAL`]. That way, a writer that dies between its commit and the wake-up delays a
//!    waiter only briefly.
//! 4. Each check also probes the *awaited* sessions, which own the entries that a watch depends on.
//!    Their removal marks the watch like any change.
//! 5. Restoring a backup may remove rows. The task notices a restore because SQLite's schema
//!    version changes, and rewrites all of its rows.
//! 6. A dropped stream leaves its row until the next check. A failed check is repeated at the next
//!    interval. Without watches, the task sleeps.
//! 7. Hundreds of waiters checking at the full rate would overload the machine, so a session that
//!    only waits for a single mutex checks less often while it is far from the front.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use leasehold_core::backend::replica::WatchEvent;
use leasehold_core::backend::store::ReplicaScope;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, KeyPath};
use tokio::net::unix::pipe;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::database::{Access, Database, Transaction};

/// Leaves enough of the promised 100 ms to remove a dead holder and grant the lock.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The delay between checks grows by one interval for this many entries ahead, up to the maximum
/// below.
const ENTRIES_PER_INTERVAL: u32 = 5;
const MAX_INTERVALS: u32 = 20;

/// Counts the entries ahead of a session's first entry.
const AHEAD: &str = "SELECT count(*) FROM entries WHERE queue = ?1
    AND entry_order < (SELECT min(entry_order) FROM entries WHERE queue = ?1 AND session = ?2)";

/// A path, and whether all changes to it are watched.
type Key = (String, bool);

#[derive(Debug, Default)]
struct Watch {
    events: watch::Sender<()>,
    has_row: bool,
    awaited: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Watches {
    all: Mutex<HashMap<Key, Watch>>,
    added: Notify,
    pub(crate) restored: Notify,
}

/// The state of the file at the last check.
#[derive(Clone, Copy, Default)]
struct LastCheck {
    revision: u64,
    schema_version: u64,
    entries_ahead: u32,
}

fn key(path: &KeyPath, scope: ReplicaScope) -> Key {
    (path.as_str().to_owned(), scope == ReplicaScope::Whole)
}

/// Empties the pipe, because a single check serves all wake-ups so far.
fn drain(wake_ups: &pipe::Receiver) {
    while let Ok(1..) = wake_ups.try_read(&mut [0; 512]) {}
}

impl Watches {
    pub(crate) fn watch<T>(
        &self,
        path: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<T>> + use<T> {
        let mut all = self.all.lock();
        let watch = all.entry(key(path, scope)).or_default();
        let events = watch.events.subscribe();

        // The task then sends the first event.
        watch.has_row = false;
        self.added.notify_one();

        stream::unfold(events, async |mut events| {
            events.changed().await.ok()?;
            Some((WatchEvent::Resync, events))
        })
    }

    pub(crate) fn set_awaited(&self, path: &KeyPath, scope: ReplicaScope, sessions: Vec<String>) {
        if let Some(watch) = self.all.lock().get_mut(&key(path, scope)) {
            watch.awaited = sessions;
        }
    }

    /// Serves the watches until the future is dropped.
    pub(crate) async fn serve(&self, database: &Database, wake_ups: pipe::Receiver, renew_now: Arc<Notify>) {
        let mut seen = LastCheck::default();
        loop {
            let is_idle = self.all.lock().is_empty();
            let intervals = (seen.entries_ahead / ENTRIES_PER_INTERVAL).clamp(1, MAX_INTERVALS);
            tokio::select! {
                _ = wake_ups.readable() => drain(&wake_ups),
                () = self.added.notified() => {}
                () = sleep(CHECK_INTERVAL * intervals), if !is_idle => {}
            }

            let updated = self.update_rows(database).await;
            let checked = self.check(database, &mut seen).await;

            // The renewal reports the loss.
            let is_loss = |error: BackendError| error.kind() == BackendErrorKind::SessionLost;
            if updated.is_err_and(is_loss) || checked.is_err_and(is_loss) {
                renew_now.notify_one();
            }
        }
    }

    async fn update_rows(&self, database: &Database) -> Result<(), BackendError> {
        let is_outdated = |watch: &Watch| watch.events.is_closed() || !watch.has_row;
        let updates: Arc<[(Key, bool)]> = self
            .all
            .lock()
            .iter()
            .filter(|(_, watch)| is_outdated(watch))
            .map(|(key, watch)| (key.clone(), !watch.events.is_closed()))
            .collect();
        if updates.is_empty() {
            return Ok(());
        }

        let rows = updates.clone();
        let update = move |tx: &Transaction<'_>| {
            tx.check_session()?;

            for ((path, is_whole), is_open) in rows.iter() {
                let sql = if *is_open {
                    "INSERT OR IGNORE INTO watches (path, is_whole, session) VALUES (?, ?, ?)"
                } else {
                    "DELETE FROM watches WHERE path = ? AND is_whole = ? AND session = ?"
                };
                tx.execute(sql, (path, is_whole, tx.session))?;
            }
            Ok(())
        };
        database.run("updating the watches", Access::Write, update).await?;

        let mut all = self.all.lock();
        for (key, is_open) in updates.iter() {
            let Some(watch) = all.get_mut(key) else { continue };
            if *is_open {
                watch.has_row = true;
                watch.events.send_replace(());
            } else if watch.events.is_closed() {
                // Check again, because a new stream may have been added in the meantime.
                all.remove(key);
            }
        }
        Ok(())
    }

    async fn check(&self, database: &Database, seen: &mut LastCheck) -> Result<(), BackendError> {
        let awaited: HashSet<_> = self.all.lock().values().flat_map(|watch| watch.awaited.clone()).collect();
        let awaited = Vec::from_iter(awaited);
        let before = *seen;
        let only_mutex = {
            let all = self.all.lock();
            let has_single_wait = all.len() == 1 && !awaited.is_empty();
            match all.keys().next() {
                Some((path, is_whole)) if has_single_wait && !is_whole => Some(path.clone()),
                _ => None,
            }
        };

        let read = move |tx: &Transaction<'_>| {
            tx.check_session()?;

            let sql = "SELECT path, is_whole FROM watches WHERE changed_at > ? AND session = ?";
            let changed: Vec<Key> = tx.rows(sql, (before.revision.cast_signed(), tx.session))?;

            let entries_ahead = match &only_mutex {
                Some(path) => tx.number(AHEAD, (path, tx.session))? as u32,
                None => 0,
            };
            let now = LastCheck {
                revision: tx.revision()?,
                schema_version: tx.number("PRAGMA schema_version", [])?,
                entries_ahead,
            };

            let is_any_dead = tx.is_any_dead(&awaited)?;
            Ok((changed, now, is_any_dead))
        };

        let (changed, now, is_any_dead) = database.run("checking the watches", Access::Read, read).await?;
        *seen = now;

        let is_restored = before.schema_version != 0 && before.schema_version != now.schema_version;
        if is_restored {
            for watch in self.all.lock().values_mut() {
                watch.has_row = false;
            }
            self.restored.notify_one();
        }

        for key in changed {
            if let Some(watch) = self.all.lock().get(&key) {
                watch.events.send_replace(());
            }
        }

        if is_any_dead {
            database.run("removing sessions", Access::Write, |tx| tx.remove_dead_sessions()).await?;
        }
        Ok(())
    }
}
