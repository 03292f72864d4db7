//! Handoffs after a restart, a kill and a pause.

use std::time::{Duration, Instant};

use leasehold::fencing::{FencedRegister, StaleToken};

use super::process::{SHORT_TTL, Service, is_expiry, on_every_service};

on_every_service!(
    #[ignore = "needs an idle machine"]
    only_a_killed_leader_delays_a_rolling_restart,
    a_paused_holder_is_fenced_off
);

async fn only_a_killed_leader_delays_a_rolling_restart(service: Service) {
    const CAMPAIGN: &str = "l election campaign job worker";
    let mut leader = service.process(SHORT_TTL).await;
    let mut token = leader.acquire(CAMPAIGN).await;

    for releases in [true, true, false, true] {
        let mut next = service.process(SHORT_TTL).await;
        next.send(CAMPAIGN).await;
        next.wait_for_queue("election", "job", &[leader.holder_label(), next.waiter_label()]).await;

        if releases {
            leader.request_expecting("l release", "released").await;
        }
        leader.kill().await;

        let start = Instant::now();
        let next_token = next.expect_grant("l").await;
        // etcd and ZooKeeper look for expired sessions only periodically.
        let limit = Duration::from_secs(if releases { 1 } else { SHORT_TTL + 3 });
        assert!(start.elapsed() < limit, "{:?} without a leader", start.elapsed());
        assert!(next_token > token);

        leader = next;
        token = next_token;
    }
}

async fn a_paused_holder_is_fenced_off(service: Service) {
    let [mut a, mut b] = service.processes(SHORT_TTL).await;
    let store = FencedRegister::new("");
    let token = a.acquire("m mutex lock job").await;
    a.worker.pause();
    let highest = b.acquire("m mutex lock job").await;
    store.write(highest, "b").unwrap();
    // The question is the worker's first input after resuming.
    a.send("m is_held").await;
    a.worker.resume();
    let (lost, is_held) = a.expect_loss("m").await;
    assert!(is_expiry(&lost) && is_held == "false", "{lost}, {is_held}");
    assert_eq!(store.write(token, "late"), Err(StaleToken { token, highest }));
    b.request_expecting("m release", "released").await;
    store.write(a.acquire("again mutex lock job").await, "a").unwrap();
}
