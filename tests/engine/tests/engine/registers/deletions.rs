//! Writes and deletions that race with each other, with a fault in each call.

use std::sync::atomic::Ordering;

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, Error, ErrorKind, OptionalExt};
use tokio::time::{sleep, timeout};

use super::{Race, TTL};
use crate::fixture::{inject, inject_for, millis, only_at, path, secs, setup_with_ttl};

/// Deletes the counter `one`, and returns the deleted number.
async fn take(coordinator: &Coordinator) -> i64 {
    let register = coordinator.register("one");
    while let Some(seen) = register.read().await.unwrap() {
        let deleted = register.compare_and_delete(seen.version).await.optional().unwrap();
        if deleted.is_some() {
            return String::from_utf8_lossy(&seen.value).parse().unwrap();
        }
    }
    0
}

/// Asserts that a change was applied as often as its outcome says.
#[track_caller]
fn assert_matches_outcome(outcome: &Result<bool, Error>, times: i64, context: &str) {
    let allowed = match outcome {
        Ok(true) => 1..=1,
        Err(error) if error.kind() == ErrorKind::Indeterminate => 0..=1,
        Ok(false) | Err(_) => 0..=0,
    };
    assert!(allowed.contains(&times), "applied {times} times: {outcome:?}, {context}");
}

fn is_indeterminate<T>(outcome: &Result<T, Error>) -> bool {
    outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Indeterminate)
}

/// Each rival is a list of steps: `a` adds 1000, `t` takes the number, and `p` deletes a
/// placeholder.
#[tokio::test(start_paused = true)]
async fn a_write_is_applied_at_most_once_across_deletions() {
    for race in Race::all(4) {
        for writer in ["add", "add to a number", "compare_and_set"] {
            for steps in ["", "t", "p", "at", "ta", "ata"] {
                let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
                if writer == "add to a number" {
                    theirs.counter("one").add(1000).await.unwrap();
                }

                let write = async {
                    match writer {
                        "compare_and_set" => {
                            Ok(mine.register("one").compare_and_set(0, "1").await.optional()?.is_some())
                        }
                        _ => mine.counter("one").add(1).await.map(|_| true),
                    }
                };

                let rival = async {
                    let mut taken = 0;
                    for step in steps.chars() {
                        match step {
                            'a' => drop(theirs.counter("one").add(1000).await.unwrap()),
                            't' => taken += take(&theirs).await,
                            _ => delete_placeholder(&service, &theirs).await,
                        }
                    }
                    taken
                };

                let (outcome, taken) = race.run(&service, &mine, write, rival).await;
                let context = format!("{race:?}, {writer}, rival {steps:?}");

                assert_matches_outcome(&outcome, (taken + take(&theirs).await) % 1000, &context);
                assert!(steps.contains('a') || !matches!(outcome, Ok(false)), "no value existed: {context}");
                assert!(!steps.is_empty() || !is_indeterminate(&outcome), "recoverable: {context}");
                assert!(!theirs.register("one").delete().await.unwrap(), "{context}");
                assert_eq!(service.registers(), [], "{context}");
            }
        }
    }
}

async fn delete_placeholder(service: &MemoryService, coordinator: &Coordinator) {
    for (_, stored) in service.registers() {
        if stored.value.ends_with(b"reserved\n") {
            coordinator.register("one").compare_and_delete(stored.version).await.optional().unwrap();
        }
    }
}

/// The rival counts the deletions that it finds, and writes a new value after each.
#[tokio::test(start_paused = true)]
async fn a_deletion_is_applied_at_most_once() {
    for race in Race::all(3) {
        for is_conditional in [false, true] {
            for rival in ["none", "update", "write", "take"] {
                let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
                let register = theirs.register("one");
                let version = register.write("1").await.unwrap();

                let delete = async {
                    let register = mine.register("one");
                    if is_conditional {
                        Ok(register.compare_and_delete(version).await.optional()?.is_some())
                    } else {
                        register.delete().await
                    }
                };

                let finds_deletion = async {
                    match rival {
                        "update" => theirs.counter("one").add(1).await.unwrap() == 1,
                        "write"
                            if register.compare_and_set(version, "2").await.optional().unwrap().is_some() =>
                        {
                            register.write("3").await.is_err()
                        }
                        "write" => register.write("3").await.is_ok(),
                        "take" => take(&theirs).await == 0,
                        _ => false,
                    }
                };

                let (outcome, found) = race.run(&service, &mine, delete, finds_deletion).await;
                let context = format!("{race:?}, conditional: {is_conditional}, rival {rival}");
                let is_absent = register.read().await.unwrap().is_none();
                let times = i64::from(found) + i64::from(is_absent && rival != "take");

                // After a lost reply, `delete` also reports the deletion of a rival as its own.
                if is_conditional || rival != "take" || !matches!(outcome, Ok(true)) {
                    assert_matches_outcome(&outcome, times, &context);
                }
                if !is_conditional && matches!(rival, "none" | "take") || rival == "update" && !found {
                    assert!(!is_indeterminate(&outcome), "recoverable: {context}");
                }
            }
        }
    }
}

/// The rival sets the barrier, or resets the latch, while the deletion is on its way.
#[tokio::test(start_paused = true)]
async fn delete_does_not_remove_a_concurrently_reused_barrier_or_latch() {
    for race in Race::all(3) {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        let barrier = theirs.barrier("one");
        let latch = theirs.latch("one", 1);
        barrier.set().await.unwrap();
        barrier.lift().await.unwrap();
        let (deleted, set) = race.run(&service, &mine, mine.barrier("one").delete(), barrier.set()).await;
        assert!(set.is_ok() && barrier.is_set().await.unwrap(), "{race:?}: {deleted:?}");
        latch.count_down().await.unwrap();
        let (deleted, reset) = race.run(&service, &mine, mine.latch("one", 1).delete(), latch.reset()).await;
        assert_matches_outcome(&deleted, (!*reset.as_ref().unwrap()).into(), &format!("{race:?}"));
        assert_eq!(service.registers().len(), 1 + usize::from(reset.unwrap()), "{race:?}");
    }
}

/// The write is applied, its reply is lost, and then both the value and the hold disappear.
#[tokio::test(start_paused = true)]
async fn an_applied_guarded_write_is_not_reported_as_lost_after_a_deletion() {
    let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
    let version = theirs.register("one").write("2").await.unwrap();
    let register = mine.register("one");
    let guard = mine.mutex("one").lock().await.unwrap();
    let race = Race { fault: Fault::LoseReply, nth: 1, lag: 1 };
    let rival = async {
        service.remove_queue(&path("one"));
        take(&theirs).await
    };
    let write = register.compare_and_set_held(&guard, version, "1");
    let (outcome, taken) = race.run(&service, &mine, write, rival).await;
    assert!(taken == 1 && is_indeterminate(&outcome), "{taken}: {outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn losing_the_lock_during_the_first_write_leaves_no_key() {
    for nth in [1, 2] {
        let (service, [coordinator]) = setup_with_ttl(TTL).await;
        let guard = coordinator.mutex("one").lock().await.unwrap();
        sleep(secs(2)).await;
        let admin = service.clone();
        inject_for(
            &service,
            &coordinator,
            only_at(nth, Fault::None, move || admin.remove_queue(&path("one"))),
        );
        let error = coordinator.register("one").compare_and_set_held(&guard, 0, "1").await.unwrap_err();
        assert_eq!((error.kind(), service.registers()), (ErrorKind::Lost, Vec::new()), "call {nth}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_write_costs_an_additional_request() {
    let (service, [coordinator]) = setup_with_ttl(TTL).await;
    let calls = inject_for(&service, &coordinator, |_| Fault::None);
    for expected in [3, 2] {
        coordinator.counter("one").add(1).await.unwrap();
        assert_eq!(calls.swap(0, Ordering::SeqCst), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_delete_does_not_remove_a_later_value() {
    let (service, [coordinator]) = setup_with_ttl(TTL).await;
    let register = coordinator.register("one");
    register.write("old").await.unwrap();
    inject(&service, Operation::Delete, Fault::Delay(secs(1)));
    assert!(timeout(millis(100), register.delete()).await.is_err());
    register.write("new").await.unwrap();
    sleep(secs(10)).await;
    assert_eq!(register.read().await.unwrap().unwrap().value, "new");
}
