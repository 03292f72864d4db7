//! The multi-lock.

use leasehold::FencingToken;

use super::process::{LONG_TTL, SHORT_TTL, Service, on_every_service};

on_every_service!(opposite_lock_orders_do_not_deadlock, all_members_are_released_when_the_holder_is_killed);

async fn opposite_lock_orders_do_not_deadlock(service: Service) {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().display();
    let mut processes: [_; 3] = service.processes(LONG_TTL).await;
    for (process, names) in processes.iter_mut().zip(["left middle right", "right middle left", "right left"])
    {
        process.send(&format!("s multi stress {dir} 40 {names}")).await;
    }
    for process in &mut processes {
        assert_eq!(process.receive("s").await, "done");
    }
}

/// Parses the tokens of two members.
fn pair(outcome: &str) -> [FencingToken; 2] {
    let tokens = outcome.strip_prefix("granted ").unwrap_or_else(|| panic!("no grant: {outcome}"));
    let tokens: Vec<_> = tokens.split(' ').map(|token| token.parse().expect("a token")).collect();
    tokens.try_into().expect("one token per member")
}

async fn all_members_are_released_when_the_holder_is_killed(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    let first = pair(&a.request("both multi lock left right").await);
    b.send("both multi lock right left").await;
    c.wait_for_queue("mutex", "left", &[a.holder_label(), b.waiter_label()]).await;
    c.request_expecting("one mutex try right", "busy").await;
    a.kill().await;
    let second = pair(&b.receive("both").await);
    assert!(second[0] > first[0] && second[1] > first[1]);
    // Losing any member loses the multi-lock.
    c.request_expecting("x admin force_release mutex right ops", "released ByForce").await;
    assert!(b.receive("both").await.starts_with("lost right "));
    c.acquire("one mutex try right").await;
    c.wait_for_queue("mutex", "left", &[b.holder_label()]).await;
    b.request_expecting_error("both release", "Lost").await;
    c.acquire("other mutex try left").await;
}
