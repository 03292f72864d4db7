//! Calling `try_lock` while a dropped guard's entry is still being withdrawn.

use std::future::pending;

use leasehold::composite::QuorumLock;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use leasehold_testkit::recipes::guards::assert_free_after_each_drop;
use tokio::time::timeout;

use super::*;

async fn connect_with_slow_withdrawals(delay: Duration) -> Coordinator {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Withdraw, Fault::Delay(delay));
    coordinator
}

#[tokio::test(start_paused = true)]
async fn try_lock_and_try_run_succeed_right_after_a_drop() {
    let coordinators = [
        connect_with_slow_withdrawals(millis(20)).await,
        connect_with_slow_withdrawals(millis(20)).await,
        connect_with_slow_withdrawals(millis(20)).await,
    ];
    let mutex = coordinators[0].mutex("one");
    let job = coordinators[0].once("one");
    assert_free_after_each_drop(async || mutex.try_lock().await).await;
    let quorum = QuorumLock::new(["a", "b", "c"].into_iter().zip(coordinators), "one").unwrap();
    assert_free_after_each_drop(async || quorum.try_lock().await).await;
    assert!(timeout(secs(1), job.run(|_| pending::<Result<(), ()>>())).await.is_err());
    assert!(job.try_run(async |_| Ok::<_, ()>(())).await.unwrap().unwrap().ran_here());
}

#[tokio::test(start_paused = true)]
async fn try_lock_returns_unavailable_if_a_release_hangs_but_busy_in_min_hold() {
    let coordinator = connect_with_slow_withdrawals(TTL * 10).await;
    drop((coordinator.mutex("one").lock().await, coordinator.mutex("two").min_hold(TTL).lock().await));
    assert_eq!(coordinator.mutex("one").try_lock().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(coordinator.mutex("one").try_lock_for(TICK).await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(is_busy(coordinator.mutex("two").try_lock().await));
}
