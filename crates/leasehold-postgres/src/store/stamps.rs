//! Lists the stamps of registers, for a prefix watch.
//!
//! A version can repeat after a restore, but each write also stores a random id. The statement only
//! needs `SELECT`, and never fetches a large value.

use leasehold_core::backend::{
    BackendError, KeyPath, Namespace, RegisterStamp, StampListing, StampRange, StampSource, async_trait,
};
use tokio_postgres::SimpleQueryRow;

use super::reader::PostgresReader;
use crate::connection::Call;
use crate::error::corrupt;
use crate::sql::sql;

const WHAT: &str = "listing registers";

#[async_trait]
impl StampSource for PostgresReader {
    fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    fn generation(&self) -> u64 {
        0
    }

    async fn stamps(&self, range: StampRange<'_>) -> Result<Option<StampListing>, BackendError> {
        let prefix = KeyPath::prefix(&self.namespace, range.kind);
        let rows = self.requests.run(&Call::repeatable(WHAT, statement(&prefix, range))).await?;

        let Some(first) = rows.first() else { return Ok(None) };
        let digest = first.get(3).ok_or_else(|| corrupt(WHAT))?.to_owned();
        let stamps = rows[1..].iter().map(parse_stamp).collect::<Option<_>>();
        Ok(Some(StampListing { stamps: stamps.ok_or_else(|| corrupt(WHAT))?, digest }))
    }
}

/// Returns a statement that has no rows if the digest is the known one. Otherwise, the first row
/// has the digest, and each of the others has a key and its stamp.
fn statement(prefix: &str, range: StampRange<'_>) -> String {
    let path_of = |key| format!("{prefix}{}", String::from_utf8_lossy(key));
    sql!(
        "WITH page AS (SELECT path, version, last_write FROM leasehold.registers \
             WHERE path > {} AND path <= {} ORDER BY path LIMIT {}), \
         changed AS (SELECT digest FROM (SELECT encode(sha256(convert_to( \
                 coalesce(string_agg(path || ' ' || version || ' ' || last_write, ' '), ''), 'UTF8')), 'hex') \
             FROM page) AS hashed (digest) WHERE digest <> {}) \
         SELECT NULL AS key, NULL, NULL, digest FROM changed \
         UNION ALL SELECT substr(path, {}), version, last_write, NULL FROM page WHERE EXISTS (TABLE changed) \
         ORDER BY key NULLS FIRST",
        path_of(range.after),
        path_of(range.last),
        range.limit as u64,
        range.known_digest,
        prefix.len() as u64 + 1
    )
}

fn parse_stamp(row: &SimpleQueryRow) -> Option<(Vec<u8>, RegisterStamp)> {
    // An invalid version is reported when the register is read.
    let version = row.get(1)?.parse().unwrap_or(0);
    Some((row.get(0)?.into(), RegisterStamp { version, write_id: row.get(2)?.to_owned() }))
}
