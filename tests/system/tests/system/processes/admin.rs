//! Administration of locks that other processes hold.

use super::process::{LONG_TTL, SHORT_TTL, Service, on_every_service};

on_every_service!(
    holder_receives_the_release_request,
    force_release_revokes_a_lock_held_by_another_process,
    force_release_revokes_a_lock_held_by_a_paused_process,
);

async fn holder_receives_the_release_request(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    let first = a.acquire("m mutex lock users").await;
    b.send("m mutex lock users").await;
    c.wait_for_queue("mutex", "users", &[a.holder_label(), b.waiter_label()]).await;

    c.request_expecting("x admin ask mutex users deployment", "asked 1").await;
    assert_eq!(a.receive("m").await, "asked deployment");

    // Requesting a release does not itself release the lock.
    c.wait_for_queue("mutex", "users", &[a.holder_label(), b.waiter_label()]).await;
    c.request_expecting("m mutex try users", "busy").await;

    a.request_expecting("m release", "released").await;
    assert!(b.expect_grant("m").await > first);
    c.request_expecting("x admin ask mutex nobodys deployment", "asked 0").await;

    // Readers are all asked.
    a.acquire("r rw_lock read routes").await;
    b.acquire("r rw_lock read routes").await;
    c.request_expecting("x admin ask rw_lock routes deployment", "asked 2").await;
    assert_eq!(a.receive("r").await, "asked deployment");
    assert_eq!(b.receive("r").await, "asked deployment");
}

/// Accepts both reasons: a slow holder may see its entry removed before reading the cause.
fn is_forced_loss(lost: &str) -> bool {
    matches!(lost, "lost ForceReleased" | "lost EntryRemoved")
}

async fn force_release_revokes_a_lock_held_by_another_process(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    let first = a.acquire("m mutex lock users").await;
    b.send("m mutex lock users").await;
    c.wait_for_queue("mutex", "users", &[a.holder_label(), b.waiter_label()]).await;

    c.request_expecting("x admin force_release mutex users ops", "released ByForce").await;
    assert!(is_forced_loss(&a.receive("m").await));
    let second = b.expect_grant("m").await;
    assert!(second > first);

    a.request_expecting_error("m write position late", "Lost").await;
    a.request_expecting_error("m release", "Lost").await;
    c.wait_for_queue("mutex", "users", &[b.holder_label()]).await;

    b.request_expecting("m release", "released").await;
    c.request_expecting("x admin force_release mutex users ops", "released WasFree").await;

    // A leadership can also be released by force while its session stays alive.
    a.acquire("l election campaign one alice").await;
    c.request_expecting("x admin force_release election one ops", "released ByForce").await;
    assert!(is_forced_loss(&a.receive("l").await));
    a.request_expecting_error("l set-value late", "Lost").await;
    c.request_expecting("now election leader one", "nobody").await;
}

async fn force_release_revokes_a_lock_held_by_a_paused_process(service: Service) {
    // A long TTL, so that expiry does not free the lock during the test.
    let mut a = service.process(4 * LONG_TTL).await;
    let [mut b, mut c] = service.processes(SHORT_TTL).await;
    let first = a.acquire("m mutex lock users").await;
    b.send("m mutex lock users").await;
    c.wait_for_queue("mutex", "users", &[a.holder_label(), b.waiter_label()]).await;
    a.worker.pause();
    c.request_expecting("x admin force_release mutex users ops", "released ByForce").await;
    let second = b.expect_grant("m").await;
    assert!(second > first);
    a.send("m write position late").await;
    a.worker.resume();
    let (lost, late) = a.expect_loss("m").await;
    assert!(is_forced_loss(&lost), "{lost}");
    assert!(late.starts_with("error Lost "), "{late}");
    c.request_expecting("r register read position", "nothing").await;
    c.wait_for_queue("mutex", "users", &[b.holder_label()]).await;
}
