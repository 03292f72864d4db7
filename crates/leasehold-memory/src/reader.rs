//! The reads of sessions and of read-only connections.

use std::ops::Bound::{Excluded, Unbounded};

use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, Entry, KeyKind, KeyPath, Namespace, VersionedValue, async_trait,
};

use crate::connection::fault::Operation;
use crate::connection::{CallContext, Connection};
use crate::service::queue_table::QueueRecord;

pub(crate) struct MemoryReader {
    pub(crate) connection: Connection,
    /// The session that must be alive, if any.
    pub(crate) session: Option<u64>,
    pub(crate) namespace: Namespace,
}

#[async_trait]
impl Reader for MemoryReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let session = self.session;
        let start = prefix.to_owned();
        let prefix = KeyPath::prefix(&self.namespace, kind);
        self.connection
            .call(CallContext::new(Operation::Queues), move |state, _| {
                session.map(|session| state.session(session)).transpose()?;
                let paths = state
                    .queues
                    .keys()
                    .filter(|path| is_below(path, &prefix) && path.last_segment().starts_with(&start));
                Ok(paths.map(|path| KeyPath::clone(path)).collect())
            })
            .await
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        let session = self.session;
        let path = queue.clone();
        self.connection
            .call(CallContext::at(Operation::Entries, queue, None), move |state, _| {
                session.map(|session| state.session(session)).transpose()?;
                Ok(state.queues.get(&path).map(QueueRecord::entries).unwrap_or_default())
            })
            .await
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        let session = self.session;
        let path = register.clone();
        self.connection
            .call(CallContext::at(Operation::Read, register, None), move |state, _| {
                session.map(|session| state.session(session)).transpose()?;
                Ok(state.registers.get(&path).cloned())
            })
            .await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let session = self.session;
        let of_kind = KeyPath::prefix(&self.namespace, kind);
        let within = format!("{of_kind}{prefix}");
        let start = KeyPath::from_listing(&self.namespace, kind, after).map_or(Unbounded, Excluded);
        let after = format!("{of_kind}{after}");
        self.connection
            .call(CallContext::new(Operation::Registers), move |state, _| {
                session.map(|session| state.session(session)).transpose()?;
                let paths = state.registers.range::<KeyPath, _>((start, Unbounded)).map(|(path, _)| &**path);
                let paths = paths.skip_while(|path| *path.as_str() <= *after || *path.as_str() < *within);
                let paths = paths.take_while(|path| path.as_str().starts_with(&within));
                Ok(paths.filter(|path| is_below(path, &of_kind)).take(count).cloned().collect())
            })
            .await
    }
}

/// Returns `true` if `path` is `prefix` and a segment. A longer path belongs to a nested namespace.
fn is_below(path: &KeyPath, prefix: &str) -> bool {
    path.as_str().strip_prefix(prefix).is_some_and(|name| !name.contains('/'))
}
