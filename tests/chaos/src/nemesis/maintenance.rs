//! Maintenance of a service: compaction of etcd's history, and deletion of queues.

use std::time::Duration;

use async_trait::async_trait;

use super::fault::{Fault, FaultClass, FaultContext, Injection};
use crate::seeded_rng::SeededRng;
use crate::service::ServiceKind;

/// A compaction of etcd's history up to the current revision, while clients watch.
#[derive(Debug, Default)]
pub(super) struct Compact;

#[async_trait]
impl Fault for Compact {
    fn name(&self) -> &'static str {
        "compact"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Admin
    }

    fn services(&self) -> &'static [ServiceKind] {
        &[ServiceKind::Etcd]
    }

    async fn choose_target(&mut self, _context: &FaultContext, _rng: &mut SeededRng) -> Option<Injection> {
        Some(Injection { target: "the history".into(), duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        // May fail during a server fault.
        let _ = context.service.compact().await;
    }
}

/// A deletion of a queue's entries and then of its directory, as ZooKeeper deletes an empty
/// container.
#[derive(Debug, Default)]
pub(super) struct DeleteQueue {
    lock: String,
}

#[async_trait]
impl Fault for DeleteQueue {
    fn name(&self) -> &'static str {
        "delete-queue"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Admin
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let entries = context.event_log.entries();
        if entries.is_empty() {
            return None;
        }
        self.lock.clone_from(&rng.one_of(&entries).lock);
        Some(Injection { target: self.lock.clone(), duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        for entry in context.event_log.entries().iter().filter(|entry| entry.lock == self.lock) {
            context.event_log.force_entry(entry);
            let _ = context.service.delete_entry(entry).await;
        }
        let _ = context.service.delete_directory(&self.lock).await;
    }
}
