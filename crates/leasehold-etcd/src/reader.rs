//! Reads that don't require a lease.

use std::sync::Arc;

use etcd_client::KeyValue;
use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, BatchAnswer, BatchRead, Entry, Fingerprint, KeyKind, KeyPath, VersionedValue, async_trait,
    scan_registers, sort_yielding,
};

use crate::connection::{Connection, listing};
use crate::keys::{self, Keyspace, Layout, final_slash};
use crate::{batch, register};

pub(crate) struct EtcdReader {
    pub(crate) connection: Arc<Connection>,
    pub(crate) keyspace: Keyspace,
}

#[async_trait]
impl Reader for EtcdReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let keyspace = &self.keyspace;
        let prefix = keyspace.prefix(kind) + prefix;
        let listing = listing::list(&self.connection, "listing queues", &prefix).await?;

        let paths = listing.kvs.into_iter().filter_map(|kv| {
            let path = keys::queue_of(keyspace, kind, kv.key())?;
            Layout::of(keyspace, &path).read(&kv).map(|_| path.clone())
        });

        // Key order differs from path order: `a/…` sorts after `a-/…`, but `a` before `a-`.
        Ok(sort_yielding(paths).await)
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        let layout = Layout::of(&self.keyspace, queue);
        let listing = listing::list(&self.connection, "listing entries", layout.prefix()).await?;
        final_slash::check(&layout, queue, listing.kvs.iter().map(KeyValue::key))?;
        if listing.kvs.is_empty() {
            final_slash::check_without_slash(&self.connection, &layout, queue).await?;
        }

        Ok(layout.entries(&listing).into_iter().map(Entry::from).collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        // A read-only connection reads the format version when it opens, and again as its
        // heartbeat.
        let is_format = *register == KeyPath::format_version(&self.keyspace.namespace);
        let what = if is_format { "connection" } else { "reading a register" };
        register::read(&self.connection, what, &self.keyspace.key(register)).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        batch::read(&self.connection, &self.keyspace, reads, |_, _| None).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        batch::register_matches(&self.connection, &self.keyspace.key(register), seen).await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let read_keys = |page| register::read_keys(&self.connection, &self.keyspace, kind, page);
        scan_registers(&self.keyspace.namespace, kind, prefix, after, count, read_keys).await
    }
}
