//! The queries that sessions and read-only connections share.

use leasehold_core::backend::{
    AttemptId, Contender, Entry, KeyKind, KeyPage, KeyPath, Namespace, VersionedValue,
};

use crate::database::{SessionState, Transaction, Work};
use crate::error::Result;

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

/// Returns the query for a register.
pub(crate) fn register(path: KeyPath) -> impl Work<Option<VersionedValue>> {
    move |tx: &Transaction<'_>| {
        let sql = "SELECT version, CAST(value AS BLOB) FROM registers WHERE path = ?";
        let row = tx.rows::<(i64, Vec<u8>)>(sql, [path.as_str()])?.pop();
        let Some((version, value)) = row else { return Ok(None) };

        Ok(Some(VersionedValue { value: value.into(), version: version.unsigned_abs() }))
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
