//! First come, first served, however many contenders there are.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::admin::Recipe;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// Rounds in which each contender gets the lock once.
const ROUNDS: usize = 5;

/// Returns each contender's share of the first `ROUNDS * contenders` grants. The contenders are
/// spread over `sessions` coordinators.
///
/// A holder releases only when all others are queued, so the shares do not depend on how fast a
/// contender re-enqueues.
async fn shares(endpoint: &str, sessions: usize, contenders: usize) -> Vec<usize> {
    let mut coordinators = Vec::new();
    for _ in 0..sessions {
        coordinators.push(new_coordinator(endpoint, LONG_TTL).await);
    }

    let grants = Arc::new(AtomicUsize::new(0));
    let mut workers = JoinSet::new();
    for coordinator in coordinators.into_iter().cycle().take(contenders) {
        let grants = grants.clone();
        workers.spawn(async move {
            let mutex = coordinator.mutex(format!("of {contenders}"));
            let mut share = 0;
            loop {
                let guard = mutex.lock().await.unwrap();
                if grants.load(Ordering::SeqCst) == ROUNDS * contenders {
                    guard.release().await.unwrap();
                    return share;
                }

                while coordinator.admin().contenders(Recipe::Mutex, mutex.name()).await.unwrap().len()
                    < contenders
                {
                    sleep(Duration::from_millis(2)).await;
                }

                share += 1;
                grants.fetch_add(1, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        });
    }

    timeout(Duration::from_secs(300), workers.join_all()).await.expect("the lock changes hands")
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn every_contender_gets_the_lock_equally_often() {
    let server = server().await;
    for (sessions, contenders) in [(2, 2), (8, 8), (64, 64), (16, 128)] {
        let shares = shares(&server.endpoint(), sessions, contenders).await;
        assert_eq!(shares, vec![ROUNDS; contenders]);
    }
}
