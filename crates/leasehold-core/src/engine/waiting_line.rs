//! The waiters of a session for a semaphore, of which only the earliest watches the queue.
//!
//! The rule grants entries in queue order. So while a waiter cannot be granted, no later waiter
//! can. A change of the queue therefore wakes a single waiter per session, however many tasks wait.
//!
//! # Implementation
//!
//! 1. **A waiter has a [`Place`] in the line while its [`wait`] runs.** The line is sorted like the
//!    queue, by the order of the entries. Its earliest waiter is the *follower*.
//! 2. **The follower applies the rule to each state of the observed view.** Its wait ends when the
//!    rule grants its entry there, or finds no entry.
//! 3. **Dropping a place wakes the new follower.** So the next waiter takes over, however a wait
//!    ends: by a grant, an error, a timeout or a cancellation. All waits run on the driver, so the
//!    follower is always polled.
//! 4. **An earlier waiter may join later**, for example after a slow reply. It follows at once. The
//!    former follower notices this at the next change, and waits for its turn again.
//! 5. **The observed view only wakes.** It may lag, or rest on forged notifications. The waiter
//!    then [reads the queue](crate::engine::acquisition) as after any wake-up, and this read
//!    decides.
//! 6. **Each waiter also watches its own entry**, in the same view, so at no cost to the service.
//! 7. **A missed change is found by the [reconciliation](crate::engine::reconciliation)**, which
//!    reloads the view and wakes the follower in each round.
//! 8. **After an enqueue without a reply, the entry waits in a line of its own.** It may have been
//!    [created again](crate::engine::queue_entry) at the end of the queue. As a follower, it would
//!    then wait for the entries that wait for it.

use std::sync::Arc;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::queue::{QueueScope, WatchTarget};
use crate::engine::queue_entry::QueueEntry;
use crate::rules::{Decision, GrantRule};
use crate::util::line::{Line, Place};

/// Waits until `rule` may grant the entry, or the entry may have changed.
///
/// # Cancel safety
/// Dropping the future leaves the line.
pub(crate) async fn wait(entry: &QueueEntry, rule: &dyn GrantRule) -> Result<(), BackendError> {
    tokio::select! {
        followed = follow_in_turn(entry, rule) => followed,
        changed = entry.wait_own_changed(QueueScope::Observed) => changed.map(drop),
    }
}

async fn follow_in_turn(entry: &QueueEntry, rule: &dyn GrantRule) -> Result<(), BackendError> {
    let place = join(entry);
    loop {
        place.wait_until_first().await;

        let mut blocked_at = None;
        let visit = &mut |contenders: &Contenders| {
            let must_wait = entry.decide(rule, contenders) == Decision::WaitInLine;
            blocked_at = if must_wait { Some(contenders.revision()) } else { None };
        };
        entry.queue.view(QueueScope::Observed, visit).await?;

        let Some(revision) = blocked_at else { return Ok(()) };
        entry.queue.wait(QueueScope::Observed, WatchTarget::Queue { revision }).await?;
    }
}

fn join(entry: &QueueEntry) -> Place<(u64, AttemptId)> {
    let line = if entry.may_be_recreated() {
        Arc::default()
    } else {
        entry.live.waiting_lines.get_or_insert_with(&entry.path, Line::default)
    };

    // A service that has lost data may repeat an order, so the attempt is part of the key.
    line.join((entry.order, entry.attempt))
}
