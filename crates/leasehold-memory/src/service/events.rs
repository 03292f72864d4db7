//! What becomes of the entries of a service, for a test that follows them.

use std::sync::Arc;

use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, KeyPath, Mode};

/// One change of a queue, as the hook of [`MemoryService::on_change`](crate::MemoryService::on_change) is told of it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryEvent {
    /// The queue.
    pub path: KeyPath,
    /// Whose entry.
    pub attempt: AttemptId,
    /// What became of it.
    pub kind: EntryEventKind,
}

/// What became of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryEventKind {
    /// It was created, at the queue's end.
    Created {
        /// Its order.
        order: u64,
        /// What it asks for.
        mode: Mode,
        /// The id of its session.
        session: u64,
    },
    /// It asks for something else.
    ModeChanged(Mode),
    /// It is gone.
    Removed(RemovalReason),
}

/// Why an entry is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalReason {
    /// Its session withdrew it.
    Withdrawn,
    /// Its session expired or was closed.
    SessionEnded,
    /// Another session, an administrator or the loss of all data removed it, or ended its session.
    Forced,
}

type Hook = Arc<dyn Fn(&EntryEvent) + Send + Sync>;

/// The hook of one service.
#[derive(Default)]
pub(crate) struct EventHook(Mutex<Option<Hook>>);

impl EventHook {
    pub(crate) fn set(&self, hook: Hook) {
        *self.0.lock() = Some(hook);
    }

    /// Tells the hook, outside of every lock.
    pub(crate) fn emit(&self, changes: &[EntryEvent]) {
        if changes.is_empty() {
            return;
        }
        let hook = self.0.lock().clone();
        if let Some(hook) = hook {
            changes.iter().for_each(|change| hook(change));
        }
    }
}
