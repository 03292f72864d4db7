//! Tries that follow a drop while its withdrawal is slow.

use std::future::pending;

use leasehold::composite::QuorumLock;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use leasehold_testkit::recipes::guards::assert_free_after_each_drop;
use tokio::time::timeout;

use super::*;

async fn slow_node(delay: Duration) -> Coordinator {
    let (service, [node]) = service_with_nodes().await;
    inject(&service, Operation::Withdraw, Fault::Delay(delay));
    node
}

#[tokio::test(start_paused = true)]
async fn a_try_waits_for_the_withdrawal_of_a_dropped_guard_or_run() {
    let nodes = [slow_node(millis(20)).await, slow_node(millis(20)).await, slow_node(millis(20)).await];
    let mutex = nodes[0].mutex("one");
    let job = nodes[0].once("one");
    assert_free_after_each_drop(async || mutex.try_lock().await).await;
    let quorum = QuorumLock::new(["a", "b", "c"].into_iter().zip(nodes), "one").unwrap();
    assert_free_after_each_drop(async || quorum.try_lock().await).await;
    assert!(timeout(secs(1), job.run(|_| pending::<Result<(), ()>>())).await.is_err());
    assert!(job.try_run(async |_| Ok::<_, ()>(())).await.unwrap().unwrap().ran_here());
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_withdrawal_is_an_outage_and_a_minimum_hold_is_busy() {
    let node = slow_node(TTL * 10).await;
    drop((node.mutex("one").lock().await, node.mutex("two").min_hold(TTL).lock().await));
    assert_eq!(node.mutex("one").try_lock().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(node.mutex("one").try_lock_for(TICK).await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(is_busy(node.mutex("two").try_lock().await));
}
