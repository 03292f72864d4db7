//! Forced removal of sessions, entries and queues, and compaction of etcd's history.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_testkit::SeededRng;

use super::fault::{Fault, FaultClass, FaultContext, Injection};
use crate::event_log::ObservedEntry;
use crate::service::ServiceKind;
use crate::worker::LONG_HOLDS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdminAction {
    /// Revokes an etcd lease, or closes a ZooKeeper session from a second connection.
    EndSession,
    DeleteEntry,
    /// Deletes a queue's entries and then its directory, as ZooKeeper deletes an empty container.
    DeleteQueue,
    /// Compacts etcd's history up to the current revision, while clients watch.
    Compact,
}

/// An administrator's request.
#[derive(Debug)]
pub(super) struct AdminFault {
    action: AdminAction,
    /// An entry of the target. A compaction has none.
    entry: Option<ObservedEntry>,
}

impl AdminFault {
    pub(super) fn new(action: AdminAction) -> Self {
        Self { action, entry: None }
    }
}

#[async_trait]
impl Fault for AdminFault {
    fn name(&self) -> &'static str {
        match self.action {
            AdminAction::EndSession => "end-session",
            AdminAction::DeleteEntry => "delete-entry",
            AdminAction::DeleteQueue => "delete-queue",
            AdminAction::Compact => "compact",
        }
    }

    fn class(&self) -> FaultClass {
        FaultClass::Admin
    }

    fn services(&self) -> &'static [ServiceKind] {
        if self.action == AdminAction::Compact { &[ServiceKind::Etcd] } else { &ServiceKind::ALL }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let mut choose_entry = || {
            // A long holder whose only server is down can't detect a removal before its deadline.
            let mut entries = context.event_log.entries();
            entries.retain(|entry| !entry.lock.ends_with(LONG_HOLDS));
            self.entry = (!entries.is_empty()).then(|| rng.pick(&entries));
            self.entry.clone()
        };
        let target = match self.action {
            AdminAction::EndSession => format!("session {}", choose_entry()?.session),
            AdminAction::DeleteEntry => choose_entry().map(|it| format!("{} {}", it.lock, it.entry))?,
            AdminAction::DeleteQueue => choose_entry()?.lock,
            AdminAction::Compact => "the history".into(),
        };
        Some(Injection { target, duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &SeededRng) {
        // May fail during a server fault. The request then takes effect later or never.
        let _ = match (self.action, &self.entry) {
            (AdminAction::EndSession, Some(entry)) => {
                context.event_log.force_session(&entry.session);
                context.service.end_session(&entry.session).await
            }
            (AdminAction::DeleteEntry, Some(entry)) => delete_entry(context, entry).await,
            (AdminAction::DeleteQueue, Some(ObservedEntry { lock, .. })) => {
                for entry in context.event_log.entries().iter().filter(|entry| entry.lock == *lock) {
                    let _ = delete_entry(context, entry).await;
                }
                context.service.delete_directory(lock).await
            }
            (AdminAction::Compact, _) => context.service.compact().await,
            (_, None) => unreachable!("`choose_target` has chosen an entry"),
        };
    }
}

async fn delete_entry(context: &FaultContext, entry: &ObservedEntry) -> Result<(), String> {
    context.event_log.force_entry(entry);
    context.service.delete_entry(entry).await
}
