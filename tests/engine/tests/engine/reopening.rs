//! The time allowed for opening a session in the background.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leasehold::memory::{Fault, Operation};
use tokio::time::{Instant, sleep};

use crate::fixture::*;

/// The delay is longer than the default connect timeout of 5 s.
const SLOW: Fault = Fault::Delay(Duration::from_secs(7));

#[tokio::test(start_paused = true)]
async fn a_lost_session_is_replaced_even_if_opening_one_is_slow() {
    let (service, [coordinator]) = setup().await;
    let attempts = inject(&service, Operation::OpenSession, SLOW);

    for outage in 1..=2 {
        let guard = coordinator.mutex("one").lock().await.unwrap();
        service.expire_sessions();
        guard.lost().await;

        let _guard = coordinator.mutex("two").try_lock_for(secs(60)).await.unwrap();
        assert_eq!(attempts.load(SeqCst), 2 * outage, "each first attempt gets the usual timeout");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lazy_coordinator_connects_even_if_opening_a_session_is_slow() {
    let (service, []) = setup().await;
    inject(&service, Operation::OpenSession, SLOW);

    let coordinator = builder_for(service.backend()).connect_lazy().unwrap();

    let _guard = coordinator.mutex("one").try_lock_for(secs(60)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_does_not_slow_down_recovery() {
    for outage in (300..360).step_by(10) {
        let (service, [coordinator]) = setup().await;
        inject(&service, Operation::OpenSession, Fault::Delay(secs(3_600)));
        service.expire_sessions();
        sleep(secs(outage)).await;

        service.clear_on_call();
        let start = Instant::now();
        let _guard = coordinator.mutex("one").lock().await.unwrap();

        // Twice the connect timeout, plus the longest backoff.
        assert!(start.elapsed() <= secs(15) + TICK, "{:?}", start.elapsed());
    }
}
