//! Entries left by dead processes. An acquisition either removes them or waits for them to expire.
//!
//! # Implementation
//!
//! 1. **With [recovery](crate::engine::recovery) enabled, an acquisition removes these entries**
//!    while it waits, before a non-blocking attempt gives up, and when it gets a grant that other
//!    entries may share. Each removal runs in its own task, so it doesn't delay the grant and
//!    carries on if the caller stops.
//! 2. **The timeout is paused for a [pending expiry](crate::backend::Queue::pending_expiry)** that
//!    the caller would otherwise miss. This happens before the enqueue and lasts at most the
//!    reported time plus one request timeout.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::caller::{AttemptEnded, Caller};
use super::context::Acquisition;
use crate::contract::queue::Queue;
use crate::engine::queue_entry::QueueEntry;

/// How often to check for a pending expiry. The check doesn't send a request.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Spawns a task to remove dead entries from `entry`'s queue, if there might be any. The task
/// returns `true` if it removed an entry.
pub(super) fn start_removal(acquisition: &Acquisition, entry: &QueueEntry) -> Option<JoinHandle<bool>> {
    let engine = &acquisition.engine;
    engine.recovery.as_ref()?.remove_dead(engine, entry, || acquisition.reporter())
}

/// Removes the entries of processes that die while we are waiting.
pub(super) async fn keep_removing(acquisition: &Acquisition, entry: &QueueEntry) -> ! {
    let engine = &acquisition.engine;
    let Some(recovery) = &engine.recovery else { pending().await };
    Box::pin(recovery.keep_removing(engine, entry, || acquisition.reporter())).await
}

/// Waits for a session ahead to expire, unless the caller will still be in the queue by then.
pub(super) async fn wait_for_pending_expiry(
    entry: &QueueEntry,
    caller: &mut Caller<'_>,
) -> Result<(), AttemptEnded> {
    let Some(deadline) = caller.deadline.time() else { return Ok(()) };
    let Some(due_in) = entry.queue.pending_expiry(entry.mode) else { return Ok(()) };

    let time_limit = due_in.saturating_add(caller.acquisition.engine.request_timeout);
    let would_miss = caller.is_try_lock() || deadline - Instant::now() < time_limit;
    if !would_miss {
        return Ok(());
    }

    // Boxed, because this rarely used future would enlarge every acquisition task.
    Box::pin(wait_with_paused_deadline(entry, time_limit, caller)).await
}

async fn wait_with_paused_deadline(
    entry: &QueueEntry,
    time_limit: Duration,
    caller: &mut Caller<'_>,
) -> Result<(), AttemptEnded> {
    let acquisition = caller.acquisition;
    let begun = Instant::now();
    let decided = pin!(async {
        while begun.elapsed() < time_limit && entry.queue.pending_expiry(entry.mode).is_some() {
            start_removal(acquisition, entry);
            sleep(EXPIRY_CHECK_INTERVAL).await;
        }
    });

    caller.deadline.suspend();
    let waited = caller.unless_stopped(entry, decided).await;
    caller.deadline.resume_later_by(begun.elapsed());
    waited
}
