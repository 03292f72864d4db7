//! The registers that changed recently, so that following a prefix costs little per change.

use std::collections::VecDeque;
use std::sync::Arc;

use leasehold_core::backend::KeyPath;

/// The number of changes to remember. A follower that is further behind reads everything.
const MAX_LEN: usize = 1024;

#[derive(Default)]
pub(crate) struct RegisterLog {
    /// The number of changes so far, which a restore doesn't set back.
    position: usize,
    /// The last changes, oldest first.
    recent: VecDeque<Arc<KeyPath>>,
}

impl RegisterLog {
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    pub(super) fn push(&mut self, register: Arc<KeyPath>) {
        if self.recent.len() == MAX_LEN {
            self.recent.pop_front();
        }
        self.recent.push_back(register);
        self.position += 1;
    }

    /// Records that any register may have changed.
    pub(super) fn reset(&mut self) {
        self.recent.clear();
        self.position += 1;
    }

    /// Returns the registers that changed after `position`, or `None` if some are forgotten.
    pub(crate) fn since(&self, position: usize) -> Option<impl Iterator<Item = &Arc<KeyPath>>> {
        let start = self.recent.len().checked_sub(self.position - position)?;
        Some(self.recent.range(start..))
    }
}
