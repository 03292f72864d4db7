//! Grants that need a second look.
//!
//! # Implementation
//!
//! 1. **A failover can undo the state in which the rule granted.** A backend that can rule this out
//!    [confirms grants](crate::backend::Queue::confirm_grant). The rule must then also grant the
//!    entry in the confirmed state, before the caller gets the lock.
//! 2. **Notifications can be forged** on a backend without
//!    [`trusted_notifications`](crate::backend::Capabilities::trusted_notifications). If a grant
//!    rests on them, the [hold](crate::engine::hold_task) checks the grant against a listing of
//!    the service. So the check delays no caller.
//! 3. A dropped confirmation leaves nothing behind.

use std::pin::pin;

use super::caller::{AttemptEnded, Caller};
use super::context::Acquisition;
use crate::contract::backend_error::BackendError;
use crate::contract::queue::GrantConfirmation;
use crate::engine::queue_entry::QueueEntry;
use crate::rules::Decision;

/// The source of the state on which the rule has decided.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The service's reply to an enqueue or a confirmation.
    Reply,
    /// A cache or a proof, which may rest on notifications.
    Notifications,
}

impl Evidence {
    /// Returns `true` if the hold must check a grant with this evidence.
    pub(super) fn needs_check(self, acquisition: &Acquisition, entry: &QueueEntry) -> bool {
        self == Self::Notifications
            // A rule that grants every entry cannot be misled.
            && acquisition.options().rule.excludes()
            && !acquisition.engine.backend.capabilities().trusted_notifications
            && !entry.live.session.is_polling()
    }
}

/// Asks the rule again, in the state that the backend confirms.
pub(super) async fn confirm(
    entry: &QueueEntry,
    confirmation: GrantConfirmation<'_>,
    caller: &mut Caller<'_>,
) -> Result<Result<Decision, BackendError>, AttemptEnded> {
    caller.begin_confirming();

    let rule = caller.acquisition.options().rule;
    caller.unless_stopped(entry, pin!(entry.evaluate_confirmed(rule, confirmation))).await
}
