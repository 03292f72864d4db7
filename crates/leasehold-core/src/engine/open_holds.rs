//! The holds of a coordinator, through which the timer ends a hold without the hold's task.
//!
//! # Implementation
//!
//! 1. A hold's task adds the hold before the guard exists, and removes the hold when the task ends.
//! 2. **No hold misses the loss of its session.** The timer reads the list after the session is
//!    lost, and a hold checks its session after it is added. So at least one of them sees the
//!    other.
//! 3. The end of a hold wakes tasks and makes reports, so the list is not locked meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::contract::contenders::AttemptId;
use crate::contract::loss::LossReason;
use crate::util::sync::Mutex;

/// A hold that any thread can end.
pub(crate) trait OpenHold: Send + Sync {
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

    /// Ends each hold of a lost session.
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

    fn all(&self) -> Vec<Arc<dyn OpenHold>> {
        self.0.lock().values().cloned().collect()
    }
}
