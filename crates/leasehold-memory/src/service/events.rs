//! Entry events for tests.

use std::sync::Arc;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, KeyPath, Mode};

/// A change to a queue, as seen by the
/// [`MemoryService::on_change`](crate::MemoryService::on_change) hook.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct EntryEvent {
    /// The path of the queue that changed.
    pub path: KeyPath,
    /// The ID of the acquisition attempt that the entry belongs to.
    pub attempt: AttemptId,
    /// The kind of change.
    pub kind: EntryEventKind,
}

/// How an entry changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum EntryEventKind {
    /// The entry was appended to the queue.
    Created {
        /// The number that determines the entry's position in the queue.
        order: u64,
        /// The requested mode.
        mode: Mode,
        /// The ID of the entry's session.
        session: u64,
    },
    /// The entry changed to this mode.
    ModeChanged(Mode),
    /// The entry was removed.
    Removed(RemovalReason),
}

/// The reason why an entry was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum RemovalReason {
    /// The owning session withdrew the entry.
    Withdrawn,
    /// The owning session expired or was closed.
    SessionEnded,
    /// The entry was removed, or its session terminated, by another session or an administrator.
    /// This reason is also used when the service loses data.
    Forced,
}

type OnEvent = Arc<dyn Fn(&EntryEvent) + Send + Sync>;

#[derive(Default)]
pub(crate) struct EventHook(Mutex<Option<OnEvent>>);

impl EventHook {
    pub(crate) fn set(&self, hook: OnEvent) {
        *self.0.lock() = Some(hook);
    }

    /// Calls the hook with no mutex held.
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
