//! The leaderships of a coordinator, by election.
//!
//! # Implementation
//!
//! 1. An election has a slot while a [`Registration`] or a waiter owns the slot. The map has only
//!    weak references, and a dropped slot removes its key unless a new slot has replaced it.
//! 2. A campaign registers in the poll that returns its guard, and the guard owns the registration.
//!    So a campaign that is dropped after its grant never registers.
//! 3. A slot stores holds, and no flag. Each query asks the holds, which check the local deadline.
//! 4. A slot can have several holds, because a guard outlives its loss, and a late campaign can
//!    register a lost hold. If several are held, the older holds have not noticed their removal.
//! 5. An ended hold never resumes, so only a registration can end a wait. A waiter subscribes
//!    before its first check, and each registration wakes the waiters of its slot.
//! 6. Checking a hold can report its loss to the application, so no lock is held meanwhile.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::watch;

use crate::contract::key_path::KeyPath;
use crate::engine::held::Held;
use crate::util::sync::Mutex;

/// The slots of the elections in use.
#[derive(Clone, Default)]
pub(crate) struct LocalLeaders(Arc<Mutex<HashMap<KeyPath, Weak<Slot>>>>);

struct Slot {
    leaders: LocalLeaders,
    path: KeyPath,
    holds: watch::Sender<Vec<Held>>,
}

/// A leadership's place in [`LocalLeaders`], until dropped.
pub(crate) struct Registration {
    slot: Arc<Slot>,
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
        let slot = self.0.lock().get(path)?.upgrade()?;
        slot.held()
    }

    /// Waits until a leadership at `path` is held.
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

    fn slot(&self, path: &KeyPath) -> Arc<Slot> {
        let mut slots = self.0.lock();
        slots.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
            let holds = watch::Sender::default();
            let slot = Arc::new(Slot { leaders: self.clone(), path: path.clone(), holds });
            slots.insert(path.clone(), Arc::downgrade(&slot));
            slot
        })
    }
}

impl Slot {
    fn held(&self) -> Option<Held> {
        let holds = self.holds.borrow().clone();
        holds.into_iter().filter(Held::is_held).max_by_key(Held::fencing_token)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.leaders.0.lock();
        if slots.get(&self.path).is_some_and(|slot| slot.strong_count() == 0) {
            slots.remove(&self.path);
        }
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
    async fn a_slot_ends_with_its_last_guard_or_waiter() {
        let coordinator = FakeBackend::new().coordinator().await;
        let slots = || coordinator.local_leaders().0.lock().len();
        let election = coordinator.election("one");
        assert!(!election.is_leader());
        assert_eq!(slots(), 0);
        let mut waiting = election.wait_until_leader().boxed();
        assert!((&mut waiting).now_or_never().is_none());
        let leadership = election.campaign("").await.unwrap();
        drop(waiting);
        assert_eq!(slots(), 1);
        drop(leadership);
        assert_eq!(slots(), 0);
    }
}
