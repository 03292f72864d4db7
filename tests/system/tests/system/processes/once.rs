//! Once.

use leasehold::FencingToken;

use super::process::{LONG_TTL, SHORT_TTL, Service, is_expiry, on_every_service, value_after};

on_every_service!(
    completion_is_visible_to_all_processes,
    waiter_runs_when_the_runner_is_killed,
    runner_paused_past_its_ttl_cannot_record_a_result,
);

fn running(outcome: &str) -> FencingToken {
    value_after("running ", outcome)
}

async fn completion_is_visible_to_all_processes(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    running(&a.request("o once run billing monday by-a").await);
    b.send("o once run billing monday by-b").await;

    // Occurrences are independent.
    running(&c.request("o once run billing tuesday by-c").await);
    c.request_expecting("x once completion billing monday", "open").await;

    a.request_expecting("o finish", "done by-a here").await;
    assert_eq!(b.receive("o").await, "done by-a elsewhere");
    c.request_expecting("o finish", "done by-c here").await;

    for process in [&mut a, &mut b, &mut c] {
        process.request_expecting("o once run billing monday again", "done by-a elsewhere").await;
        process.request_expecting("o once run billing tuesday again", "done by-c elsewhere").await;
        process.request_expecting("x once completion billing tuesday", "done by-c elsewhere").await;
    }

    // If the work fails, the next waiter runs.
    running(&a.request("o once run billing friday by-a").await);
    b.send("o once run billing friday by-b").await;
    a.request_expecting("o fail", "failed").await;
    running(&b.receive("o").await);
    b.request_expecting("o finish", "done by-b here").await;
}

async fn waiter_runs_when_the_runner_is_killed(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    let first = running(&a.request("o once run billing monday by-a").await);
    b.send("o once run billing monday by-b").await;
    a.kill().await;
    let second = running(&b.receive("o").await);
    assert!(second > first);
    c.send("o once run billing monday by-c").await;
    b.request_expecting("o finish", "done by-b here").await;
    assert_eq!(c.receive("o").await, "done by-b elsewhere");
    // A completion outlives its process.
    b.kill().await;
    c.request_expecting("o once run billing monday again", "done by-b elsewhere").await;
}

async fn runner_paused_past_its_ttl_cannot_record_a_result(service: Service) {
    let [mut a, mut b] = service.processes(SHORT_TTL).await;
    running(&a.request("o once run billing monday by-a").await);
    a.worker.pause();
    running(&b.request("o once run billing monday by-b").await);
    a.send("o finish").await;
    a.worker.resume();
    let late = a.receive("o").await;
    let reason = late.strip_prefix("error Lost ").and_then(|rest| rest.split(':').next());
    assert!(reason.is_some_and(|reason| is_expiry(&format!("lost {reason}"))), "{late}");
    b.request_expecting("x once completion billing monday", "open").await;
    b.request_expecting("o finish", "done by-b here").await;
    b.request_expecting("x once completion billing monday", "done by-b elsewhere").await;
}
