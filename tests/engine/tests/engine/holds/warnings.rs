//! Warnings that a lock is about to expire.

use leasehold::composite::MultiLock;
use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn expiry_warning_margin_is_capped_at_a_quarter_of_the_ttl() {
    for (margin, expected) in [(secs(1), secs(1)), (Duration::MAX, TTL / 4), (Duration::ZERO, Duration::ZERO)]
    {
        let (service, []) = setup().await;
        let backend = service.backend();
        let coordinator = connect_via(&backend).await;
        let guard = coordinator.mutex("one").lock().await.unwrap();
        assert!(timeout(TTL * 20, guard.expiring(margin)).await.is_err(), "a healthy session was warned");
        backend.cut();
        guard.expiring(margin).await;
        let (reason, took) = timed(guard.lost()).await;
        assert_eq!(reason, LossReason::DeadlinePassed);
        assert!(took <= expected && took + TICK >= expected, "{took:?} instead of {expected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn expiry_warning_margin_is_capped_at_half_of_max_hold() {
    let (_service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one").max_hold(secs(30));
    for (margin, expected) in [(0, 30), (1, 29), (100, 15)] {
        assert_about(timed(mutex.lock().await.unwrap().expiring(secs(margin))).await.1, secs(expected));
        let guard = MultiLock::new().member("a", mutex.clone()).lock().await.unwrap();
        assert_about(timed(guard.expiring(secs(margin))).await.1, secs(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn multi_lock_warns_when_any_member_is_about_to_expire() {
    let (service, [healthy]) = setup().await;
    let backend = service.backend();
    let cut = connect_via(&backend).await;
    let guard =
        MultiLock::new().member("a", healthy.mutex("a")).member("b", cut.mutex("b")).lock().await.unwrap();

    backend.cut();
    timeout(TTL, guard.expiring(secs(1))).await.expect("the warning comes before the deadline");

    assert!(guard.is_held());
}
