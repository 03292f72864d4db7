//! Answers a batch of reads with a single `SELECT`.
//!
//! The statement omits the values of a long queue, and all values once the reply has reached its
//! size limit. A read is left unanswered if any of its rows has no value or is damaged.

use leasehold_core::backend::{BackendError, BatchAnswer, BatchRead, KeyPath};
use tokio_postgres::SimpleQueryRow;

use crate::connection::{Call, Connection};
use crate::error::corrupt;
use crate::reply;
use crate::sql::{ENTRY_HEADER, LIVE_ENTRIES, sql};

const WHAT: &str = "reading a batch";

/// The length of the longest queue that a batch returns.
const MAX_QUEUE_LEN: usize = 64;

/// The maximum total size of the values in a reply, before they are encoded.
const MAX_REPLY_BYTES: usize = 4 << 20;

/// Answers a batch. `hint_of` returns the session's hint for a queue, if it has one.
pub(super) async fn read(
    connection: &Connection,
    reads: &[BatchRead],
    hint_of: impl Fn(&KeyPath) -> Option<String>,
) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
    if reads.is_empty() {
        return Ok(Vec::new());
    }

    let wanted: Vec<_> = (0..).zip(reads).map(|(index, read)| wanted_row(index, read, &hint_of)).collect();
    let rows = connection.run(&Call::repeatable(WHAT, statement(&wanted.join(",")))).await?;

    let mut rows_by_read = vec![Vec::new(); reads.len()];
    for row in &rows {
        let index = row.get(2).and_then(|index| index.parse::<usize>().ok());
        let of_read = index.and_then(|index| rows_by_read.get_mut(index)).ok_or_else(|| corrupt(WHAT))?;
        of_read.push(row);
    }
    Ok(reads.iter().zip(rows_by_read).map(|(read, rows)| answer(read, &rows)).collect())
}

/// Returns the row of the statement's `wanted` table that describes a read.
fn wanted_row(index: u64, read: &BatchRead, hint_of: impl Fn(&KeyPath) -> Option<String>) -> String {
    match read {
        BatchRead::Entries(queue) => match hint_of(queue) {
            Some(hint) => sql!("({},'queue',{},'',leasehold.empty_up_to({}))", index, queue, hint),
            // A read-only role may not be allowed to call functions.
            None => sql!("({},'queue',{},'',0)", index, queue),
        },
        BatchRead::Entry(queue, attempt) => sql!("({},'entry',{},{},0)", index, queue, attempt),
        BatchRead::Register(register) => sql!("({},'register',{},'',0)", index, register),
    }
}

/// Returns a statement whose rows have the columns of the separate read, followed by the read's
/// index. `octet_length` doesn't fetch a large value, so an omitted one costs nothing.
fn statement(wanted: &str) -> String {
    let select_entries = format!("SELECT {ENTRY_HEADER}, value, entry_order FROM {LIVE_ENTRIES}");

    format!(
        "SELECT header, CASE WHEN count(*) OVER (PARTITION BY number) <= {MAX_QUEUE_LEN} \
             AND sum(octet_length(value)) OVER (ORDER BY number) <= {MAX_REPLY_BYTES} \
             THEN encode(value, 'hex') END, number \
         FROM (VALUES {wanted}) AS wanted (number, kind, name, attempt_id, empty_up_to), LATERAL ( \
             ({select_entries} AND kind = 'queue' AND queue = name AND entry_order > empty_up_to \
                 ORDER BY entry_order LIMIT {MAX_QUEUE_LEN} + 1) \
             UNION ALL ({select_entries} AND kind = 'entry' AND attempt = attempt_id \
                 AND queue IS NOT DISTINCT FROM name LIMIT 1) \
             UNION ALL (SELECT version::text, value, 0 FROM leasehold.registers \
                 WHERE kind = 'register' AND path = name LIMIT 1) \
         ) AS found (header, value, entry_order) \
         ORDER BY number, entry_order"
    )
}

fn answer(read: &BatchRead, rows: &[&SimpleQueryRow]) -> Option<BatchAnswer> {
    let answer = match read {
        BatchRead::Entries(_) | BatchRead::Entry(..) => {
            BatchAnswer::Entries(rows.iter().copied().map(reply::parse_entry).collect::<Option<_>>()?)
        }
        BatchRead::Register(_) => match rows.first() {
            Some(row) => BatchAnswer::Register(Some(reply::parse_register(row)?)),
            None => BatchAnswer::Register(None),
        },
    };
    Some(answer)
}
