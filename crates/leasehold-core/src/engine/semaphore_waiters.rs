//! A session's waiters on a semaphore, of which only the earliest watches the queue.
//!
//! The rule grants entries in queue order, so as long as one waiter can't be granted, no later one
//! can. This lets us avoid a thundering herd: a change to the queue wakes one waiter per session,
//! however many tasks are waiting.
//!
//! # Implementation
//!
//! 1. **A waiter has a [`Place`] in the wait list while its [`wait`] runs.** The list is sorted
//!    like the queue, by the order of the entries. Its earliest waiter is the *follower*.
//! 2. **The follower applies the rule to each state of the observed view.** It stops waiting when
//!    the rule grants its entry in that view or can't find it.
//! 3. **Dropping a place wakes the new follower**, so the next waiter takes over whether the
//!    previous one was granted, failed, timed out or was cancelled. Since all waiters run on the
//!    driver, the follower is always polled.
//! 4. **An earlier waiter may join later**, for example after a slow reply, and immediately becomes
//!    the follower. The previous follower notices at the next change and goes back to waiting for
//!    its turn.
//! 5. **The observed view is only used for wake-ups**, because it may lag or be based on forged
//!    notifications. As after any wake-up, the waiter then [reads the
//!    queue](crate::engine::acquisition), and only that read can lead to a grant.
//! 6. **Each waiter also watches its own entry.** It uses the same view, which costs the service
//!    nothing.
//! 7. **[Reconciliation](crate::engine::reconciliation) catches missed changes** by reloading the
//!    view and waking the follower in each round.
//! 8. **After an unanswered enqueue, the entry gets a wait list of its own.** It may have been
//!    [recreated](crate::engine::queue_entry) at the end of the queue. If it then became the shared
//!    list's follower, it would deadlock with the waiters that are behind it in the list but ahead
//!    of it in the queue.

use std::sync::Arc;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::queue::{Queue, QueueScope, WatchTarget};
use crate::engine::queue_entry::QueueEntry;
use crate::rules::{Decision, GrantRule};
use crate::util::wait_list::{Place, WaitList};

/// Waits until `rule` may grant the entry, or the entry may have changed.
///
/// # Cancel safety
/// Dropping the future leaves the wait list.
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
            let must_wait = entry.decide(rule, contenders) == Decision::JoinWaitList;
            blocked_at = if must_wait { Some(contenders.revision()) } else { None };
        };
        entry.queue.view(QueueScope::Observed, visit).await?;

        let Some(revision) = blocked_at else { return Ok(()) };
        entry.queue.wait(QueueScope::Observed, WatchTarget::Queue { revision }).await?;
    }
}

fn join(entry: &QueueEntry) -> Place<(u64, AttemptId)> {
    let wait_list = if entry.may_be_recreated() {
        Arc::default()
    } else {
        entry.live.wait_lists.get_or_insert_with(&entry.path, WaitList::default)
    };

    // A service that has lost data may repeat an order, so the attempt is part of the key.
    wait_list.join((entry.order, entry.attempt))
}
