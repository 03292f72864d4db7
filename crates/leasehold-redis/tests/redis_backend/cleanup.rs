//! Cleanup of keys after sessions close or expire.

use std::time::Duration;

use leasehold_core::backend::{AttemptIds, EnqueueStatus, QueueScope};
use leasehold_fixtures::until;
use tokio::time::sleep;

use crate::fixture::*;

#[tokio::test]
async fn a_closed_session_leaves_only_the_counter_and_format_keys() {
    let server = server().await;
    let session = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    for name in 0..40 {
        let queue = session.queue(&lock(&format!("order-{name}")));
        let attempt = enqueue(&*queue, &ids).await;
        if name % 2 == 0 {
            queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap();
        }
    }
    session.close().await;
    assert_eq!(transient_keys(&server).await, [""; 0]);
    assert_eq!(server.keys("*").await.len(), 2, "no per-lock key remains");
}

/// No later session cleans up.
#[tokio::test]
async fn keys_of_the_last_dead_session_expire() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), Duration::from_secs(1)).await;
    enqueue(&*session.queue(&lock("a")), &ids).await;
    session.queue(&lock("b")).withdraw(ids.next(), EnqueueStatus::Unknown).await.unwrap();
    drop(session);
    until(async || transient_keys(&server).await.is_empty()).await;
}

#[tokio::test]
async fn live_session_cleans_up_after_a_dead_session() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    let survivor = open(&server.endpoint(), TTL).await;

    let session = open(&server.endpoint(), Duration::from_millis(300)).await;
    let attempts = [enqueue(&*session.queue(&lock("a")), &ids).await, ids.next()];
    session.queue(&lock("b")).withdraw(attempts[1], EnqueueStatus::Unknown).await.unwrap();
    let id = session.id();
    drop(session);

    // The survivor uses neither lock. Its renewals do the cleanup.
    let is_trace = |text: &String| {
        text.contains(&id) || attempts.iter().any(|attempt| text.contains(&attempt.to_string()))
    };
    until(async || {
        let mut stored = Vec::new();
        for index in server.keys("*:index").await {
            stored.extend(server.command(&["ZRANGE", &index, "0", "-1"]).await.texts());
            stored.extend(server.command(&["HKEYS", &index.replace("index", "entries")]).await.texts());
            let sessions = index.replace("index", "sessions");
            stored.extend(server.command(&["ZRANGE", &sessions, "0", "-1"]).await.texts());
        }
        !stored.iter().any(is_trace)
    })
    .await;
    assert!(survivor.liveness().is_alive());
}

#[tokio::test]
async fn session_expiry_wakes_the_next_waiter() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    // A long TTL, because the waiter's own renewals would also detect the expiry.
    let waiter = open(&server.endpoint(), LONG_TTL).await;
    let session = open(&server.endpoint(), TTL).await;
    let attempt = enqueue(&*session.queue(&lock("a")), &ids).await;
    let queue = waiter.queue(&lock("a"));
    enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await.len(), 2);
    // Let the holder renew, so that the expiry time known to the waiter is outdated.
    sleep(TTL * 2).await;
    assert!(session.liveness().is_alive());
    drop(session);
    soon(queue.wait(QueueScope::Whole, entry_target(attempt))).await.unwrap();
    assert_eq!(contenders(&*queue).await.len(), 1);
}
