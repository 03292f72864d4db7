//! A test service that stores its queues in another client's layout.
//!
//! # Implementation
//!
//! Each queue is redirected to `laid-out/<path>` in the client layout, and all other operations are
//! forwarded to the inner test service. Because the cases use lock names rather than paths, they
//! work unchanged.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, BatchAnswer, BatchRead, ForeignQueueLayout, KeyKind, KeyPath, LockBackend, Queue, Recency,
    Session,
};
use leasehold_core::config::Namespace;
use leasehold_core::interop::ClientLayout;

use crate::contract::{Access, TestService};
use crate::hooks::{BackendHooks, HookedBackend};

/// The parent of all redirected queues.
const PATH_PREFIX: &str = "laid-out";

/// A wrapper that stores the queues of a test service in another client's layout.
pub(super) struct ForeignLayoutService {
    inner: Arc<dyn TestService>,
    layout: ClientLayout,
}

impl ForeignLayoutService {
    /// Wraps `service`. Its backends must support `layout`.
    pub(super) fn new(service: Arc<dyn TestService>, layout: ClientLayout) -> Self {
        Self { inner: service, layout }
    }

    fn with_layout(&self, backend: Arc<dyn LockBackend>) -> Arc<dyn LockBackend> {
        Arc::new(HookedBackend::new(backend, self.layout))
    }
}

/// Returns the location of the redirected queue, as a leasehold path.
fn prefixed_path(path: &KeyPath) -> KeyPath {
    let (namespace, kind, segment) = parts(path);
    let namespace = Namespace::parse(&format!("{PATH_PREFIX}/{namespace}")).expect("a valid namespace");
    KeyPath::from_listing(&namespace, kind, segment).expect("a valid name")
}

fn parts(path: &KeyPath) -> (&str, KeyKind, &str) {
    let (rest, segment) = path.as_str().rsplit_once('/').expect("a path of a namespace");
    let (namespace, kind) = rest.rsplit_once('/').expect("a path of a namespace");
    let kind = KeyKind::QUEUES.into_iter().find(|known| known.segment() == kind).expect("a queue's path");
    (namespace, kind, segment)
}

#[async_trait]
impl TestService for ForeignLayoutService {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        self.with_layout(self.inner.backend())
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        self.with_layout(self.inner.direct_backend())
    }

    fn ttl(&self) -> Duration {
        self.inner.ttl()
    }

    async fn expire_session(&self, id: &str) {
        self.inner.expire_session(id).await;
    }

    async fn remove_queue(&self, path: &KeyPath) {
        self.inner.remove_queue(&prefixed_path(path)).await;
    }

    async fn insert_foreign_data(&self, path: &KeyPath) {
        self.inner.insert_foreign_data(&prefixed_path(path)).await;
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let above = format!("{PATH_PREFIX}/");
        let laid_out = self.inner.list_keys(&format!("{above}{prefix}")).await;
        let laid_out = laid_out.into_iter().filter_map(|key| Some(key.strip_prefix(&above)?.to_owned()));
        // Tombstones are kept in the namespace.
        self.inner.list_keys(prefix).await.into_iter().chain(laid_out).collect()
    }

    async fn dump(&self) -> Vec<String> {
        self.inner.dump().await
    }

    async fn cut(&self) {
        self.inner.cut().await;
    }

    async fn heal(&self) {
        self.inner.heal().await;
    }

    async fn cut_replies(&self) {
        self.inner.cut_replies().await;
    }

    async fn hold_replies(&self) {
        self.inner.hold_replies().await;
    }

    async fn drop_notifications(&self) {
        self.inner.drop_notifications().await;
    }

    async fn restart(&self) {
        self.inner.restart().await;
    }

    async fn back_up(&self) {
        self.inner.back_up().await;
    }

    async fn restore(&self) {
        self.inner.restore().await;
    }

    async fn compact(&self) {
        self.inner.compact().await;
    }

    fn address(&self) -> String {
        self.inner.address()
    }

    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        self.with_layout(self.inner.backend_with(access))
    }

    async fn require_password(&self, namespace: &Namespace, password: &str) {
        self.inner.require_password(namespace, password).await;
    }

    async fn change_password(&self, password: &str) {
        self.inner.change_password(password).await;
    }

    async fn set_storage_full(&self, full: bool) {
        self.inner.set_storage_full(full).await;
    }

    async fn set_connections_full(&self, full: bool) {
        self.inner.set_connections_full(full).await;
    }
}

/// Puts the queues of a backend into this client layout.
#[async_trait]
impl BackendHooks for ClientLayout {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        session.queue(&path_in(*self, path))
    }

    async fn read_batch(
        &self,
        session: &dyn Session,
        reads: &[BatchRead],
        recency: Recency,
    ) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        let in_layout = |read: &BatchRead| match read {
            BatchRead::Entries(path) => BatchRead::Entries(path_in(*self, path)),
            BatchRead::Entry(path, attempt) => BatchRead::Entry(path_in(*self, path), *attempt),
            BatchRead::Register(_) => read.clone(),
        };
        let reads: Vec<_> = reads.iter().map(in_layout).collect();
        session.read_batch(&reads, recency).await
    }
}

fn path_in(layout: ClientLayout, path: &KeyPath) -> KeyPath {
    // The backend lists its entries by their real paths.
    if path.foreign_layout().is_some() {
        return path.clone();
    }
    let (namespace, kind, _) = parts(path);
    let namespace = Namespace::parse(namespace).expect("a valid namespace");
    // Only the etcd layout allows a path without a leading slash.
    let slash = if layout == ClientLayout::EtcdV3 { "" } else { "/" };
    let there = format!("{slash}{}", prefixed_path(path));
    let layout = ForeignQueueLayout::new(layout, kind);
    KeyPath::verbatim(&namespace, layout, &there).expect("a valid path")
}
