//! The listing of a session's entries: the keys attached to its lease.
//!
//! The leader has these keys in memory, so the listing reads no value. A key in the foreign layout
//! names its attempt. For a native key, the [pool](crate::queue::key_pool) knows the attempt. Only
//! the native keys that the pool does not know are read.
//!
//! After a restore, a key can have an earlier entry than the pool believes. That entry protects the
//! holder until a read of its own entry tells it, and is listed from then on.

use std::collections::HashMap;

use etcd_client::LeaseTimeToLiveOptions;
use leasehold_core::{
    BackendError, BackendErrorKind, ClientLayout, ForeignQueueLayout, KeyPath, Kind, OwnEntry,
};

use crate::connection::listing;
use crate::error::Idempotency;
use crate::queue::keys::{self, Layout};
use crate::session::SessionContext;

const WHAT: &str = "listing of the session's entries";

pub(crate) async fn list(context: &SessionContext) -> Result<Vec<OwnEntry>, BackendError> {
    let SessionContext { connection, lease, namespace, key_pool, .. } = context;
    let key_of = |queue: &KeyPath, slot| keys::entry_key(&keys::entry_prefix(queue), slot);
    let placed = key_pool.placed().into_iter();
    let mut placed: HashMap<_, _> = placed.map(|(slot, entry)| (key_of(&entry.queue, slot), entry)).collect();
    let attached = connection.call(WHAT, Idempotency::ReadOnly, |server| {
        let mut leases = server.lease.clone();
        async move { leases.time_to_live(lease.id, Some(LeaseTimeToLiveOptions::new().with_keys())).await }
    });
    let attached = match attached.await {
        // The client refuses a reply above 4 MiB, about 70,000 keys, and has no option for more.
        Err(error) if error.kind() == BackendErrorKind::Corrupt => return list_namespace(context).await,
        attached => attached?,
    };
    let mut entries = Vec::with_capacity(placed.len());
    for key in attached.keys().iter().filter_map(|key| std::str::from_utf8(key).ok()) {
        let Some((path, name)) = key.rsplit_once('/') else { continue };
        if let Some(entry) = placed.remove(key) {
            entries.push(entry);
        } else if let Some(queue) = KeyPath::parse_queue(namespace, path) {
            entries.extend(read_native_entry(context, queue, key).await?);
        } else {
            entries.extend(parse_foreign_entry(context, path, name));
        }
    }
    Ok(entries)
}

/// Finds the session's native entries by reading all entries of the namespace.
async fn list_namespace(context: &SessionContext) -> Result<Vec<OwnEntry>, BackendError> {
    let SessionContext { connection, lease, namespace, .. } = context;
    let mut entries = Vec::new();
    for kind in Kind::QUEUES {
        let listing = listing::list(connection, WHAT, &KeyPath::prefix(namespace, kind)).await?;
        entries.extend(listing.kvs.iter().filter(|kv| kv.lease() == lease.id).filter_map(|kv| {
            let queue = keys::queue_of(namespace, kind, kv.key())?;
            Some(OwnEntry { attempt: Layout::of(namespace, &queue).attempt_of(kv)?, queue })
        }));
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
    let layout = Layout::of(&context.namespace, &queue);
    let attempt = read.await?.kvs().first().and_then(|kv| layout.attempt_of(kv));
    Ok(attempt.map(|attempt| OwnEntry { queue, attempt }))
}

/// Returns `None` for the session's other keys, which are all in its namespace.
fn parse_foreign_entry(context: &SessionContext, path: &str, name: &str) -> Option<OwnEntry> {
    // Locks and elections have the same keys.
    let layout = ForeignQueueLayout::new(ClientLayout::EtcdV3, Kind::Lock);
    let queue = KeyPath::verbatim(&context.namespace, layout, path).ok()?;
    Some(OwnEntry { queue, attempt: name.split_once('-')?.1.parse().ok()? })
}
