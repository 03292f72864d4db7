//! The holds of a coordinator, for the warning about a task that may wait for itself.
//!
//! # Implementation
//!
//! 1. A hold registers when its task starts to watch the entry, so a short hold costs nothing.
//!    Dropping the task removes the registration.
//! 2. A waiter checks once, after [`WARN_AFTER`], for a hold that began before its own call. Tasks
//!    that take shorter turns never find such a hold, however long they wait.
//! 3. A successful check removes the registrations of the lock, so a hold causes a single warning.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::util::sync::Mutex;

/// The waiting time before the warning.
pub(crate) const WARN_AFTER: Duration = Duration::from_secs(10);

/// The start times of the holds that have caused no warning yet.
#[derive(Clone, Default)]
pub(crate) struct LocalHolds(Arc<Mutex<HashMap<KeyPath, HashMap<AttemptId, Instant>>>>);

/// A hold's place in [`LocalHolds`], until dropped.
pub(crate) struct Registration {
    holds: LocalHolds,
    path: KeyPath,
    attempt: AttemptId,
}

impl LocalHolds {
    pub(crate) fn register(&self, path: &KeyPath, attempt: AttemptId, since: Instant) -> Registration {
        self.0.lock().entry(path.clone()).or_default().insert(attempt, since);
        Registration { holds: self.clone(), path: path.clone(), attempt }
    }

    /// Returns `true` and forgets the holds of `path` if a hold has lasted since `time`.
    pub(crate) fn take_held_since(&self, path: &KeyPath, time: Instant) -> bool {
        let mut locks = self.0.lock();
        let is_held = locks.get(path).is_some_and(|holds| holds.values().any(|since| *since <= time));
        if is_held {
            locks.remove(path);
        }
        is_held
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut locks = self.holds.0.lock();
        let Some(holds) = locks.get_mut(&self.path) else { return };
        holds.remove(&self.attempt);
        if holds.is_empty() {
            locks.remove(&self.path);
        }
    }
}
