//! Forced removal of sessions and entries.

use std::time::Duration;

use async_trait::async_trait;

use super::fault::{Fault, FaultClass, FaultContext, Injection};
use crate::event_log::ObservedEntry;
use crate::seeded_rng::SeededRng;

/// A forced end of a session: revokes an etcd lease, or closes a ZooKeeper session from a second
/// connection.
#[derive(Debug, Default)]
pub(super) struct EndSession {
    session: String,
}

/// A forced deletion of an entry.
#[derive(Debug, Default)]
pub(super) struct DeleteEntry {
    entry: Option<ObservedEntry>,
}

fn any_entry(context: &FaultContext, rng: &mut SeededRng) -> Option<ObservedEntry> {
    let entries = context.event_log.entries();
    (!entries.is_empty()).then(|| rng.one_of(&entries).clone())
}

#[async_trait]
impl Fault for EndSession {
    fn name(&self) -> &'static str {
        "end-session"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Admin
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        self.session = any_entry(context, rng)?.session;
        Some(Injection { target: format!("session {}", self.session), duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        context.event_log.force_session(&self.session);
        // May fail during a server fault. The request then takes effect later or never.
        let _ = context.service.end_session(&self.session).await;
    }
}

#[async_trait]
impl Fault for DeleteEntry {
    fn name(&self) -> &'static str {
        "delete-entry"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Admin
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let entry = any_entry(context, rng)?;
        let target = format!("{} {}", entry.lock, entry.entry);
        self.entry = Some(entry);
        Some(Injection { target, duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        if let Some(entry) = self.entry.take() {
            context.event_log.force_entry(&entry);
            let _ = context.service.delete_entry(&entry).await;
        }
    }
}
