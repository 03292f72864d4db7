//! A list of a coordinator's holds, which lets the timer end a hold without involving its task.
//!
//! # Implementation
//!
//! 1. A hold's task adds it to the list before the guard exists, and removes it on exit.
//! 2. **No hold misses the loss of its session.** The timer reads the list after the session is
//!    lost, and a hold checks its session after being added, so at least one of them sees the
//!    other.
//! 3. Ending a hold wakes tasks and emits reports, which is why it is done with the list unlocked.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::contract::contenders::AttemptId;
use crate::contract::loss::LossReason;
use crate::util::sync::Mutex;

/// A hold that any thread can end.
pub(crate) trait OpenHold: Send + Sync {
    fn lock_name(&self) -> Arc<str>;

    /// Returns `true` if the hold has been neither released nor lost.
    fn is_in_use(&self) -> bool;

    /// Ends the hold if its session is lost.
    fn check_session(&self);

    /// Ends the hold, unless it has already ended.
    fn lose(&self, reason: LossReason);
}

/// The holds that have a task.
#[derive(Default)]
pub(crate) struct OpenHolds(Mutex<BTreeMap<AttemptId, Arc<dyn OpenHold>>>);

impl OpenHolds {
    pub(crate) fn add(&self, attempt: AttemptId, hold: &Arc<impl OpenHold + 'static>) {
        self.0.lock().insert(attempt, hold.clone());
        hold.check_session();
    }

    pub(crate) fn remove(&self, attempt: AttemptId) {
        self.0.lock().remove(&attempt);
    }

    /// Ends every hold whose session is lost.
    pub(crate) fn check_sessions(&self) {
        for hold in self.all() {
            hold.check_session();
        }
    }

    pub(crate) fn lose_all(&self, reason: LossReason) {
        for hold in self.all() {
            hold.lose(reason);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<dyn OpenHold>> {
        self.0.lock().values().cloned().collect()
    }
}
