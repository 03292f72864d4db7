//! Early warnings.

use leasehold::composite::MultiLock;
use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn the_early_warning_comes_by_the_margin_and_at_most_a_quarter_of_the_ttl() {
    for (margin, expected) in [(secs(1), secs(1)), (Duration::MAX, TTL / 4), (Duration::ZERO, Duration::ZERO)]
    {
        let (service, []) = service_with_nodes().await;
        let backend = service.backend();
        let node = node_over(&backend).await;
        let guard = node.mutex("one").lock().await.unwrap();
        assert!(timeout(TTL * 20, guard.expiring(margin)).await.is_err(), "a healthy session was warned");
        backend.cut();
        guard.expiring(margin).await;
        let (reason, took) = timed(guard.lost()).await;
        assert_eq!(reason, LossReason::DeadlinePassed);
        assert!(took <= expected && took + TICK >= expected, "{took:?} instead of {expected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_early_warning_precedes_the_maximum_hold_by_at_most_its_half() {
    let (_service, [node]) = service_with_nodes().await;
    let mutex = node.mutex("one").max_hold(secs(30));
    for (margin, expected) in [(0, 30), (1, 29), (100, 15)] {
        assert_about(timed(mutex.lock().await.unwrap().expiring(secs(margin))).await.1, secs(expected));
        let guard = MultiLock::new().member("a", mutex.clone()).lock().await.unwrap();
        assert_about(timed(guard.expiring(secs(margin))).await.1, secs(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_multi_lock_is_warned_by_any_member() {
    let (service, [sound]) = service_with_nodes().await;
    let backend = service.backend();
    let cut = node_over(&backend).await;
    let guard =
        MultiLock::new().member("a", sound.mutex("a")).member("b", cut.mutex("b")).lock().await.unwrap();
    backend.cut();
    guard.expiring(secs(1)).await;
    assert!(guard.is_held());
}
