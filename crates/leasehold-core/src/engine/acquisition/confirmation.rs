//! Grants that need to be double-checked.
//!
//! # Implementation
//!
//! 1. **A failover can undo the state that a grant was based on.** A backend that can rule this out
//!    [confirms grants](crate::backend::Queue::confirm_grant). In that case, the caller only gets
//!    the lock if the rule also grants the entry in the confirmed state.
//! 2. **Notifications can be forged** on a backend without
//!    [`trusted_notifications`](crate::backend::Capabilities::trusted_notifications). A grant that
//!    relies on them is checked against a listing from the service. We leave that check to the
//!    [hold](crate::engine::hold_task), so that it doesn't delay the caller.
//! 3. A dropped confirmation leaves nothing behind.

use std::pin::pin;

use super::caller::{AttemptEnded, Caller};
use super::context::Acquisition;
use crate::contract::backend_error::BackendError;
use crate::contract::queue::GrantConfirmation;
use crate::engine::queue_entry::QueueEntry;
use crate::rules::Decision;

/// Where the state behind the rule's decision came from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StateSource {
    /// The service's reply to an enqueue or a confirmation.
    Reply,
    /// Cached state or the backend's proof that the entry is first, either of which may be based on
    /// notifications.
    Notifications,
}

impl StateSource {
    /// Returns `true` if a grant based on this evidence must be verified while the lock is held.
    pub(super) fn needs_check(self, acquisition: &Acquisition, entry: &QueueEntry) -> bool {
        self == Self::Notifications
            // A rule that grants every entry cannot be misled.
            && acquisition.options().rule.excludes()
            && !acquisition.engine.backend.capabilities().trusted_notifications
            && !entry.live.session.is_polling()
    }
}

/// Applies the rule again, this time to the state confirmed by the backend.
pub(super) async fn confirm(
    entry: &QueueEntry,
    confirmation: GrantConfirmation<'_>,
    caller: &mut Caller<'_>,
) -> Result<Result<Decision, BackendError>, AttemptEnded> {
    caller.begin_confirming();

    let rule = caller.acquisition.options().rule;
    caller.unless_stopped(entry, pin!(entry.evaluate_confirmed(rule, confirmation))).await
}
