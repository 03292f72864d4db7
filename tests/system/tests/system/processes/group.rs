//! The group.

use super::process::{SHORT_TTL, Service, on_every_service};

on_every_service!(watcher_sees_members_join_and_leave);

async fn watcher_sees_members_join_and_leave(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    c.send("seen group events workers").await;
    c.request_expecting("x group members workers", "members").await;

    let alice = a.acquire("m group join workers alice").await;
    assert_eq!(c.receive("seen").await, "joined alice");
    let bob = b.acquire("m group join workers bob").await;
    assert!(bob > alice);
    assert_eq!(c.receive("seen").await, "joined bob");
    for process in [&mut a, &mut b, &mut c] {
        process.request_expecting("x group members workers", "members alice bob").await;
    }

    a.request_expecting("m set_value alicia", "value set").await;
    assert_eq!(c.receive("seen").await, "changed alicia");

    b.request_expecting("m release", "released").await;
    assert_eq!(c.receive("seen").await, "left bob");
    assert!(b.acquire("m group join workers bob").await > bob);
    assert_eq!(c.receive("seen").await, "joined bob");

    a.kill().await;
    assert_eq!(c.receive("seen").await, "left alicia");
    b.request_expecting("x group members workers", "members bob").await;

    // A member paused beyond its TTL leaves the group, and is notified on resuming.
    b.worker.pause();
    assert_eq!(c.receive("seen").await, "left bob");
    c.request_expecting("x group members workers", "members").await;

    b.send("m set_value late").await;
    b.worker.resume();
    b.expect_expiry_and_refusal("m").await;
    c.request_expecting("x group members workers", "members").await;
}
