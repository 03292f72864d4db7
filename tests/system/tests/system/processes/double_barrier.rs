//! The double barrier.

use std::collections::BTreeSet;

use super::process::{LONG_TTL, Process, QUIET, SHORT_TTL, Service, on_every_service, value_after};

on_every_service!(
    parties_enter_and_leave_together,
    party_killed_after_entering_is_detected,
    party_killed_while_entering_is_detected,
);

const ENTER: &str = "d double_barrier enter step 3";

fn entered(outcome: &str) -> u64 {
    value_after("entered ", outcome)
}

/// Makes all processes enter, and returns their common round.
async fn enter(processes: &mut [Process]) -> u64 {
    for process in &mut *processes {
        process.send(ENTER).await;
    }
    let mut rounds = BTreeSet::new();
    for process in processes {
        rounds.insert(entered(&process.receive("d").await));
    }
    assert_eq!(rounds.len(), 1, "{rounds:?}");
    rounds.pop_first().expect("a round was entered")
}

async fn leave(processes: &mut [Process]) {
    for process in &mut *processes {
        process.send("d leave").await;
    }
    for process in processes {
        assert_eq!(process.receive("d").await, "left");
    }
}

async fn parties_enter_and_leave_together(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    a.send(ENTER).await;
    c.wait_for_queue("double_barrier", "step", &[a.holder_label()]).await;
    b.send(ENTER).await;
    c.wait_for_queue("double_barrier", "step", &[a.holder_label(), b.holder_label()]).await;

    c.request_expecting_error("other double_barrier enter step 4", "Mismatch").await;
    a.expect_silence("d", QUIET).await;
    b.expect_silence("d", QUIET).await;

    let round = entered(&c.request(ENTER).await);
    assert_eq!([entered(&a.receive("d").await), entered(&b.receive("d").await)], [round, round]);

    a.send("d leave").await;
    b.send("d leave").await;
    a.expect_silence("d", QUIET).await;
    b.expect_silence("d", QUIET).await;

    c.request_expecting("d leave", "left").await;
    assert_eq!([a.receive("d").await, b.receive("d").await], ["left", "left"]);

    let mut three = [a, b, c];
    let mut last = round;
    for _ in 0..3 {
        let next = enter(&mut three).await;
        assert!(next > last);
        leave(&mut three).await;
        last = next;
    }
}

async fn party_killed_after_entering_is_detected(service: Service) {
    let mut four: [_; 4] = service.processes(SHORT_TTL).await;
    let first = enter(&mut four[..3]).await;
    let [a, mut b, mut c, d] = four;
    b.send("d leave").await;
    a.kill().await;
    c.send("d leave").await;
    for process in [&mut b, &mut c] {
        let outcome = process.receive("d").await;
        assert!(outcome.starts_with("error PeerLost "), "{outcome}");
    }
    let mut others = [b, c, d];
    assert!(enter(&mut others).await > first);
    leave(&mut others).await;
}

async fn party_killed_while_entering_is_detected(service: Service) {
    let [mut a, mut b, c, d] = service.processes(SHORT_TTL).await;
    a.send(ENTER).await;
    a.wait_for_queue("double_barrier", "step", &[a.holder_label()]).await;
    b.send(ENTER).await;
    b.wait_for_queue("double_barrier", "step", &[a.holder_label(), b.holder_label()]).await;
    a.kill().await;
    let outcome = b.receive("d").await;
    assert!(outcome.starts_with("error PeerLost "), "{outcome}");
    let mut others = [b, c, d];
    enter(&mut others).await;
    leave(&mut others).await;
}
