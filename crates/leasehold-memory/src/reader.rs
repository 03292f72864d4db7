//! Read operations shared by sessions and read-only connections.

use std::ops::Bound::{Excluded, Unbounded};

use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, Entry, KeyKind, KeyPath, Namespace, VersionedValue, async_trait,
};

use crate::connection::fault::Operation;
use crate::connection::{CallContext, Connection};
use crate::service::queue_table::QueueRecord;
use crate::service::state::ServiceState;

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
        let prefix = prefix.to_owned();
        let of_kind = KeyPath::prefix(&self.namespace, kind);

        let list = move |state: &mut ServiceState, _| {
            check_session(state, session)?;

            let paths = state.queues.keys().filter(|path| is_below(path, &of_kind));
            let paths = paths.filter(|path| path.last_segment().starts_with(&prefix));
            Ok(paths.map(|path| KeyPath::clone(path)).collect())
        };
        self.connection.call(CallContext::new(Operation::Queues), list).await
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        let session = self.session;
        let path = queue.clone();

        let read = move |state: &mut ServiceState, _| {
            check_session(state, session)?;
            Ok(state.queues.get(&path).map(QueueRecord::entries).unwrap_or_default())
        };
        self.connection.call(CallContext::at(Operation::Entries, queue, None), read).await
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        let session = self.session;
        let path = register.clone();

        let read = move |state: &mut ServiceState, _| {
            check_session(state, session)?;
            Ok(state.registers.get(&path).cloned())
        };
        self.connection.call(CallContext::at(Operation::Read, register, None), read).await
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
        let start = match KeyPath::from_listing(&self.namespace, kind, after) {
            Some(path) => Excluded(path),
            None => Unbounded,
        };
        let after = format!("{of_kind}{after}");

        let list = move |state: &mut ServiceState, _| {
            check_session(state, session)?;

            let paths = state.registers.range::<KeyPath, _>((start, Unbounded)).map(|(path, _)| &**path);
            let paths = paths.skip_while(|path| *path.as_str() <= *after || *path.as_str() < *within);
            let paths = paths.take_while(|path| path.as_str().starts_with(&within));
            Ok(paths.filter(|path| is_below(path, &of_kind)).take(count).cloned().collect())
        };
        self.connection.call(CallContext::new(Operation::Registers), list).await
    }
}

/// Checks that the reader's session is alive. A read-only connection has no session.
fn check_session(state: &mut ServiceState, session: Option<u64>) -> Result<(), BackendError> {
    if let Some(session) = session {
        state.session(session)?;
    }
    Ok(())
}

/// Returns `true` if `path` is `prefix` followed by one segment. A longer path belongs to a nested
/// namespace.
fn is_below(path: &KeyPath, prefix: &str) -> bool {
    path.as_str().strip_prefix(prefix).is_some_and(|name| !name.contains('/'))
}
