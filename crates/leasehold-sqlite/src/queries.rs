//! The queries that sessions and read-only connections share.

use leasehold_core::backend::{
    AttemptId, BatchAnswer, BatchRead, Contender, Entry, Fingerprint, KeyKind, KeyPage, KeyPath, Namespace,
    VersionedValue,
};

use crate::database::{SessionState, Transaction, Work};
use crate::error::Result;

/// A batch stops once its answers have reached this size, so that it doesn't delay renewals.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// What a read does with the entries of dead sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeadEntries {
    /// They count until they are removed, which a session can do.
    Include,
    /// They are left out, because a read-only connection can't remove them.
    Hide,
}

/// A row of `entries`, without its value.
pub(crate) struct EntryRow {
    pub(crate) contender: Contender,
    pub(crate) version: u64,
    pub(crate) session: String,
}

/// Reads the entries that meet a condition, in order. Skips rows in a foreign format.
fn entry_rows(tx: &Transaction<'_>, condition: &str, with: impl rusqlite::Params) -> Result<Vec<EntryRow>> {
    let sql = format!("SELECT attempt, entry_order, mode, version, session FROM entries WHERE {condition}");
    let parse = |(attempt, order, mode, version, session): (String, i64, String, i64, String)| {
        let position = order.try_into().ok()?;
        let contender = Contender { attempt: attempt.parse().ok()?, position, mode: mode.parse().ok()? };
        Some(EntryRow { contender, version: version.try_into().ok()?, session })
    };

    let rows = tx.rows(&sql, with)?;
    Ok(rows.into_iter().filter_map(parse).collect())
}

pub(crate) fn queue_rows(tx: &Transaction<'_>, queue: &KeyPath) -> Result<Vec<EntryRow>> {
    entry_rows(tx, "queue = ? ORDER BY entry_order", [queue.as_str()])
}

pub(crate) fn find(tx: &Transaction<'_>, queue: &KeyPath, attempt: AttemptId) -> Result<Option<EntryRow>> {
    let mut rows = entry_rows(tx, "queue = ? AND attempt = ?", (queue.as_str(), attempt.to_string()))?;
    Ok(rows.pop())
}

pub(crate) fn with_value(tx: &Transaction<'_>, row: EntryRow) -> Result<Entry> {
    let Contender { attempt, position: order, mode } = row.contender;
    let sql = "SELECT CAST(value AS BLOB) FROM entries WHERE entry_order = ?";
    let (value,): (Vec<u8>,) = tx.rows(sql, [order.cast_signed()])?.pop().unwrap_or_default();
    Ok(Entry { attempt, order, mode, value: value.into(), version: row.version })
}

fn with_values(
    tx: &Transaction<'_>,
    rows: impl IntoIterator<Item = EntryRow>,
    dead: DeadEntries,
) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for row in rows {
        let is_hidden = dead == DeadEntries::Hide && tx.session_state(&row.session)? == SessionState::Dead;
        if !is_hidden {
            entries.push(with_value(tx, row)?);
        }
    }
    Ok(entries)
}

/// Returns the query for the entries of a queue.
pub(crate) fn entries(queue: KeyPath, dead: DeadEntries) -> impl Work<Vec<Entry>> {
    move |tx: &Transaction<'_>| with_values(tx, queue_rows(tx, &queue)?, dead)
}

/// Returns the query for a batch of reads.
pub(crate) fn batch(reads: Vec<BatchRead>, dead: DeadEntries) -> impl Work<Vec<Option<BatchAnswer>>> {
    move |tx: &Transaction<'_>| {
        let mut answers = Vec::new();
        let mut bytes = 0;
        for read in &reads {
            let answer = match read {
                BatchRead::Entries(queue) => {
                    BatchAnswer::Entries(with_values(tx, queue_rows(tx, queue)?, dead)?)
                }
                BatchRead::Entry(queue, attempt) => {
                    BatchAnswer::Entries(with_values(tx, find(tx, queue, *attempt)?, dead)?)
                }
                BatchRead::Register(path) => BatchAnswer::Register(read_register(tx, path)?),
            };

            bytes += size_of_answer(&answer);
            answers.push(Some(answer));
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
        }
        Ok(answers)
    }
}

fn size_of_answer(answer: &BatchAnswer) -> usize {
    match answer {
        BatchAnswer::Entries(entries) => {
            entries.iter().map(|entry| size_of::<Entry>() + entry.value.len()).sum()
        }
        BatchAnswer::Register(content) => content.as_ref().map_or(0, |content| content.value.len()),
    }
}

/// Returns a query for the last path segment of each queue in which a live session has an entry.
pub(crate) fn queue_names(
    namespace: &Namespace,
    kind: KeyKind,
    prefix: &str,
) -> impl Work<Vec<String>> + use<> {
    let start = KeyPath::prefix(namespace, kind);
    let first = format!("{start}{prefix}");

    move |tx: &Transaction<'_>| {
        let sql = "SELECT DISTINCT session, queue FROM entries WHERE queue >= ?1 AND queue < ?1 || char(127) ORDER BY session";
        let rows = tx.rows::<(String, String)>(sql, [&first])?;

        let mut names = Vec::new();
        for of_session in rows.chunk_by(|(session, _), (next, _)| session == next) {
            let (session, _) = &of_session[0];
            let state = tx.session_state(session)?;
            if state == SessionState::Alive {
                let queues = of_session.iter().filter_map(|(_, path)| path.strip_prefix(&start));
                names.extend(queues.map(str::to_owned));
            }
        }
        Ok(names)
    }
}

fn read_register(tx: &Transaction<'_>, path: &KeyPath) -> Result<Option<VersionedValue>> {
    let sql = "SELECT version, CAST(value AS BLOB) FROM registers WHERE path = ?";
    let row = tx.rows::<(i64, Vec<u8>)>(sql, [path.as_str()])?.pop();
    let Some((version, value)) = row else { return Ok(None) };

    Ok(Some(VersionedValue { value: value.into(), version: version.unsigned_abs() }))
}

/// Returns the query for a register.
pub(crate) fn register(path: KeyPath) -> impl Work<Option<VersionedValue>> {
    move |tx: &Transaction<'_>| read_register(tx, &path)
}

/// Returns a query for as much of a register as it takes to compare it with a fingerprint.
pub(crate) fn register_start(path: KeyPath, seen: &Fingerprint) -> impl Work<Option<VersionedValue>> + use<> {
    let len = seen.prefix.len() as i64;
    move |tx: &Transaction<'_>| {
        // `substr` loads the whole value, so skip it if there is no prefix.
        let sql = "SELECT version, CASE WHEN ?2 > 0 THEN substr(CAST(value AS BLOB), 1, ?2) END \
                   FROM registers WHERE path = ?1";
        let row = tx.rows::<(i64, Option<Vec<u8>>)>(sql, (path.as_str(), len))?.pop();
        let Some((version, start)) = row else { return Ok(None) };

        Ok(Some(VersionedValue { value: start.unwrap_or_default().into(), version: version.unsigned_abs() }))
    }
}

/// Returns the query for a page of [`scan_registers`](leasehold_core::backend::scan_registers).
pub(crate) fn register_keys(
    namespace: &Namespace,
    kind: KeyKind,
    page: KeyPage,
) -> impl Work<Vec<Vec<u8>>> + use<> {
    let prefix = KeyPath::prefix(namespace, kind);
    move |tx: &Transaction<'_>| {
        let sql =
            "SELECT path FROM registers WHERE path > ?1 || ?2 AND path < ?1 || ?3 ORDER BY path LIMIT ?4";
        let after = String::from_utf8_lossy(&page.after);
        let paths = tx.texts(sql, (&prefix, &*after, &page.before, page.limit as i64))?;

        Ok(paths.iter().filter_map(|path| Some(path.strip_prefix(&prefix)?.into())).collect())
    }
}

pub(crate) fn register_version(tx: &Transaction<'_>, register: &KeyPath) -> Result<u64> {
    tx.number("SELECT version FROM registers WHERE path = ?", [register.as_str()])
}
