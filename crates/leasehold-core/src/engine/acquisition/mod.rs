//! The generic recipe, which acquires every lock on every service.
//!
//! A lock is a queue. An acquisition adds an entry to the queue and waits until the lock's
//! [`GrantRule`](crate::rules::GrantRule) grants it. For a mutex, the rule is that the first entry
//! holds the lock. Each entry belongs to a *session*, which is a lease from the service, and
//! expires with it.
//!
//! ```text
//! 1. get a session → 2. enqueue → 3. ask the rule ─ granted → 5. hold → 6. withdraw
//!                                      ↓      ↑
//!                                      4. wait
//! ```
//!
//! If the session or the entry is lost before the lock is granted, the task withdraws the entry and
//! starts a new *attempt* from step 1, with a new entry at the back of the queue. If the caller
//! stops waiting, the task withdraws the entry and exits.
//!
//! # Implementation
//!
//! 1. **A single task owns the entry** and performs all six steps. It runs on leasehold's own
//!    runtime, the *driver*, and is only dropped if that runtime is. In that case, the hold ends
//!    and the entry expires with the session.
//! 2. **Cancelling closes a channel.** The caller's future and the guard each own one end of a
//!    channel to the task. When the application drops either, the task withdraws the entry. The
//!    task starts before it creates the entry, so it can clean up after a cancellation at any time.
//!    Dropping needs no runtime and never blocks.
//! 3. **A wake-up proves nothing.** Whenever the task wakes up, it asks the rule again.
//! 4. **A grant has four conditions**, checked in this order:
//!    - The rule grants the entry, in a state of the queue that contains the entry.
//!    - The coordinator isn't shutting down. We check this explicitly because a shutdown wakes
//!      tasks one by one, so a holder can release the lock before this task is woken.
//!    - The session is alive, meaning that according to the local clock it can't have expired yet.
//!    - The caller is still waiting. Otherwise the grant is dropped, which withdraws the entry.
//!
//! The details are in separate modules, each with its own correctness argument:
//!
//! | Module | Subject |
//! |---|---|
//! | [`caller`] | cancellation, errors and the result |
//! | [`deadline`] | the caller's timeout |
//! | [`queue_places`](crate::engine::queue_places) | the bound on waiting entries |
//! | [`entry_budget`](crate::engine::entry_budget) | extra places for readers |
//! | [`overload`](crate::engine::overload) | load shedding |
//! | [`entry`] | the enqueue and the withdrawal, with lost replies |
//! | [`abandoned`] | non-blocking attempts behind the coordinator's cancelled calls |
//! | [`waiter`] | reads of the queue, and wake-ups |
//! | [`semaphore_waiters`](crate::engine::semaphore_waiters) | the waiters of a semaphore |
//! | [`confirmation`] | grants that a failover or a forged notification could invalidate |
//! | [`dead_entries`] | recovery from crashed contenders |
//! | [`long_waits`](crate::engine::long_waits) | reports of long waits |
//! | [`hold_task`](crate::engine::hold_task) | the hold, and the loss of a held lock |

mod abandoned;
mod caller;
mod confirmation;
mod context;
mod dead_entries;
mod deadline;
mod entry;
mod request;
mod waiter;

use std::pin::pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use self::caller::{AcquireResult, AttemptEnded, Caller};
use self::context::Acquisition;
use self::entry::{enqueue, give_up, withdraw};
pub(crate) use self::request::{AcquireOptions, AcquireRequest};
use self::waiter::Waiter;
use crate::engine::Engine;
use crate::engine::hold_task::Granted;
use crate::engine::queue_entry::QueueEntry;
use crate::rules::Decision;

/// Runs an acquisition, from the call to the withdrawal of its last entry.
async fn run(acquisition: &Acquisition, reply: oneshot::Sender<AcquireResult>) {
    let mut caller = Caller::new(acquisition, reply);

    // A coordinator has a limited number of places in each queue, so excess callers wait here.
    caller.wait_for_place().await;

    // 1. Get a session. The loop ends when the caller has its result, such as a timeout.
    while let Some(session) = caller.wait_for_session().await {
        let mut entry = acquisition.new_entry(session);

        // 2. to 4. Enqueue, and wait for the grant.
        match wait_for_grant(&mut entry, &mut caller).await {
            // 5. Hold the lock until it is released or lost. `hold.run` ends with step 6.
            Ok(granted) => {
                let (grant, mut hold) = acquisition.begin_hold(entry, granted);
                caller.respond(Ok(Some(grant)));
                caller.free_place();
                return hold.run().await;
            }
            // 6. Withdraw the entry so that it doesn't block other contenders.
            Err(AttemptEnded) => withdraw(&entry, &mut caller).await,
        }
    }
}

/// Creates the entry, and waits until the rule grants it.
async fn wait_for_grant(entry: &mut QueueEntry, caller: &mut Caller<'_>) -> Result<Granted, AttemptEnded> {
    // 2. Enqueue.
    let enqueued = enqueue(entry, caller).await?;

    // While we wait, the upkeep future reports long waits and removes dead contenders.
    let upkeep = pin!(waiter::upkeep(caller.acquisition, entry, caller.since));
    let mut waiter = Waiter::new(caller.acquisition, entry, enqueued, upkeep);
    loop {
        // 3. Ask the rule.
        match waiter.evaluate_rule(caller).await? {
            Decision::Granted if caller.is_shut_down() => return Err(AttemptEnded),
            // Check the session after the rule, so that an expired session never gets a grant.
            Decision::Granted if entry.live.liveness().is_alive() => return Ok(waiter.accept_grant()),
            // The session or the entry is lost.
            Decision::Granted | Decision::NotQueued => return Err(AttemptEnded),

            // 4. Wait until the contenders ahead change. A `try_lock` gives up instead.
            _ if caller.is_try_lock() => return Err(give_up(entry, caller).await),
            Decision::WaitFor(target) => waiter.wait_for(target, caller).await?,
            Decision::JoinWaitList => waiter.wait_on_list(caller).await?,
        }
    }
}

/// Spawns an acquisition task immediately, and returns a future for its result. The result is
/// `None` if the lock stayed busy until the timeout. Dropping the future cancels the acquisition.
pub(crate) fn spawn(
    engine: &Arc<Engine>,
    request: Box<AcquireRequest>,
) -> impl Future<Output = AcquireResult> {
    let operation = request.options.operation;
    let name = request.name.clone();

    let (reply, result) = oneshot::channel();
    let acquisition = Acquisition::new(engine, request);
    // `run` borrows the acquisition, because a future has room for two copies of each argument.
    engine.spawn(async move { run(&acquisition, reply).await });

    async move { result.await.unwrap_or_else(|_| Err(caller::driver_gone(engine, operation, name))) }
}
