//! Fixtures of the mutex cases, which lock through an adapter.

use std::ops::Deref;
use std::sync::Arc;

use leasehold_core::Coordinator;

use super::adapters::{Lock, MutexAdapter};
use crate::call_counter::CallCounter;
use crate::contract::TestService;
use crate::fixture::{self, TEST_TIMEOUT};

/// A test service and the adapter under test.
#[derive(Clone)]
pub(crate) struct MutexTestService {
    service: Arc<dyn TestService>,
    adapter: &'static dyn MutexAdapter,
}

impl MutexTestService {
    pub(crate) fn new(service: Arc<dyn TestService>, adapter: &'static dyn MutexAdapter) -> Self {
        Self { service, adapter }
    }
}

impl Deref for MutexTestService {
    type Target = dyn TestService;

    fn deref(&self) -> &Self::Target {
        &*self.service
    }
}

/// A fixture with nodes that lock through the adapter.
pub(super) struct MutexFixture {
    base: fixture::Fixture,
    adapter: &'static dyn MutexAdapter,
}

impl Deref for MutexFixture {
    type Target = fixture::Fixture;

    fn deref(&self) -> &fixture::Fixture {
        &self.base
    }
}

impl MutexFixture {
    pub(super) fn new(mutex_service: &MutexTestService) -> Self {
        let MutexTestService { service, adapter } = mutex_service;
        Self { base: fixture::Fixture::of_kind(service, adapter.kind()), adapter: *adapter }
    }

    /// See [`fixture::Fixture::with_session_kills`].
    pub(super) fn with_session_kills(self) -> Self {
        Self { base: self.base.with_session_kills(), ..self }
    }

    /// See [`fixture::Fixture::with_expiry`].
    pub(super) fn with_expiry(self) -> Self {
        Self { base: self.base.with_expiry(), ..self }
    }

    /// See [`fixture::Fixture::with_cuts`].
    pub(super) fn with_cuts(self) -> Self {
        Self { base: self.base.with_cuts(), ..self }
    }

    /// Wraps an existing coordinator.
    pub(super) fn as_node(&self, coordinator: Coordinator) -> MutexNode {
        MutexNode { coordinator, adapter: self.adapter }
    }

    pub(super) fn adapter(&self) -> &'static dyn MutexAdapter {
        self.adapter
    }

    pub(super) async fn node(&self) -> MutexNode {
        self.as_node(self.base.node().await)
    }

    pub(super) async fn counting_node(&self) -> (MutexNode, Arc<CallCounter>) {
        let (coordinator, counts) = self.base.counting_node().await;
        (self.as_node(coordinator), counts)
    }

    pub(super) async fn killable_node(&self) -> KillableMutexNode {
        let killable = self.base.killable_node().await;
        KillableMutexNode { coordinator: self.as_node(killable.coordinator.clone()), inner: killable }
    }

    /// Creates the parents of a queue in advance, because the first enqueue may take several
    /// requests.
    pub(super) async fn warm_up(&self, name: &str) {
        let node = self.node().await;
        node.mutex(name).lock().await.expect("locked").release().await.expect("released");
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
}

/// A coordinator that creates its mutexes through the adapter.
#[derive(Clone)]
pub(super) struct MutexNode {
    coordinator: Coordinator,
    adapter: &'static dyn MutexAdapter,
}

impl MutexNode {
    pub(super) fn new(coordinator: Coordinator, adapter: &'static dyn MutexAdapter) -> Self {
        Self { coordinator, adapter }
    }

    pub(super) fn mutex(&self, name: impl AsRef<str>) -> Lock {
        Lock::new(self.adapter, &self.coordinator, name.as_ref())
    }
}

impl Deref for MutexNode {
    type Target = Coordinator;

    fn deref(&self) -> &Coordinator {
        &self.coordinator
    }
}

/// See [`fixture::Fixture::killable_node`].
pub(super) struct KillableMutexNode {
    pub(super) coordinator: MutexNode,
    inner: fixture::KillableNode,
}

impl KillableMutexNode {
    pub(super) fn kill(&mut self) {
        self.inner.kill();
    }
}
