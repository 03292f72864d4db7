//! Paged listings of key ranges.

use etcd_client::{GetOptions, GetResponse, KeyValue};
use leasehold_core::backend::{BackendError, PageSizer};

use crate::connection::Connection;
use crate::error::{Idempotency, corrupt};

/// The number of keys per request, if the values are known to be small.
const PAGE_SIZE: usize = 2_000;

/// The limits for a page whose values may be large.
const FIRST_LARGE_PAGE_SIZE: usize = 16;
const MAX_LARGE_PAGE_SIZE: usize = 1024;

/// The keys of a range as of one revision.
pub(crate) struct Listing {
    pub(crate) revision: i64,
    pub(crate) kvs: Vec<KeyValue>,
}

/// The keys that start with a prefix. The end is exact, so a permission for the prefix covers them.
#[derive(Clone)]
pub(crate) struct PrefixRange {
    pub(crate) from: String,
    pub(crate) to: String,
}

impl PrefixRange {
    /// `prefix` ends with a printable ASCII character.
    pub(crate) fn new(prefix: &str) -> Self {
        let mut to = prefix.to_owned();
        let next = to.pop().map(|last| char::from(last as u8 + 1));
        to.extend(next);
        Self { from: prefix.to_owned(), to }
    }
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
    let range = PrefixRange::new(prefix);
    let mut listing = Listing { revision: 0, kvs: Vec::new() };
    loop {
        let has_more = listing.read_page(connection, what, &range, options.clone(), PAGE_SIZE).await?;
        if !has_more {
            return Ok(listing);
        }
    }
}

/// Works like [`list`], but sizes each page by the values in the previous one.
pub(crate) async fn list_large(
    connection: &Connection,
    what: &str,
    range: &PrefixRange,
) -> Result<Listing, BackendError> {
    let mut listing = Listing { revision: 0, kvs: Vec::new() };
    let mut sizer = PageSizer::new(FIRST_LARGE_PAGE_SIZE, MAX_LARGE_PAGE_SIZE, connection.request_timeout());
    loop {
        let start = listing.kvs.len();
        match listing.read_page(connection, what, range, GetOptions::new(), sizer.start_page()).await {
            Ok(false) => return Ok(listing),
            Ok(true) => {
                let page = &listing.kvs[start..];
                sizer.record_page(page.len(), page.iter().map(|kv| kv.value().len()).sum());
            }
            Err(error) => sizer.record_failure(error)?,
        }
    }
}

impl Listing {
    /// Appends the next `size` keys. Returns `true` if there are more.
    async fn read_page(
        &mut self,
        connection: &Connection,
        what: &str,
        range: &PrefixRange,
        options: GetOptions,
        size: usize,
    ) -> Result<bool, BackendError> {
        let from = match self.kvs.last() {
            // Appending a zero byte gives the smallest key after `last`.
            Some(last) => &[last.key(), b"\0"].concat(),
            None => range.from.as_bytes(),
        };
        let limit = i64::try_from(size).unwrap_or(i64::MAX);
        let options = options.with_limit(limit).with_revision(self.revision);
        let mut page = get(connection, what, from, &range.to, options).await?;

        if self.revision == 0 {
            // Read the remaining pages at this revision.
            self.revision = page.header().ok_or_else(|| corrupt(what))?.revision();
        }

        let has_more = page.more() && !page.kvs().is_empty();
        self.kvs.append(&mut page.take_kvs());
        Ok(has_more)
    }
}

/// Reads the keys from `from` up to, but not including, `to`.
pub(crate) async fn get(
    connection: &Connection,
    what: &str,
    from: &[u8],
    to: &str,
    options: GetOptions,
) -> Result<GetResponse, BackendError> {
    let reply = connection.call(what, Idempotency::ReadOnly, |server| {
        let mut kv = server.kv.clone();
        let options = options.clone().with_range(to);
        async move { kv.get(from, Some(options)).await }
    });
    reply.await
}
