//! Cases with restarts, lost replies and shutdown.

use leasehold_core::backend::KeyKind;
use leasehold_core::{Coordinator, Error, ErrorKind};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::helpers::{Runner, expect_completed, run};
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, joined, soon, spawn};

/// The errors of a run that a fault interrupts.
const INTERRUPTED: [ErrorKind; 3] = [ErrorKind::Lost, ErrorKind::Unavailable, ErrorKind::Indeterminate];

pub(super) async fn waiters_get_the_result_after_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let mut runner = Runner::start(&coordinators[0]);
    runner.wait_until_started().await;

    let run_with_retries = |coordinator: &Coordinator| {
        let once = coordinator.once("billing");
        // Retry if the entry is lost or the outcome of the completion is unknown.
        spawn(async move {
            loop {
                match run(&once, async { "another" }).await {
                    Ok(done) => return done,
                    Err(error) => assert!(INTERRUPTED.contains(&error.kind()), "{error}"),
                }
            }
        })
    };

    let others = [run_with_retries(&coordinators[1]), run_with_retries(&coordinators[2])];
    let only_waiting = spawn({
        let once = coordinators[1].once("billing");
        async move { once.wait().await }
    });
    fixture.observer().await.wait_for_len_of(KeyKind::OnceRun, "billing/", 3).await;

    fixture.service.restart().await;
    let first = runner.finish_with("first").await;

    let mut done = Vec::new();
    for other in others {
        done.push(joined("every caller gets the result", other).await);
    }
    done.push(joined("the waiter gets the result", only_waiting).await.expect("the wait succeeds"));
    // If the restart outlasts the TTL, the first runner loses its entry and another runner
    // completes.
    done.extend(first);

    assert!(
        done.iter()
            .all(|each| each.result() == done[0].result() && each.completed_at() == done[0].completed_at())
    );
    assert!(done.iter().filter(|each| each.ran_here()).count() <= 1);

    for coordinator in &coordinators {
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}

/// The shutdown begins while the work runs, and the work then finishes or stops.
pub(super) async fn shutdown_waits_for_a_running_job(fixture: Fixture) {
    let other = fixture.coordinator().await;
    for stops in [false, true] {
        let coordinator = fixture.coordinator().await;
        let name = format!("stops: {stops}");
        let witness = coordinator.mutex("witness").lock().await.expect("locked");

        let (begun, beginning) = oneshot::channel();
        let (finish, finishing) = oneshot::channel();
        let once = coordinator.once(&name);
        let running = once.run(async |held| {
            let stop = held.cancellation_token();
            let _ = begun.send(());
            finishing.await.expect("the shutdown has begun");
            stop.cancelled().await;
            if stops {
                held.check_stop()?;
            }
            Ok::<_, Error>("first")
        });

        let shutdown = async {
            beginning.await.expect("begun");
            coordinator.shutdown(TEST_TIMEOUT).await.expect("the work has ended");
        };
        let relay = async {
            witness.cancellation_token().cancelled().await;
            drop(witness);
            let _ = finish.send(());
        };

        let (ran, (), ()) =
            soon("the shutdown waits", async { tokio::join!(running, shutdown, relay) }).await;

        let next = run(&other.once(&name), async { "second" }).await.expect("done");
        if stops {
            assert_fails(ran.expect("the work has run"), ErrorKind::Stopped);
            assert_eq!(next.result(), "second");
        } else {
            assert!(ran.expect("recorded").expect("done").ran_here());
            assert_eq!(next.result(), "first");
        }
        assert_fails(run(&coordinator.once("next"), async { "" }).await, ErrorKind::Closed);
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn a_lost_reply_does_not_cause_a_false_success_or_failure(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;

    for round in 0..3 {
        let [mine, theirs] = [&coordinator, &other]
            .map(|coordinator| coordinator.once("billing").occurrence(round.to_string()));
        let cut = Notify::new();
        let healing = async {
            cut.notified().await;
            sleep(fixture.service.ttl() / 10).await;
            fixture.service.heal().await;
        };

        let running = run(&mine, async {
            fixture.service.cut_replies().await;
            cut.notify_one();
            "mine"
        });
        let (ran, ()) = soon("the first run returns", async { tokio::join!(running, healing) }).await;

        let done = soon("the second run returns", run(&theirs, async { "theirs" })).await.expect("done");
        match ran {
            Ok(mine) => assert!(mine.ran_here() && done.result() == "mine"),
            Err(error) => {
                assert!(INTERRUPTED.contains(&error.kind()), "{error}");
                let recorded = done.result() == "mine";
                assert!(
                    !recorded || error.kind() == ErrorKind::Indeterminate,
                    "recorded, but reported as failed: {error}"
                );
            }
        }
        assert_eq!(expect_completed(&mine).await.result(), done.result());
    }
}
