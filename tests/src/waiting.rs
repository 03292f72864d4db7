//! Waiting for conditions and for locks.

use std::panic::Location;
use std::time::Duration;

use leasehold::{Error, Mutex, MutexGuard};
use leasehold_testkit::soon;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Polls until `condition` is `true`. Panics like [`soon`].
#[track_caller]
pub fn until(condition: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    soon(poll(condition))
}

/// Polls until `condition` is `true`. Panics after `limit`.
#[track_caller]
pub fn until_within(limit: Duration, condition: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    let caller = Location::caller();
    async move { assert!(timeout(limit, poll(condition)).await.is_ok(), "{caller}: false for {limit:?}") }
}

async fn poll(mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the mutex has `count` contenders, including the holder.
#[track_caller]
pub fn until_queued(mutex: &Mutex, count: usize) -> impl Future<Output = ()> {
    until(async move || mutex.contenders().await.unwrap().len() == count)
}

/// Acquires the mutex in a new task.
pub fn spawn_lock(mutex: Mutex) -> JoinHandle<Result<MutexGuard, Error>> {
    tokio::spawn(async move { mutex.lock().await })
}
