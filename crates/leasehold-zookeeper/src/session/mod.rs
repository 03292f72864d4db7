//! ZooKeeper sessions.

pub(crate) mod cleanup;
pub(crate) mod extra_client;
pub(crate) mod renewal;
pub(crate) mod renewal_window;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::replica::PathCache;
use leasehold_core::backend::{
    BackendError, DeleteOutcome, KeyKind, KeyPath, LivenessCell, LossReason, Namespace, OwnEntry, Queue,
    RegisterWrite, RegisterWriteOutcome, Session, VersionedValue,
};
use zookeeper_client::Error;

use crate::connection::{Connection, MAX_IN_FLIGHT, Request};
use crate::queue::ZooKeeperQueue;
use crate::queue::layout::{Directory, parse_node};
use crate::queue::listing::Children;
use crate::register::{self, Registers};

pub(crate) struct ZooKeeperSession {
    connection: Arc<Connection>,
    namespace: Namespace,
    ttl: Duration,
    queues: PathCache<ZooKeeperQueue>,
    registers: Registers,
}

impl ZooKeeperSession {
    pub(crate) fn new(connection: Arc<Connection>, namespace: Namespace, ttl: Duration) -> Self {
        Self {
            registers: Registers::new(connection.clone()),
            connection,
            namespace,
            ttl,
            queues: PathCache::default(),
        }
    }
}

#[async_trait]
impl Session for ZooKeeperSession {
    fn id(&self) -> String {
        format!("{:#x}", self.connection.session_id())
    }

    fn ttl(&self) -> Duration {
        self.ttl
    }

    fn liveness(&self) -> &Arc<LivenessCell> {
        &self.connection.liveness
    }

    fn queue(&self, path: &KeyPath) -> Arc<dyn Queue> {
        // A queue's state is cheap to rebuild, so an unused queue is not kept.
        self.queues.get_or_insert_with(path, || ZooKeeperQueue::new(self.connection.clone(), path))
    }

    async fn queues(&self, kind: KeyKind) -> Result<Vec<KeyPath>, BackendError> {
        let prefix = KeyPath::prefix(&self.namespace, kind);
        let directory = format!("/{}", prefix.trim_end_matches('/'));
        let request = self.connection.request("listing the queues")?;
        request
            .run(async {
                let segments = match request.client().list_children(&directory).await {
                    Err(Error::NoNode) => return Ok(Vec::new()),
                    segments => segments.map_err(|error| request.read_error(error))?,
                };
                let paths = segments.iter().filter_map(|s| KeyPath::from_listing(&self.namespace, kind, s));
                // Collect first: the compiler cannot always prove that a stream over borrowing
                // closures is `Send`.
                let occupied: Vec<_> = paths.map(|path| path_if_occupied(&request, path)).collect();
                let found: Vec<_> =
                    stream::iter(occupied).buffer_unordered(MAX_IN_FLIGHT).try_collect().await?;
                let mut queues: Vec<_> = found.into_iter().flatten().collect();
                queues.sort();
                Ok(queues)
            })
            .await
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        let request = self.connection.request("listing the session's entries")?;
        let nodes = request.run(async { request.read(request.client().list_ephemerals("/")).await }).await;
        Ok(nodes?.iter().filter_map(|node| parse_node(&self.namespace, node)).collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        self.registers.read(register).await
    }

    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        self.registers.write(register, write).await
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError> {
        self.registers.delete(register, version).await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        register::list(&self.connection, &self.namespace, kind, after, count).await
    }

    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError> {
        self.registers.changed(register, seen).await
    }

    /// Does nothing. A watch ends with its last waiter, and each new watch reads the register.
    async fn reload_register(&self, _register: &KeyPath) {}

    async fn close(&self) {
        self.connection.shut_down(LossReason::ShutDown);
        // A timeout means that the service is unreachable. The session then expires after its TTL.
        let _ = tokio::time::timeout(self.connection.request_timeout(), self.connection.finish_close()).await;
    }
}

/// Returns the path if its queue has contenders.
async fn path_if_occupied(request: &Request<'_>, path: KeyPath) -> Result<Option<KeyPath>, BackendError> {
    let Directory { path: directory, layout } = Directory::of(&path);
    let children = match request.client().check_stat(&directory).await {
        Ok(Some(stat)) if stat.num_children > 0 => request.client().list_children(&directory).await,
        Ok(_) => return Ok(None),
        Err(error) => Err(error),
    };
    match children {
        Ok(children) => Ok((!Children::new(layout, &children, 0).names.is_empty()).then_some(path)),
        Err(Error::NoNode) => Ok(None),
        Err(error) => Err(request.read_error(error)),
    }
}

impl Drop for ZooKeeperSession {
    fn drop(&mut self) {
        // The cleanup at the service continues in the background.
        self.connection.shut_down(LossReason::ShutDown);
    }
}
