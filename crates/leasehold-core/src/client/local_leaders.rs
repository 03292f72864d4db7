//! Tracks which elections a coordinator is leading.
//!
//! # Implementation
//!
//! 1. An election's slot exists for as long as a [`Registration`] or a waiter owns it. The
//!    [`PathCache`] only keeps weak references.
//! 2. A campaign registers in the same poll that returns its guard, and the guard owns the
//!    registration. A campaign that is dropped after its grant therefore never registers.
//! 3. A slot stores holds rather than a flag, so every query checks the local deadline.
//! 4. A slot can contain several holds, because a guard lives on after losing its lock and a late
//!    campaign can register a hold that is already lost. If more than one appears to be held, the
//!    older ones haven't yet noticed that they were removed.
//! 5. Since a hold never resumes once it has ended, only a new registration can satisfy a waiter.
//!    Waiters subscribe before their first check, and each registration wakes those on its slot.
//! 6. Checking a hold can report its loss to the application, so we don't hold any lock during the
//!    check.

use std::sync::Arc;

use tokio::sync::watch;

use crate::contract::key_path::KeyPath;
use crate::contract::path_cache::PathCache;
use crate::engine::held::Held;

/// The slots of the elections in use.
#[derive(Default)]
pub(crate) struct LocalLeaders(PathCache<ElectionSlot>);

#[derive(Default)]
struct ElectionSlot {
    holds: watch::Sender<Vec<Held>>,
}

/// Keeps a leadership registered in [`LocalLeaders`] until dropped.
pub(crate) struct Registration {
    slot: Arc<ElectionSlot>,
    held: Held,
}

impl LocalLeaders {
    pub(crate) fn register(&self, held: &Held) -> Registration {
        let (path, _attempt) = held.state().entry();
        let slot = self.slot(path);
        slot.holds.send_modify(|holds| holds.push(held.clone()));
        Registration { slot, held: held.clone() }
    }

    /// Returns the newest leadership at `path`, if still held.
    pub(crate) fn held(&self, path: &KeyPath) -> Option<Held> {
        self.0.find(path)?.held()
    }

    /// Waits until this coordinator leads the election at `path`.
    pub(crate) async fn wait(&self, path: &KeyPath) -> Held {
        let slot = self.slot(path);
        let mut changes = slot.holds.subscribe();

        loop {
            if let Some(held) = slot.held() {
                return held;
            }
            // `slot` has the sender, so this does not fail.
            let _ = changes.changed().await;
        }
    }

    fn slot(&self, path: &KeyPath) -> Arc<ElectionSlot> {
        self.0.get_or_insert_with(path, ElectionSlot::default)
    }
}

impl ElectionSlot {
    fn held(&self) -> Option<Held> {
        let holds = self.holds.borrow().clone();
        holds.into_iter().filter(Held::is_held).max_by_key(Held::fencing_token)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.slot.holds.send_if_modified(|holds| {
            holds.retain(|held| !held.is_same_hold(&self.held));
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use crate::engine::fake_backend::FakeBackend;

    #[tokio::test]
    async fn slot_is_freed_when_its_last_guard_or_waiter_is_dropped() {
        let coordinator = FakeBackend::new().coordinator().await;
        let slots = || coordinator.local_leaders().0.all().len();
        let election = coordinator.election("one");
        assert!(!election.is_leader());
        assert_eq!(slots(), 0);

        let mut waiting = election.wait_until_leader().boxed();
        assert!((&mut waiting).now_or_never().is_none());
        let leadership = election.campaign().await.unwrap();
        drop(waiting);
        assert_eq!(slots(), 1);

        drop(leadership);
        assert_eq!(slots(), 0);
    }
}
