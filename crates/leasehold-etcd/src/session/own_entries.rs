//! Lists a session's entries by looking up the keys attached to its lease.
//!
//! # Implementation
//!
//! The leader keeps these keys in memory and can list them without reading any values. In the
//! foreign layout, the key identifies the attempt. Native keys are
//! [reused](crate::keys::key_pool), however, so after a restore they can hold an earlier entry.
//! Reading every key would be too expensive, so we do the following:
//!
//! 1. We read a native key on every listing until we find the entry that the pool expects there.
//!    From then on, the entry is *verified*.
//! 2. A restore loses the newest writes, so if any verified entry is lost, the newest verified
//!    entry is lost too. Each listing reads this *witness* after copying the pool.
//! 3. If the witness exists, so do all verified entries whose keys were listed. Otherwise, all
//!    entries become unverified.
//!
//! Dropping the future leaves some entries unverified.

use std::collections::HashMap;

use etcd_client::LeaseTimeToLiveOptions;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, ClientLayout, ForeignQueueLayout, KeyKind, KeyPath, OwnEntry,
};

use crate::connection::listing;
use crate::context::SessionContext;
use crate::error::Idempotency;
use crate::keys::key_pool::PlacedEntry;
use crate::keys::{self, Layout};

const WHAT: &str = "listing the session's entries";

const MAX_CONCURRENT_READS: usize = 64;

pub(crate) async fn list(context: &SessionContext) -> Result<Vec<OwnEntry>, BackendError> {
    let SessionContext { connection, lease, keyspace, key_pool, .. } = context;
    let key_of =
        |own: &PlacedEntry| keyspace.key(keys::entry_key(&keys::entry_prefix(&own.entry.queue), own.slot));
    let mut placed: HashMap<_, _> = key_pool.placed().into_iter().map(|own| (key_of(&own), own)).collect();

    let attached = connection.call(WHAT, Idempotency::ReadOnly, |server| {
        let mut leases = server.lease.clone();
        async move { leases.time_to_live(lease.id, Some(LeaseTimeToLiveOptions::new().with_keys())).await }
    });
    let attached = match attached.await {
        // The client rejects replies over 4 MiB (about 70,000 keys), and the limit is not
        // configurable.
        Err(error) if error.kind() == BackendErrorKind::Corrupt => return list_namespace(context).await,
        attached => attached?,
    };

    let witness = placed.iter().filter(|(_, own)| own.is_verified).max_by_key(|(_, own)| own.order);
    if let Some((key, PlacedEntry { entry, .. })) = witness {
        let found = read_native_entry(context, entry.queue.clone(), key).await?;
        let is_lost = found.as_ref() != Some(entry);
        if is_lost {
            for own in placed.values_mut() {
                own.is_verified = false;
                key_pool.set_verified(own.entry.attempt, false);
            }
        }
    }

    let mut entries = Vec::with_capacity(placed.len());
    let mut reads = Vec::new();
    for key in attached.keys().iter().filter_map(|key| std::str::from_utf8(key).ok()) {
        let Some(below_root) = key.strip_prefix(&keyspace.root) else { continue };
        let Some((path, name)) = below_root.rsplit_once('/') else { continue };

        let expected = placed.remove(key);
        if let Some(own) = expected
            && own.is_verified
        {
            entries.push(own.entry);
        } else if let Some(queue) = KeyPath::parse_queue(&keyspace.namespace, path) {
            reads.push(read_native_entry(context, queue, key));
        } else {
            entries.extend(parse_foreign_entry(context, path, name));
        }
    }

    let read: Vec<_> = stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS).try_collect().await?;
    for entry in read.into_iter().flatten() {
        key_pool.set_verified(entry.attempt, true);
        entries.push(entry);
    }
    Ok(entries)
}

/// Finds the session's native entries by reading all entries of the namespace.
async fn list_namespace(context: &SessionContext) -> Result<Vec<OwnEntry>, BackendError> {
    let SessionContext { connection, lease, keyspace, .. } = context;
    let mut entries = Vec::new();
    for kind in KeyKind::QUEUES {
        let listing = listing::list(connection, WHAT, &keyspace.prefix(kind)).await?;

        for kv in listing.kvs.iter().filter(|kv| kv.lease() == lease.id) {
            let Some(queue) = keys::queue_of(keyspace, kind, kv.key()) else { continue };
            let Some(attempt) = Layout::of(keyspace, &queue).attempt_of(kv) else { continue };
            entries.push(OwnEntry { queue, attempt });
        }
    }
    Ok(entries)
}

async fn read_native_entry(
    context: &SessionContext,
    queue: KeyPath,
    key: &str,
) -> Result<Option<OwnEntry>, BackendError> {
    let read = context.connection.call(WHAT, Idempotency::ReadOnly, |server| {
        let mut kv = server.kv.clone();
        async move { kv.get(key, None).await }
    });
    let layout = Layout::of(&context.keyspace, &queue);

    let response = read.await?;
    let Some(kv) = response.kvs().first() else { return Ok(None) };
    Ok(layout.attempt_of(kv).map(|attempt| OwnEntry { queue, attempt }))
}

/// Returns `None` for the session's other keys, which are all in its namespace.
fn parse_foreign_entry(context: &SessionContext, path: &str, name: &str) -> Option<OwnEntry> {
    // Locks and elections have the same keys.
    let layout = ForeignQueueLayout::new(ClientLayout::EtcdV3, KeyKind::Mutex);
    let queue = KeyPath::verbatim(&context.keyspace.namespace, layout, path).ok()?;

    let (_lease, attempt) = name.split_once('-')?;
    Some(OwnEntry { queue, attempt: attempt.parse().ok()? })
}
