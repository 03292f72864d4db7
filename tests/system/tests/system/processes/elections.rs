//! The election.

use super::process::{SHORT_TTL, Service, on_every_service};

on_every_service!(watcher_sees_failover_when_the_leader_is_killed, leader_paused_past_its_ttl_is_notified,);

async fn watcher_sees_failover_when_the_leader_is_killed(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    c.request_expecting("seen election watch one", "nobody").await;
    let first = a.acquire("l election campaign one alice").await;
    assert_eq!(c.receive("seen").await, format!("leader alice {first}"));
    a.request_expecting("l set-value alicia", "set").await;
    assert_eq!(c.receive("seen").await, format!("leader alicia {first}"));
    b.request_expecting("l election try one bob", "busy").await;
    b.send("l election campaign one bob").await;
    c.wait_for_queue("election", "one", &[a.holder_label(), b.waiter_label()]).await;
    c.request_expecting("now election leader one", &format!("leader alicia {first}")).await;
    a.kill().await;
    let second = b.expect_grant("l").await;
    assert!(second > first);
    assert_eq!(c.receive("seen").await, format!("leader bob {second}"), "without a gap");
    b.request_expecting("l release", "released").await;
    assert_eq!(c.receive("seen").await, "nobody");
}

async fn leader_paused_past_its_ttl_is_notified(service: Service) {
    let [mut a, mut b] = service.processes(SHORT_TTL).await;
    let first = a.acquire("l election campaign one alice").await;
    b.send("l election campaign one bob").await;
    b.wait_for_queue("election", "one", &[a.holder_label(), b.waiter_label()]).await;
    a.worker.pause();
    let second = b.expect_grant("l").await;
    assert!(second > first);
    a.send("l set-value late").await;
    a.worker.resume();
    a.expect_expiry_and_refusal("l").await;
    b.request_expecting("now election leader one", &format!("leader bob {second}")).await;
    // The former leader can campaign again with a new session.
    a.request_expecting_error("l release", "Lost").await;
    a.send("again election campaign one alice").await;
    b.wait_for_queue("election", "one", &[b.holder_label(), a.waiter_label()]).await;
    b.request_expecting("l release", "released").await;
    assert!(a.expect_grant("again").await > second);
}
