//! The semaphore.

use crate::process::{LONG_TTL, SHORT_TTL, Service, on_every_service};

on_every_service!(
    permits_are_counted_across_processes,
    permits_of_a_killed_process_come_back,
    a_limit_is_reached_and_never_exceeded,
);

async fn permits_are_counted_across_processes(service: Service) {
    let [mut a, mut b] = service.processes(LONG_TTL).await;
    a.acquire("one semaphore acquire pool 3 2").await;
    b.acquire("one semaphore acquire pool 3 1").await;
    a.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("other semaphore try pool 4 1", "busy").await;
    b.send("two semaphore acquire pool 3 2").await;
    a.wait_for_queue("semaphore", "pool", &[a.holder_label(), b.holder_label(), b.waiter_label()]).await;
    a.request_expecting("one release", "released").await;
    b.expect_grant("two").await;
    a.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("one release", "released").await;
    a.acquire("two semaphore try pool 3 1").await;
}

async fn permits_of_a_killed_process_come_back(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    a.acquire("one semaphore acquire pool 3 1").await;
    a.acquire("two semaphore acquire pool 3 1").await;
    b.acquire("one semaphore acquire pool 3 1").await;
    c.send("all semaphore acquire pool 3 2").await;
    b.wait_for_queue(
        "semaphore",
        "pool",
        &[a.holder_label(), a.holder_label(), b.holder_label(), c.waiter_label()],
    )
    .await;
    a.kill().await;
    c.expect_grant("all").await;
    b.wait_for_queue("semaphore", "pool", &[b.holder_label(), c.holder_label()]).await;
    b.request_expecting("two semaphore try pool 3 1", "busy").await;
}

async fn a_limit_is_reached_and_never_exceeded(service: Service) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("gauge");
    let mut processes: [_; 4] = service.processes(LONG_TTL).await;
    for (process, count) in processes.iter_mut().zip([1, 2, 1, 2]) {
        process.send(&format!("s semaphore stress pool 3 {count} {} 40", file.display())).await;
    }
    let mut reached = 0;
    for process in &mut processes {
        let outcome = process.receive("s").await;
        let most: u32 = outcome.strip_prefix("done ").and_then(|most| most.parse().ok()).expect(&outcome);
        reached = reached.max(most);
    }
    assert_eq!(reached, 3);
}
