//! A queue that is longer than a typical page of results.
//!
//! If a backend reads only the first page, a waiter can overlook the holder and take its lock.
//! To fill the queue within the time limit, a backend has to manage about five writes per second.

use futures::{StreamExt, stream};
use leasehold_core::backend::{AttemptId, Contenders, EnqueueOutcome, Mode, QueueScope};

use super::queue_client::*;

const SESSIONS: usize = 2;
const ENTRIES_PER_SESSION: usize = 600;
const CONCURRENT_ENQUEUES: usize = 32;

/// The entries use up all the permits, so a backend that misses even one will admit another.
const PERMIT: Mode =
    Mode::Permits { count: 1, limit: (SESSIONS * ENTRIES_PER_SESSION) as u32, marked: false };

pub(super) async fn reads_of_a_long_queue_return_every_entry(fixture: Fixture) {
    let mut owners = Vec::new();
    let mut expected = Vec::new();
    for _ in 0..SESSIONS {
        let owner = fixture.direct_client().await;
        expected.extend(fill(&owner).await);
        owners.push(owner);
    }

    // A new session hasn't seen any events, so it has to load the whole queue.
    let newcomer = fixture.direct_client().await;
    assert_complete("view", &newcomer.attempts().await, &expected);

    let listed: Vec<_> = newcomer.entries().await.iter().map(|entry| entry.attempt).collect();
    assert_complete("entries", &listed, &expected);

    let admitted = newcomer.enqueue_if_free(new_attempt(), PERMIT).await;
    assert_eq!(admitted, None, "`only_if_free` overlooked part of a long queue");

    for owner in &owners {
        let own =
            soon("a listing finishes", owner.session.own_entries()).await.expect("the listing succeeds");
        assert_eq!(own.len(), ENTRIES_PER_SESSION, "`own_entries` overlooked part of a long queue");
    }

    assert_waiter_goes_last(&fixture.direct_client().await, expected).await;
}

/// Adds one session's entries and returns their attempts in queue order.
async fn fill(owner: &QueueClient) -> Vec<AttemptId> {
    let enqueues = stream::iter(0..ENTRIES_PER_SESSION).map(async |_| {
        let attempt = new_attempt();
        let outcome =
            retry_transient("an enqueue succeeds", || owner.queue.enqueue(entry(attempt, PERMIT))).await;
        (order_of(&outcome), attempt)
    });

    let mut placed: Vec<_> = enqueues.buffer_unordered(CONCURRENT_ENQUEUES).collect().await;
    placed.sort();
    placed.into_iter().map(|(_, attempt)| attempt).collect()
}

/// Enqueues an exclusive entry behind `queue`, and checks the reads that its grant depends on.
async fn assert_waiter_goes_last(waiter: &QueueClient, mut queue: Vec<AttemptId>) {
    let attempt = new_attempt();
    let outcome = waiter.try_enqueue(entry(attempt, Mode::Exclusive)).await.expect("an enqueue succeeds");
    queue.push(attempt);

    if let EnqueueOutcome::Placed { contenders: Some(contenders), .. } = outcome {
        assert_complete("enqueue", &attempts_of(&contenders), &queue);
    }
    if let Some(confirmation) = waiter.queue.confirm_grant(attempt) {
        let confirmed =
            soon("a confirmation finishes", confirmation).await.expect("the confirmation succeeds");
        assert_complete("confirm_grant", &attempts_of(&confirmed), &queue);
    }

    let mut seen = Vec::new();
    let visit = &mut |contenders: &Contenders| seen = attempts_of(contenders);
    soon("a view finishes", waiter.queue.view(QueueScope::Own(attempt), visit))
        .await
        .expect("the view succeeds");
    assert_eq!(seen.last(), Some(&attempt), "a waiter overlooked its own entry in a long queue");
    assert!(seen.len() > 1, "the last waiter in a long queue saw itself first");
}

/// Works like `assert_eq!`, but doesn't print thousands of ids.
#[track_caller]
fn assert_complete(method: &str, seen: &[AttemptId], expected: &[AttemptId]) {
    assert_eq!(seen.len(), expected.len(), "`{method}` overlooked part of a long queue");
    assert!(seen == expected, "`{method}` returned a long queue in the wrong order");
}
