//! A session's requests, each implemented as a transaction.
//!
//! # Implementation
//!
//! 1. SQLite allows only one writer at a time, so a write transaction checks its conditions and
//!    updates the rows atomically. Changes also become visible in revision order.
//! 2. No session survives a power failure, so session rows don't have to be durable. Only register
//!    changes and enqueues, whose revisions become tokens, wait for the disk.
//! 3. The file lock is released when the store is dropped, which happens after the session has
//!    ended.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::Stream;
use leasehold_core::backend::file_lock;
use leasehold_core::backend::replica::{EntryChange, ListedEntry, QueueSnapshot, RegisterState, WatchEvent};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, BatchAnswer, BatchRead, Contenders, DeleteOutcome,
    EnqueueStatus, Entry, Fingerprint, GrantConfirmation, Idempotency, KeyKind, KeyPage, KeyPath, Mode,
    Namespace, NewEntry, OwnEntry, RegisterWrite, RegisterWriteOutcome, SessionOptions, UpdateEntry,
    VersionedValue,
};
use tokio::net::unix::pipe;

use crate::database::{Access, Database, Transaction, Work};
use crate::error::{self, Failure};
use crate::queries::{self, DeadEntries, EntryRow, find, queue_rows, register_version, with_value};
use crate::register_writes::RegisterWriter;
use crate::watches::Watches;

type Result<T> = std::result::Result<T, BackendError>;

/// The longest queue to include in an enqueue reply.
const MAX_REPLIED_CONTENDERS: usize = 16;

/// A session's [`Store`], which tests can wrap to inject faults. Applications only need
/// [`SqliteBackend`](crate::SqliteBackend).
#[derive(Debug)]
#[doc(hidden)]
pub struct SqliteStore {
    database: Arc<Database>,
    writer: RegisterWriter,
    watches: Arc<Watches>,
    namespace: Namespace,
    ttl: Duration,
    _file_lock: File,
}

impl SqliteStore {
    /// The version of the storage format.
    pub const FORMAT: u32 = crate::database::FORMAT;

    /// Opens the database file at an absolute `path`, and returns a store and its background task.
    /// Pass both to [`open_session`](leasehold_core::backend::store::open_session).
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the path is unsuitable or the file is not a leasehold database,
    /// `PermissionDenied` if it is inaccessible, `Corrupt` if it is damaged, `Unsupported` if it
    /// uses a different format, and `Unavailable` if it is locked or the disk is full.
    ///
    /// # Cancel safety
    /// At worst, dropping the future leaves behind a session that is treated as dead.
    pub async fn connect(
        path: &Path,
        options: &SessionOptions,
        NewSession { id, ttl, renew_now, .. }: NewSession,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>)> {
        const WHAT: &str = "opening a session";
        let failed = |failure: Failure| failure.describe(WHAT, path, Idempotency::ReadOnly);

        let database = Arc::new(Database::start(path, id, options.request_timeout).map_err(failed)?);
        let opening =
            database.run_within(Instant::now(), options.connect_timeout, WHAT, Access::Write, move |tx| {
                tx.open_session(ttl)
            });
        // If the session was created despite the error, it has no file lock and counts as dead.
        let files = opening.await.map_err(|error| match error.kind() {
            BackendErrorKind::Indeterminate => error.reworded(BackendErrorKind::Unavailable, error.message()),
            _ => error,
        })?;

        if options.include_children {
            file_lock::pass_to_children(&files.lock).map_err(|error| failed(Failure::Io(error)))?;
        }

        let wake_ups = pipe::Receiver::from_file(files.pipe).map_err(|error| failed(error.into()))?;
        let watches = Arc::<Watches>::default();
        let namespace = options.namespace.clone();
        let store = Self {
            database: database.clone(),
            writer: RegisterWriter::new(database.clone()),
            watches: watches.clone(),
            namespace,
            ttl,
            _file_lock: files.lock,
        };
        Ok((store, async move { watches.serve(&database, wake_ups, renew_now).await }))
    }

    async fn select<T: Send + 'static>(&self, what: &str, work: impl Work<T>) -> Result<T> {
        self.database.run(what, Access::Read, work).await
    }

    /// Runs a change, unless the session has ended.
    async fn change<T: Send + 'static>(&self, what: &str, access: Access, work: impl Work<T>) -> Result<T> {
        let checked_work = move |tx: &Transaction<'_>| {
            tx.check_session()?;
            work(tx)
        };
        self.database.run(what, access, checked_work).await
    }

    /// Removes dead sessions if a random sample contains one.
    async fn remove_dead_sessions(&self) -> Result<()> {
        const WHAT: &str = "removing sessions";
        // Every session sweeps, so a sample suffices.
        let check_sample = |tx: &Transaction<'_>| {
            let sample = tx.texts("SELECT id FROM sessions ORDER BY random() LIMIT 8", [])?;
            tx.is_any_dead(&sample)
        };

        let is_any_dead = self.select(WHAT, check_sample).await?;
        if is_any_dead {
            self.database.run(WHAT, Access::Write, |tx| tx.remove_dead_sessions()).await?;
        }
        Ok(())
    }
}

fn read_contenders(tx: &Transaction<'_>, queue: &KeyPath) -> error::Result<Contenders> {
    let rows = queue_rows(tx, queue)?;
    Ok(rows.iter().map(|row| row.contender).collect())
}

/// Returns `true` if the queue admits `mode`, removing dead sessions first if necessary.
fn admits_after_cleanup(tx: &Transaction<'_>, queue: &KeyPath, mode: Mode) -> error::Result<bool> {
    let contenders = read_contenders(tx, queue)?;
    if contenders.admits(mode) {
        return Ok(true);
    }

    let owners = tx.texts("SELECT DISTINCT session FROM entries WHERE queue = ?", [queue.as_str()])?;
    let is_any_dead = tx.is_any_dead(&owners)?;
    if is_any_dead {
        tx.remove_dead_sessions()?;
        tx.check_session()?;
    }

    let remaining = read_contenders(tx, queue)?;
    Ok(remaining.admits(mode))
}

fn enqueue(tx: &Transaction<'_>, queue: &KeyPath, entry: &NewEntry) -> error::Result<EnqueueReply> {
    let path = queue.as_str();
    let attempt = entry.attempt.to_string();

    if let Some(EntryRow { contender, version, .. }) = find(tx, queue, entry.attempt)? {
        return Ok(EnqueueReply::Placed { order: contender.position, version, len: None, contenders: None });
    }

    let has_tombstone =
        tx.number("SELECT 1 FROM tombstones WHERE queue = ? AND attempt = ?", (path, &attempt))? == 1;
    if has_tombstone {
        return Ok(EnqueueReply::Withdrawn);
    }

    if entry.only_if_free {
        let is_admitted = admits_after_cleanup(tx, queue, entry.mode)?;
        if !is_admitted {
            return Ok(EnqueueReply::Busy);
        }
    }

    tx.raise_revision()?;
    let next_revision = tx.revision()?.cast_signed() + 1;
    let row = (next_revision, path, &attempt, tx.session, entry.mode.to_string(), &entry.value[..]);
    tx.execute("INSERT INTO entries VALUES (?1, ?2, ?3, ?4, ?1, ?5, ?6)", row)?;

    let order = tx.revision()?;
    let len = tx.number("SELECT count(*) FROM entries WHERE queue = ?", [path])?;
    let contenders = if entry.only_if_free || len <= MAX_REPLIED_CONTENDERS as u64 {
        let mut contenders = read_contenders(tx, queue)?;
        contenders.set_revision(order);
        Some(contenders)
    } else {
        None
    };
    Ok(EnqueueReply::Placed { order, version: order, len: None, contenders })
}

impl Store for SqliteStore {
    const NAME: &'static str = "SQLite";

    /// `connect` has already created the session and its files.
    async fn open(&self) -> Result<()> {
        self.renew().await
    }

    async fn renew(&self) -> Result<()> {
        self.database
            .run_within(Instant::now(), self.ttl, "renewing the session", Access::Renewal, |tx| {
                tx.renew_session()
            })
            .await
    }

    async fn close(&self) -> Result<()> {
        self.database.run("closing the session", Access::WriteAndClose, |tx| tx.close_session()).await
    }

    /// Never returns a time for the next sweep, because each watch already checks whether the
    /// sessions it is waiting for are alive.
    async fn sweep(&self, _is_awaited: bool) -> Result<Option<Duration>> {
        self.remove_dead_sessions().await?;
        Ok(None)
    }

    async fn wait_reconnected(&self) {
        self.watches.restored.notified().await;
    }

    async fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> Result<EnqueueReply> {
        let queue = queue.clone();
        let entry = entry.clone();
        self.change("creating an entry", Access::Durable, move |tx| enqueue(tx, &queue, &entry)).await
    }

    async fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>> {
        let queue = queue.clone();
        let withdraw = move |tx: &Transaction<'_>| {
            if enqueue_status == EnqueueStatus::Unknown {
                let row = (queue.as_str(), attempt.to_string(), tx.session);
                tx.execute("INSERT OR IGNORE INTO tombstones VALUES (?, ?, ?)", row)?;
            }

            let Some(row) = find(tx, &queue, attempt)? else { return Ok(None) };
            tx.execute("DELETE FROM entries WHERE entry_order = ?", [row.contender.position.cast_signed()])?;
            Ok(Some(EntryRevision { revision: tx.revision()?, is_own: row.session == tx.session }))
        };

        self.change("removing an entry", Access::Write, withdraw).await
    }

    async fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> Result<UpdateReply> {
        let queue = queue.clone();
        let change = change.clone();
        let update = move |tx: &Transaction<'_>| {
            let Some(row) = find(tx, &queue, change.attempt)? else { return Ok(UpdateReply::NoEntry) };
            if change.if_version.is_some_and(|version| version != row.version) {
                return Ok(UpdateReply::VersionDiffers);
            }

            tx.execute(
                "UPDATE entries SET version = (SELECT revision + 1 FROM sequence), mode = ?, value = ? \
                 WHERE entry_order = ?",
                (change.mode.to_string(), &change.value[..], row.contender.position.cast_signed()),
            )?;
            Ok(UpdateReply::Done(EntryRevision {
                revision: tx.revision()?,
                is_own: row.session == tx.session,
            }))
        };

        self.change("updating an entry", Access::Write, update).await
    }

    async fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> Result<Option<Entry>> {
        let queue = queue.clone();
        let read = move |tx: &Transaction<'_>| {
            let Some(row) = find(tx, &queue, attempt)? else { return Ok(None) };
            with_value(tx, row).map(Some)
        };
        self.select("reading an entry", read).await
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>> {
        self.remove_dead_sessions().await?;
        self.select("listing entries", queries::entries(queue.clone(), DeadEntries::Include)).await
    }

    async fn load_queue(&self, queue: &KeyPath, scope: ReplicaScope) -> Result<LoadedQueue> {
        let queue = queue.clone();
        let watches = self.watches.clone();
        let load = move |tx: &Transaction<'_>| {
            let rows = queue_rows(tx, &queue)?;

            let is_own = |index: usize| rows.get(index).is_some_and(|row| row.session == tx.session);
            let is_awaited =
                |&index: &usize| !is_own(index) && (scope == ReplicaScope::Whole || is_own(index + 1));
            let awaited = (0..rows.len()).filter(is_awaited).map(|index| rows[index].session.clone());
            watches.set_awaited(&queue, scope, awaited.collect());

            let entries =
                rows.iter().map(|row| ListedEntry { contender: row.contender, version: row.version });
            Ok(QueueSnapshot { revision: tx.revision()?, entries: entries.collect() })
        };

        let snapshot = self.select("listing a queue", load).await?;
        Ok(LoadedQueue { snapshot, next_expiry: None, entries_ahead: 0 })
    }

    async fn reload(&self) {}

    fn pending_expiry(&self, _queue: &KeyPath, _mode: Mode) -> Option<Duration> {
        None
    }

    fn confirm_grant<'a>(
        &'a self,
        _queue: &'a KeyPath,
        _attempt: AttemptId,
    ) -> Option<GrantConfirmation<'a>> {
        None
    }

    fn watch_queue(
        &self,
        queue: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        self.watches.watch(queue, scope)
    }

    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>> {
        self.remove_dead_sessions().await?;
        self.select("listing queues", queries::queue_names(&self.namespace, kind, prefix)).await
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>> {
        let sql = "SELECT queue, attempt FROM entries WHERE session = ?";
        let rows = self.select("listing the session's entries", |tx| tx.rows(sql, [tx.session])).await?;

        let parse = |(queue, attempt): (String, String)| {
            Some(OwnEntry {
                queue: KeyPath::parse_queue(&self.namespace, &queue)?,
                attempt: attempt.parse().ok()?,
            })
        };
        Ok(rows.into_iter().filter_map(parse).collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>> {
        self.select("reading a register", queries::register(register.clone())).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>> {
        if reads.iter().any(|read| matches!(read, BatchRead::Entries(_))) {
            self.remove_dead_sessions().await?;
        }
        self.select("reading a batch", queries::batch(reads.to_vec(), DeadEntries::Include)).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool> {
        let start =
            self.select("reading a register", queries::register_start(register.clone(), seen)).await?;
        Ok(seen.matches(start.as_ref()))
    }

    async fn write(&self, register: &KeyPath, write: RegisterWrite) -> Result<RegisterWriteOutcome> {
        self.writer.write(register, write).await
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome> {
        let register = register.clone();
        let delete = move |tx: &Transaction<'_>| {
            if version == 0 {
                return Ok(DeleteOutcome::VersionDiffers);
            }

            let stored_version = register_version(tx, &register)?;
            if stored_version != version {
                return Ok(DeleteOutcome::VersionDiffers);
            }

            tx.execute("DELETE FROM registers WHERE path = ?", [register.as_str()])?;
            Ok(DeleteOutcome::Deleted)
        };

        self.change("deleting a register", Access::Durable, delete).await
    }

    async fn register_keys(&self, kind: KeyKind, page: KeyPage) -> Result<Vec<Vec<u8>>> {
        self.select("listing registers", queries::register_keys(&self.namespace, kind, page)).await
    }

    async fn load_register(&self, register: &KeyPath) -> Result<RegisterState> {
        let register = register.clone();
        let load = move |tx: &Transaction<'_>| {
            Ok(RegisterState { version: register_version(tx, &register)?, revision: tx.revision()? })
        };
        self.select("waiting for a register", load).await
    }

    fn watch_register(
        &self,
        register: &KeyPath,
    ) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        self.watches.watch(register, ReplicaScope::Whole)
    }
}
