//! The requests of a session, written in SQL.
//!
//! # Why this is correct
//!
//! 1. **There is one writer at a time.** A transaction starts by locking the only row of
//!    `lh_sequence`, and holds that lock until it commits. Revisions therefore become visible in
//!    order (`Queue` 1). Under `READ COMMITTED`, the statements that follow see every earlier
//!    change, and whatever they check stays true until the commit (`Queue` 2, `Session` 6).
//! 2. **Reads take no locks.** Each gets its result from a single statement, and thus from a single
//!    snapshot.
//! 3. **A sweep can't undo a renewal.** `open` and `renew` bypass the sequence, so that they don't
//!    queue up behind writers. Renewals and sweeps both check `expires_at` while holding the lock
//!    on the session's row: either the sweep sees the new time, or the renewal finds no row. As a
//!    renewal locks nothing else, the two can't deadlock.
//! 4. **No transaction spans round trips.** The server receives a transaction in one piece, and
//!    commits it or rolls it back without hearing from us again. Otherwise a client that stalled
//!    while holding the sequence would block everyone else.
//! 5. **A dropped future leaves at most one request with an unknown outcome** (`Queue` 8). The same
//!    goes for a timeout. We never resend a request, and an enqueue that arrives after its
//!    withdrawal runs into a tombstone.
//! 6. **The SQL is safe from injection.** Paths and values are only ever inserted as hexadecimal
//!    [`literal`]s. Everything else is a number, an id or a mode, which the core formats using only
//!    letters and digits.

use std::str::FromStr;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use leasehold::backend::replica::{EntryChange, ListedEntry, QueueSnapshot, RegisterState, WatchEvent};
use leasehold::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold::backend::{
    AttemptId, BackendError, BackendErrorKind, Contender, Contenders, DeleteOutcome, EnqueueStatus, Entry,
    GrantConfirmation, HeldEntry, KeyKind, KeyPage, KeyPath, Mode, Namespace, NewEntry, OwnEntry,
    RegisterWrite, RegisterWriteOutcome, SessionOptions, UpdateEntry, VersionedValue,
};
use mysql_async::Row;
use mysql_async::prelude::FromValue;

use crate::connection::{Connection, WhenBusy};
use crate::{MySqlBackend, Result};

/// The server's time in microseconds. Using UTC keeps daylight saving time from moving it.
const NOW: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

pub(crate) struct MySqlStore {
    session: NewSession,
    namespace: Namespace,
    requests: Connection,
    /// A separate connection, so that a backlog of requests can't make the session expire.
    renewals: Connection,
}

impl MySqlStore {
    pub(crate) async fn connect(
        backend: &MySqlBackend,
        options: &SessionOptions,
        session: NewSession,
    ) -> Result<Self> {
        let (requests, renewals) = tokio::try_join!(
            Connection::open(backend, options.request_timeout, WhenBusy::Wait),
            // A slow reply still extends the session, but must not hold up the next renewal.
            Connection::open(backend, session.ttl, WhenBusy::Reconnect),
        )?;
        requests.query("create tables", include_str!("schema.sql").to_owned()).await?;

        Ok(Self { session, namespace: options.namespace.clone(), requests, renewals })
    }

    /// Locks the sequence, deletes expired sessions and runs `body`, which can use `new_revision`.
    async fn transaction(&self, operation: &str, body: &str) -> Result<Vec<Row>> {
        // `BEGIN NOT ATOMIC` is just how MariaDB opens a block of statements. Raising the revision
        // to the current time keeps tokens increasing after a backup has been restored.
        let sql = format!(
            "BEGIN NOT ATOMIC
                 DECLARE new_revision BIGINT;
                 DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;

                 START TRANSACTION;
                 UPDATE lh_sequence SET revision = GREATEST(revision + 1, {NOW});
                 SELECT revision INTO new_revision FROM lh_sequence;
                 DELETE FROM lh_sessions WHERE expires_at <= {NOW};
                 {body}
                 COMMIT;
             END"
        );
        self.requests.query(operation, sql).await
    }

    /// Runs `body` in a transaction, provided that this session is still alive.
    ///
    /// `body` must select one row with an `outcome` column. Returns that outcome and the row.
    async fn change(&self, operation: &str, body: &str) -> Result<(String, Row)> {
        let session = &self.session.id;
        let sql = format!(
            "IF EXISTS (SELECT 1 FROM lh_sessions WHERE id = '{session}') THEN
                 {body}
             ELSE
                 SELECT 'session ended' AS outcome;
             END IF;"
        );

        let rows = self.transaction(operation, &sql).await?;
        let row = first(&rows)?;
        let outcome: String = get(row, "outcome")?;
        if outcome == "session ended" {
            return Err(BackendError::session_ended(operation));
        }
        Ok((outcome, row.clone()))
    }
}

impl Store for MySqlStore {
    const NAME: &'static str = "MariaDB";

    // ===== Sessions =====

    async fn open(&self) -> Result<()> {
        let session = &self.session.id;
        let ttl = self.session.ttl.as_micros();
        let sql = format!("INSERT INTO lh_sessions SET id = '{session}', expires_at = {NOW} + {ttl}");

        self.requests.query("open session", sql).await?;
        Ok(())
    }

    async fn renew(&self) -> Result<()> {
        let session = &self.session.id;
        let ttl = self.session.ttl.as_micros();

        // An expired session must stay expired, even if nobody has swept it yet. Renewals can
        // overtake each other, so we lock the row before reading the clock. Otherwise a delayed
        // renewal could move the expiry time backwards.
        let sql = format!(
            "START TRANSACTION;
             SELECT COUNT(*) INTO @locked FROM lh_sessions WHERE id = '{session}' FOR UPDATE;
             UPDATE lh_sessions SET expires_at = {NOW} + {ttl} WHERE id = '{session}' AND expires_at > {NOW};
             SELECT ROW_COUNT() AS is_renewed;
             COMMIT"
        );

        let rows = self.renewals.query("renew session", sql).await?;
        let is_renewed = get(first(&rows)?, "is_renewed")?;
        if is_renewed { Ok(()) } else { Err(BackendError::session_ended("renew session")) }
    }

    async fn close(&self) -> Result<()> {
        let sql = format!("DELETE FROM lh_sessions WHERE id = '{}';", self.session.id);
        self.transaction("close session", &sql).await?;
        Ok(())
    }

    async fn sweep(&self, _is_awaited: bool) -> Result<Option<Duration>> {
        let rows = self.requests.query("sweep", select_next_expiry()).await?;
        let next_expiry = to_next_expiry(first(&rows)?)?;

        // The read only tells us whether it's worth taking the lock. It may have missed a renewal,
        // so the transaction decides for itself which sessions have expired.
        if next_expiry == Some(Duration::ZERO) {
            self.transaction("sweep", "").await?;
        }
        Ok(next_expiry)
    }

    async fn wait_reconnected(&self) {
        tokio::select! {
            () = self.requests.reconnected() => {}
            () = self.renewals.reconnected() => {}
        }
    }

    // ===== Queues =====

    async fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> Result<EnqueueReply> {
        let session = &self.session.id;
        let path = literal(queue.as_str());
        let attempt = entry.attempt;
        let this_attempt = is_attempt(queue, attempt);
        let contents = assign_contents(entry.mode, &entry.value);
        let is_admitted = if entry.only_if_free { admits(queue, entry.mode) } else { "TRUE".to_owned() };
        let len = format!("(SELECT COUNT(*) FROM lh_entries WHERE {})", is_path(queue));
        let select_entry = format!(
            "SELECT 'placed' AS outcome, attempt, entry_order, version, mode, {len} AS len
             FROM lh_entries WHERE {this_attempt}"
        );

        // A repeated request must find its own entry (`Queue` 1) before that entry can make the
        // queue look busy (`Queue` 2).
        let sql = format!(
            "IF EXISTS (SELECT 1 FROM lh_tombstones WHERE {this_attempt}) THEN
                 SELECT 'withdrawn' AS outcome;
             ELSEIF EXISTS (SELECT 1 FROM lh_entries WHERE {this_attempt}) THEN
                 {select_entry};
             ELSEIF {is_admitted} THEN
                 INSERT INTO lh_entries SET path = {path}, attempt = '{attempt}', session = '{session}',
                     entry_order = new_revision, version = new_revision, {contents};
                 {select_entry};
             ELSE
                 SELECT 'busy' AS outcome;
             END IF;"
        );

        let (outcome, row) = self.change("enqueue", &sql).await?;
        match outcome.as_str() {
            "withdrawn" => Ok(EnqueueReply::Withdrawn),
            "placed" => to_placed(&row),
            "busy" => Ok(EnqueueReply::Busy),
            _ => Err(malformed("outcome")),
        }
    }

    async fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>> {
        let session = &self.session.id;
        let path = literal(queue.as_str());
        let this_attempt = is_attempt(queue, attempt);

        // An enqueue that got no reply may still arrive over its old connection (`Queue` 5).
        let needs_tombstone = enqueue_status == EnqueueStatus::Unknown;

        let sql = format!(
            "IF {needs_tombstone} THEN
                 REPLACE INTO lh_tombstones SET path = {path}, attempt = '{attempt}', session = '{session}';
             END IF;

             IF EXISTS (SELECT 1 FROM lh_entries WHERE {this_attempt}) THEN
                 SELECT 'removed' AS outcome, new_revision, session = '{session}' AS is_own
                     FROM lh_entries WHERE {this_attempt};
                 DELETE FROM lh_entries WHERE {this_attempt};
             ELSE
                 SELECT 'no entry' AS outcome;
             END IF;"
        );

        let (outcome, row) = self.change("withdraw", &sql).await?;
        match outcome.as_str() {
            "removed" => to_entry_revision(&row).map(Some),
            "no entry" => Ok(None),
            _ => Err(malformed("outcome")),
        }
    }

    async fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> Result<UpdateReply> {
        let session = &self.session.id;
        let this_attempt = is_attempt(queue, change.attempt);
        let contents = assign_contents(change.mode, &change.value);
        let version_matches = has_version("lh_entries", &this_attempt, change.if_version);

        let sql = format!(
            "IF NOT EXISTS (SELECT 1 FROM lh_entries WHERE {this_attempt}) THEN
                 SELECT 'no entry' AS outcome;
             ELSEIF {version_matches} THEN
                 UPDATE lh_entries SET version = new_revision, {contents} WHERE {this_attempt};
                 SELECT 'updated' AS outcome, new_revision, session = '{session}' AS is_own
                     FROM lh_entries WHERE {this_attempt};
             ELSE
                 SELECT 'version differs' AS outcome;
             END IF;"
        );

        let (outcome, row) = self.change("update entry", &sql).await?;
        match outcome.as_str() {
            "no entry" => Ok(UpdateReply::NoEntry),
            "updated" => to_entry_revision(&row).map(UpdateReply::Done),
            "version differs" => Ok(UpdateReply::VersionDiffers),
            _ => Err(malformed("outcome")),
        }
    }

    async fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> Result<Option<Entry>> {
        let sql = format!("SELECT * FROM lh_entries WHERE {}", is_attempt(queue, attempt));
        let rows = self.requests.query("read entry", sql).await?;
        rows.first().map(to_entry).transpose()
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>> {
        // Listings sweep first, or a short-lived client would report holders that died long ago.
        self.sweep(true).await?;

        let sql = format!("SELECT * FROM lh_entries WHERE {} ORDER BY entry_order", is_path(queue));
        let rows = self.requests.query("list entries", sql).await?;
        rows.iter().map(to_entry).collect()
    }

    async fn load_queue(&self, queue: &KeyPath, _scope: ReplicaScope) -> Result<LoadedQueue> {
        let this_queue = is_path(queue);
        let next_expiry = select_next_expiry();

        // The join reads the revision and the entries from the same snapshot (`Queue` 3). If the
        // queue is empty, it yields a single row without an entry.
        let sql = format!(
            "SELECT revision, ({next_expiry}) AS next_expiry, attempt IS NULL AS is_empty,
                 attempt, entry_order, version, mode
             FROM lh_sequence LEFT JOIN lh_entries ON {this_queue}"
        );

        let rows = self.requests.query("load queue", sql).await?;
        let row = first(&rows)?;
        let entry_rows = if get(row, "is_empty")? { &[] } else { rows.as_slice() };
        let entries = entry_rows.iter().map(to_listed_entry).collect::<Result<_>>()?;

        let snapshot = QueueSnapshot { revision: get(row, "revision")?, entries };
        Ok(LoadedQueue { snapshot, next_expiry: to_next_expiry(row)?, entries_ahead: 0 })
    }

    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>> {
        self.sweep(true).await?;

        // `LIKE` would treat `%` and `_` in a path as wildcards, so we use a range. Paths are
        // printable ASCII, all of which sorts below 0x7f.
        let base = KeyPath::prefix(&self.namespace, kind);
        let start = literal(format!("{base}{prefix}"));
        let end = literal(format!("{base}{prefix}\x7f"));
        let base_len = base.len();
        let sql = format!(
            "SELECT DISTINCT SUBSTRING(path, {base_len} + 1) AS segment FROM lh_entries
             WHERE path >= {start} AND path < {end}"
        );

        let rows = self.requests.query("list queues", sql).await?;
        rows.iter().map(|row| get(row, "segment")).collect()
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>> {
        let sql = format!("SELECT path, attempt FROM lh_entries WHERE session = '{}'", self.session.id);
        let rows = self.requests.query("list own entries", sql).await?;
        rows.iter().map(|row| to_own_entry(&self.namespace, row)).collect()
    }

    // Expiry is decided by the server's clock, so we never have to observe a session (`Queue` 12).
    fn pending_expiry(&self, _: &KeyPath, _: Mode) -> Option<Duration> {
        None
    }

    // With a single server, a grant has no replication to wait for (`Queue` 10).
    fn confirm_grant<'a>(&'a self, _: &'a KeyPath, _: AttemptId) -> Option<GrantConfirmation<'a>> {
        None
    }

    // ===== Registers =====

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>> {
        let sql = format!("SELECT version, value FROM lh_registers WHERE {}", is_path(register));
        let rows = self.requests.query("read register", sql).await?;
        rows.first().map(to_versioned_value).transpose()
    }

    async fn write(&self, register: &KeyPath, write: RegisterWrite) -> Result<RegisterWriteOutcome> {
        let path = literal(register.as_str());
        let value = literal(&write.value);
        let is_held = is_held(write.if_held.as_ref());
        let version_matches = has_version("lh_registers", &is_path(register), write.if_version);

        // Versions come from the sequence, so they don't repeat after a deletion (`Session` 5).
        let sql = format!(
            "IF NOT {is_held} THEN
                 SELECT 'not held' AS outcome;
             ELSEIF {version_matches} THEN
                 REPLACE INTO lh_registers SET path = {path}, version = new_revision, value = {value};
                 SELECT 'written' AS outcome, new_revision;
             ELSE
                 SELECT 'version differs' AS outcome;
             END IF;"
        );

        let (outcome, row) = self.change("write register", &sql).await?;
        match outcome.as_str() {
            "not held" => Ok(RegisterWriteOutcome::NotHeld),
            "written" => Ok(RegisterWriteOutcome::Written { version: get(&row, "new_revision")? }),
            "version differs" => Ok(RegisterWriteOutcome::VersionDiffers),
            _ => Err(malformed("outcome")),
        }
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome> {
        let this_register = is_path(register);
        let sql = format!(
            "DELETE FROM lh_registers WHERE {this_register} AND version = {version};
             SELECT IF(ROW_COUNT() = 1, 'deleted', 'version differs') AS outcome;"
        );

        let (outcome, _) = self.change("delete register", &sql).await?;
        match outcome.as_str() {
            "deleted" => Ok(DeleteOutcome::Deleted),
            "version differs" => Ok(DeleteOutcome::VersionDiffers),
            _ => Err(malformed("outcome")),
        }
    }

    async fn register_keys(&self, kind: KeyKind, page: KeyPage) -> Result<Vec<Vec<u8>>> {
        let base = KeyPath::prefix(&self.namespace, kind);
        let after = literal([base.as_bytes(), &page.after].concat());
        let before = literal(format!("{base}{}", page.before));
        let base_len = base.len();
        let limit = page.limit;
        let sql = format!(
            "SELECT SUBSTRING(path, {base_len} + 1) AS segment FROM lh_registers
             WHERE path > {after} AND path < {before} ORDER BY path LIMIT {limit}"
        );

        let rows = self.requests.query("list registers", sql).await?;
        rows.iter().map(|row| get(row, "segment")).collect()
    }

    async fn load_register(&self, register: &KeyPath) -> Result<RegisterState> {
        let this_register = is_path(register);
        let sql = format!(
            "SELECT revision, COALESCE(version, 0) AS version
             FROM lh_sequence LEFT JOIN lh_registers ON {this_register}"
        );

        let rows = self.requests.query("load register", sql).await?;
        let row = first(&rows)?;
        Ok(RegisterState { version: get(row, "version")?, revision: get(row, "revision")? })
    }

    // ===== Watching =====

    // MariaDB has no notifications. Each watch asks for the initial load and then stays silent,
    // while the core polls `load_queue` or `load_register`.
    fn needs_polling(&self) -> bool {
        true
    }

    fn watch_queue(&self, _: &KeyPath, _: ReplicaScope) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> {
        stream::iter([WatchEvent::Resync]).chain(stream::pending())
    }

    fn watch_register(&self, _: &KeyPath) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> {
        stream::iter([WatchEvent::Resync]).chain(stream::pending())
    }

    // Every load goes to the server, so there is no cache to replace.
    async fn reload(&self) {}
}

// ===== Building SQL =====

/// Encodes arbitrary bytes as an SQL literal that needs no escaping.
fn literal(bytes: impl AsRef<[u8]>) -> String {
    format!("x'{}'", hex::encode(bytes))
}

fn is_path(path: &KeyPath) -> String {
    format!("path = {}", literal(path.as_str()))
}

fn is_attempt(queue: &KeyPath, attempt: AttemptId) -> String {
    format!("{} AND attempt = '{attempt}'", is_path(queue))
}

/// Builds the condition for `if_version`. A missing row counts as version 0 (`Session` 5).
fn has_version(table: &str, this_row: &str, version: Option<u64>) -> String {
    let Some(version) = version else { return "TRUE".to_owned() };
    format!("COALESCE((SELECT version FROM {table} WHERE {this_row}), 0) = {version}")
}

/// Builds the condition for `if_held`, which mirrors [`HeldEntry::matches`] (`Session` 6).
fn is_held(held: Option<&HeldEntry>) -> String {
    let Some(held) = held else { return "TRUE".to_owned() };
    let this_attempt = is_attempt(&held.queue, held.attempt);
    let order = held.order;
    let mode = held.mode.unmarked();

    // A trailing `g` is the `marked` flag, which must not affect the comparison.
    format!(
        "EXISTS (SELECT 1 FROM lh_entries
             WHERE {this_attempt} AND entry_order = {order} AND mode IN ('{mode}', '{mode}g'))"
    )
}

/// Builds the condition for `only_if_free`, which mirrors `Contenders::admits` (`Queue` 2).
fn admits(queue: &KeyPath, mode: Mode) -> String {
    let can_share = match mode {
        Mode::Exclusive => "FALSE".to_owned(),
        Mode::Shared => format!("SUM(mode = '{mode}') = COUNT(*)"),
        Mode::Permits { count, limit, .. } => {
            format!("SUM(permits) + {count} <= LEAST(MIN(permit_limit), {limit})")
        }
    };
    format!("(SELECT COUNT(*) = 0 OR {can_share} FROM lh_entries WHERE {})", is_path(queue))
}

/// Builds the assignments that store an entry's mode and value.
fn assign_contents(mode: Mode, value: &[u8]) -> String {
    let (permits, limit) = match mode {
        Mode::Permits { count, limit, .. } => (count, limit),
        // To a semaphore, any other kind of entry makes the queue look full.
        Mode::Exclusive | Mode::Shared => (1, 1),
    };
    format!("mode = '{mode}', permits = {permits}, permit_limit = {limit}, value = {}", literal(value))
}

/// Builds a query for the time until the next session expires, which is `NULL` if there are none.
fn select_next_expiry() -> String {
    format!("SELECT GREATEST(MIN(expires_at) - {NOW}, 0) AS next_expiry FROM lh_sessions")
}

// ===== Decoding replies =====

fn to_entry(row: &Row) -> Result<Entry> {
    let ListedEntry { contender, version } = to_listed_entry(row)?;
    let Contender { attempt, position, mode } = contender;
    let value: Vec<u8> = get(row, "value")?;
    Ok(Entry { attempt, order: position, mode, value: value.into(), version })
}

fn to_listed_entry(row: &Row) -> Result<ListedEntry> {
    let attempt = parse(row, "attempt")?;
    let position = get(row, "entry_order")?;
    let mode = parse(row, "mode")?;
    Ok(ListedEntry { contender: Contender { attempt, position, mode }, version: get(row, "version")? })
}

fn to_placed(row: &Row) -> Result<EnqueueReply> {
    let ListedEntry { contender, version } = to_listed_entry(row)?;
    let Contender { attempt, position: order, mode } = contender;
    let len = get(row, "len")?;

    // If this is the only entry, the core can grant the lock without loading the queue.
    let contenders = if len == 1 { Some(Contenders::single(attempt, order, mode)) } else { None };
    Ok(EnqueueReply::Placed { order, version, len: Some(len), contenders })
}

fn to_own_entry(namespace: &Namespace, row: &Row) -> Result<OwnEntry> {
    let path: String = get(row, "path")?;
    let queue = KeyPath::parse_queue(namespace, &path).ok_or_else(|| malformed("path"))?;
    Ok(OwnEntry { queue, attempt: parse(row, "attempt")? })
}

fn to_entry_revision(row: &Row) -> Result<EntryRevision> {
    Ok(EntryRevision { revision: get(row, "new_revision")?, is_own: get(row, "is_own")? })
}

fn to_versioned_value(row: &Row) -> Result<VersionedValue> {
    let value: Vec<u8> = get(row, "value")?;
    Ok(VersionedValue { value: value.into(), version: get(row, "version")? })
}

fn to_next_expiry(row: &Row) -> Result<Option<Duration>> {
    let micros: Option<u64> = get(row, "next_expiry")?;
    Ok(micros.map(Duration::from_micros))
}

fn first(rows: &[Row]) -> Result<&Row> {
    rows.first().ok_or_else(|| malformed("row"))
}

fn get<T: FromValue>(row: &Row, column: &str) -> Result<T> {
    match row.get_opt(column) {
        Some(Ok(value)) => Ok(value),
        Some(Err(_)) | None => Err(malformed(column)),
    }
}

fn parse<T: FromStr>(row: &Row, column: &str) -> Result<T> {
    let text: String = get(row, column)?;
    text.parse().map_err(|_| malformed(column))
}

/// Reports a reply that we can't decode. Skipping the row instead could hide a lock's holder.
fn malformed(part: &str) -> BackendError {
    BackendError::new(BackendErrorKind::Corrupt, format!("missing or invalid {part} in a reply from MariaDB"))
}
