//! The barrier and the latch.

use std::collections::BTreeSet;
use std::time::Duration;

use super::process::{QUIET, SHORT_TTL, Service, on_every_service};

on_every_service!(barrier_outlives_the_process_that_set_it, latch_opens_after_every_process_counts_down);

async fn barrier_outlives_the_process_that_set_it(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    c.request_expecting("w barrier wait migrated", "passed").await;
    a.request_expecting("x barrier set migrated", "set").await;
    b.send("w barrier wait migrated").await;
    c.request_expecting("x barrier is_set migrated", "true").await;
    c.send("w barrier wait migrated").await;
    a.kill().await;
    // Wait until the killed process's session has expired.
    b.expect_silence("w", Duration::from_secs(2 * SHORT_TTL)).await;
    let mut d = service.process(SHORT_TTL).await;
    d.request_expecting("x barrier is_set migrated", "true").await;
    d.request_expecting("x barrier lift migrated", "lifted").await;
    assert_eq!(b.receive("w").await, "passed");
    assert_eq!(c.receive("w").await, "passed");
}

async fn latch_opens_after_every_process_counts_down(service: Service) {
    let mut processes: [_; 3] = service.processes(SHORT_TTL).await;
    let [mut waiting, mut stranger] = service.processes(SHORT_TTL).await;
    waiting.send("w latch wait loaded 4").await;

    let mut left = BTreeSet::new();
    for process in &mut processes {
        process.send("c latch count_down loaded 4").await;
    }
    for process in &mut processes {
        left.insert(process.receive("c").await);
    }
    assert_eq!(left, BTreeSet::from(["left 1", "left 2", "left 3"].map(String::from)), "each once");

    stranger.request_expecting_error("c latch count_down loaded 5", "Mismatch").await;

    // Count-downs outlive their processes.
    for process in processes {
        process.kill().await;
    }
    waiting.expect_silence("w", QUIET).await;

    stranger.request_expecting("c latch count_down loaded 4", "left 0").await;
    assert_eq!(waiting.receive("w").await, "open");
    stranger.request_expecting("w latch wait loaded 4", "open").await;
}
