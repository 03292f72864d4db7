//! Paged listings of key ranges.

use etcd_client::{GetOptions, KeyValue};
use leasehold_core::backend::BackendError;

use crate::connection::Connection;
use crate::error::{Idempotency, corrupt};

/// The number of keys per request.
const PAGE_SIZE: i64 = 2_000;

/// The keys of a range as of one revision.
pub(crate) struct Listing {
    pub(crate) revision: i64,
    pub(crate) kvs: Vec<KeyValue>,
}

/// Lists the keys that start with `prefix`, which is printable ASCII. The read is linearizable.
pub(crate) async fn list(connection: &Connection, what: &str, prefix: &str) -> Result<Listing, BackendError> {
    list_with(connection, what, prefix, GetOptions::new()).await
}

/// Works like [`list`], but omits the values.
pub(crate) async fn list_keys(
    connection: &Connection,
    what: &str,
    prefix: &str,
) -> Result<Listing, BackendError> {
    list_with(connection, what, prefix, GetOptions::new().with_keys_only()).await
}

async fn list_with(
    connection: &Connection,
    what: &str,
    prefix: &str,
    options: GetOptions,
) -> Result<Listing, BackendError> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }

    let mut kvs = Vec::new();
    let mut revision = 0;
    let mut from = prefix.as_bytes().to_vec();
    loop {
        let mut response = connection
            .call(what, Idempotency::ReadOnly, |server| {
                let mut kv = server.kv.clone();
                let options =
                    options.clone().with_range(end.as_slice()).with_limit(PAGE_SIZE).with_revision(revision);
                let from = from.clone();
                async move { kv.get(from, Some(options)).await }
            })
            .await?;

        if revision == 0 {
            // Read the remaining pages at this revision.
            revision = response.header().ok_or_else(|| corrupt(what))?.revision();
        }

        let has_more = response.more();
        kvs.append(&mut response.take_kvs());
        match kvs.last() {
            Some(last) if has_more => {
                // Appending a zero byte gives the smallest key after `last`.
                from = last.key().to_vec();
                from.push(0);
            }
            _ => return Ok(Listing { revision, kvs }),
        }
    }
}
