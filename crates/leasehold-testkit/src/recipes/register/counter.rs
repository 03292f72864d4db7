//! Cases for the counter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::ErrorKind;
use tokio::time::sleep;

use crate::contract::TestService;
use crate::fixture::{Fixture, soon};

pub(super) async fn a_counter_is_exact_under_contention(service: Arc<dyn TestService>) {
    const ROUNDS: i64 = 8;
    let fixture = Fixture::new(&service);
    let nodes = [fixture.node().await, fixture.node().await, fixture.direct_node().await];
    let tasks = nodes.iter().flat_map(|node| [node.counter("one"), node.counter("one")]).enumerate().map(
        |(task, counter)| async move {
            let mut sums = Vec::new();
            for _ in 0..ROUNDS {
                let step = if task % 2 == 0 { 5 } else { -3 };
                let sum = counter.add(step).await.expect("added");
                sums.push(sum);
            }
            sums
        },
    );
    let sums = soon("all have added", join_all(tasks)).await.concat();
    assert_eq!(sums.len() as i64, 6 * ROUNDS);
    let total = 3 * ROUNDS * (5 - 3);
    assert_eq!(nodes[0].counter("one").add(1).await.expect("added"), total + 1);
    assert!(sums.contains(&total), "the last addition returned the total");
}

/// Two nodes add while their replies are sometimes lost. A third node has a reliable connection.
pub(super) async fn a_counter_is_exact_over_lost_replies(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_cuts();
    let (nodes, sound) = ([fixture.node().await, fixture.node().await], fixture.direct_node().await);
    let (mut applied, mut doubtful) = (0_i64, 0_i64);
    for _ in 0..4 {
        let healed = &AtomicBool::new(false);
        let disturbed = nodes.iter().map(|node| {
            let counter = node.counter("one");
            async move {
                let mut outcomes = Vec::new();
                while !healed.load(Ordering::SeqCst) {
                    outcomes.push(counter.add(1).await);
                    sleep(Duration::from_millis(2)).await;
                }
                outcomes
            }
        });
        let counter = sound.counter("one");
        let others = async {
            for _ in 0..5 {
                counter.add(1).await.expect("added over the direct connection");
                sleep(Duration::from_millis(5)).await;
            }
        };
        let disturbance = async {
            sleep(Duration::from_millis(3)).await;
            service.cut_replies().await;
            sleep(service.ttl() / 20).await;
            service.heal().await;
            healed.store(true, Ordering::SeqCst);
        };
        let (outcomes, (), ()) =
            soon("all are answered", async { tokio::join!(join_all(disturbed), others, disturbance) }).await;
        applied += 5;
        for outcome in outcomes.concat() {
            match outcome {
                Ok(_) => applied += 1,
                Err(error) if error.kind() == ErrorKind::Indeterminate => doubtful += 1,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            }
        }
    }
    let sum = sound.counter("one").get().await.expect("read");
    assert!((applied..=applied + doubtful).contains(&sum), "{sum} of {applied} and {doubtful} in doubt");
    // No request in flight can be applied after this addition.
    let next = sound.counter("one").add(1).await.expect("added");
    assert!(
        (applied + 1..=applied + doubtful + 1).contains(&next),
        "{next} of {applied} and {doubtful} in doubt"
    );
}

pub(super) async fn a_counter_rejects_overflow_and_non_numeric_values(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let node = fixture.node().await;
    let counter = node.counter("one");
    assert_eq!(counter.get().await.expect("read"), 0);
    assert_eq!(counter.add(0).await.expect("added"), 0);
    assert_eq!(node.register("one").read().await.expect("read"), None, "nothing was to be written");
    assert!(counter.compare_and_set(0, i64::MAX).await.expect("answered"));
    assert!(!counter.compare_and_set(0, 5).await.expect("answered"));
    assert!(counter.compare_and_set(i64::MAX, i64::MAX).await.expect("answered"));
    let error = counter.add(1).await.expect_err("too much");
    assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("one")), "{error}");
    assert_eq!(counter.get().await.expect("read"), i64::MAX);
    assert!(counter.compare_and_set(i64::MAX, i64::MIN).await.expect("answered"));
    assert_eq!(counter.add(-1).await.expect_err("too little").kind(), ErrorKind::InvalidArgument);
    assert_eq!(counter.add(i64::MAX).await.expect("added"), -1);
    assert_eq!(node.register("one").read().await.expect("read").expect("written").value, "-1");
    for foreign in ["", "1.5", "x", "9223372036854775808"] {
        node.register("one").write(foreign).await.expect("written");
        for error in [
            counter.get().await.expect_err("no number"),
            counter.add(1).await.expect_err("no number"),
            counter.compare_and_set(0, 1).await.expect_err("no number"),
        ] {
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        }
        assert_eq!(node.register("one").read().await.expect("read").expect("written").value, foreign);
    }
}
