//! Waiters whose register, latch or barrier is deleted or restored from a backup.

use leasehold::memory::{Fault, Operation};
use leasehold::{ErrorKind, OptionalExt};
use tokio::time::{sleep, timeout};

use super::{Race, TTL};
use crate::fixture::{
    builder_for, connect, inject, inject_for, inject_once, millis, secs, session_of, setup_with_ttl,
    wait_until_idle,
};

/// The rival opens the latch as soon as the waiter has created it.
#[tokio::test(start_paused = true)]
async fn latch_waiter_does_not_hang_if_the_latch_opens_and_is_deleted() {
    for race in Race::all(6).filter(|race| race.fault != Fault::Deny) {
        for afterwards in ["nothing", "a count-down", "a wait"] {
            let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
            let rival = async {
                while !service.registers().iter().any(|(_, stored)| stored.value.ends_with(b"left=1")) {
                    sleep(millis(4)).await;
                }

                theirs.latch("one", 1).count_down().await.unwrap();
                assert!(theirs.latch("one", 1).delete().await.unwrap());
                match afterwards {
                    "a count-down" => drop(theirs.latch("one", 2).count_down().await.unwrap()),
                    "a wait" => drop(theirs.latch("one", 1).wait_for(millis(0)).await.optional().unwrap()),
                    _ => {}
                }
            };

            let latch = mine.latch("one", 1);
            let (passed, ()) = race.run(&service, &mine, latch.wait_for(secs(60)), rival).await;

            let context = format!("{race:?}, then {afterwards}: {passed:?}");
            if let Err(error) = passed {
                assert_eq!(error.kind(), ErrorKind::Indeterminate, "{context}");
            }
            if afterwards == "nothing" {
                assert!(!theirs.latch("one", 1).delete().await.unwrap(), "{context}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_an_unused_latch_does_not_release_waiters() {
    for race in Race::all(5).filter(|race| race.fault != Fault::Deny) {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        let waiter = mine.latch("one", 1);
        let latch = theirs.latch("one", 1);
        let (passed, deleted) = race.run(&service, &mine, waiter.wait_for(secs(20)), latch.delete()).await;
        let context = format!("{race:?}: {passed:?}, {deleted:?}");
        assert!(
            matches!(deleted.as_ref().map_err(|error| error.kind()), Ok(false) | Err(ErrorKind::InUse)),
            "{context}"
        );
        match passed.expect_err(&context).kind() {
            ErrorKind::TimedOut => {}
            kind => assert!(kind == ErrorKind::Indeterminate && deleted.is_ok(), "{context}"),
        }
    }
}

/// The backup has no latch and barrier, or their earlier use in a closed or an open state.
#[tokio::test(start_paused = true)]
async fn restoring_an_older_backup_fails_waiters_with_indeterminate() {
    for (backup, deletes) in (0..3).flat_map(|backup| [(backup, false), (backup, true)]) {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        let barrier = theirs.barrier("one");
        let latch = theirs.latch("one", 2);

        let mut backups = vec![service.backup()];
        tokio::try_join!(barrier.set(), latch.count_down()).unwrap();
        backups.push(service.backup());
        tokio::try_join!(barrier.lift(), latch.count_down()).unwrap();
        backups.push(service.backup());

        if deletes {
            tokio::try_join!(barrier.delete(), latch.delete()).unwrap();
        }
        tokio::try_join!(barrier.set(), latch.reset()).unwrap();

        let barrier = mine.barrier("one");
        let latch = mine.latch("one", 2);
        let restore = async {
            sleep(secs(1)).await;
            service.restore(&backups[backup]);
        };
        let (at_barrier, at_latch, ()) =
            tokio::join!(barrier.wait_for(TTL * 2), latch.wait_for(TTL * 2), restore);

        for passed in [at_barrier, at_latch] {
            assert_eq!(
                passed.map_err(|error| error.kind()),
                Err(ErrorKind::Indeterminate),
                "backup {backup}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn latch_waiter_fails_after_the_service_loses_its_data() {
    for is_created_again in [false, true] {
        let (service, [mine]) = setup_with_ttl(TTL).await;
        let restart = async {
            sleep(secs(1)).await;
            // Delays the waiter's next read beyond the rival's creation.
            inject_once(&service, Operation::Read, Fault::Delay(secs(1)));
            service.restart_without_data();
            sleep(millis(500)).await;
            if is_created_again {
                connect(&service).await.latch("one", 2).count_down().await.unwrap();
            }
        };
        let latch = mine.latch("one", 2);
        assert_eq!(tokio::join!(latch.wait(), restart).0.unwrap_err().kind(), ErrorKind::Indeterminate);
    }
}

#[tokio::test(start_paused = true)]
async fn disconnected_waiter_passes_a_latch_that_opened_and_was_reset() {
    let (service, [theirs]) = setup_with_ttl(TTL).await;
    let backend = service.backend();
    let mine = builder_for(backend.clone()).connect().await.unwrap();
    let outage = async {
        wait_until_idle().await;
        backend.cut();
        sleep(2 * TTL).await;
        theirs.latch("one", 1).count_down().await.unwrap();
        assert!(theirs.latch("one", 1).reset().await.unwrap());
        backend.heal();
    };
    let latch = mine.latch("one", 1);
    tokio::join!(latch.wait_for(4 * TTL), outage).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn watchers_never_see_placeholder_values() {
    let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
    let register = mine.register("one");
    let counter = theirs.counter("one");
    let mut watch = register.watch().unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap(), None);
    inject(&service, Operation::Write, Fault::Delay(secs(1)));
    let (watched, changed, _) = tokio::join!(watch.next(), register.changed(0), counter.add(1));
    assert_eq!(watched.unwrap().unwrap().unwrap().value, "1");
    assert_eq!(changed.unwrap().unwrap().value, "1");
}

/// Both parties arrive after the deletion has found the queue empty.
#[tokio::test(start_paused = true)]
async fn late_delete_does_not_disrupt_a_double_barrier_round() {
    for deletion_delay in (5..100).step_by(10) {
        let (service, [coordinator]) = setup_with_ttl(TTL).await;
        let barrier = coordinator.double_barrier("one", 2);
        let party = async |arrival| {
            sleep(millis(arrival)).await;
            let inside = barrier.enter().await?;
            sleep(millis(arrival)).await;
            inside.leave().await
        };
        tokio::try_join!(party(0), party(0)).unwrap();
        inject_once(&service, Operation::Delete, Fault::Delay(millis(deletion_delay)));
        let (deleted, met) =
            tokio::join!(barrier.delete(), timeout(TTL, async { tokio::try_join!(party(10), party(40)) }));
        met.unwrap().unwrap();
        assert!(deletion_delay > 40 || deleted.unwrap());
    }
}

/// The slow party has seen a waiter under the deleted round 1, and next reads the new round 1.
#[tokio::test(start_paused = true)]
async fn double_barrier_tolerates_a_reused_round_number() {
    let (service, [slow, fast]) = setup_with_ttl(TTL).await;
    let barrier = fast.double_barrier("one", 2);
    let party = async |arrival| {
        sleep(millis(arrival)).await;
        barrier.enter().await?.leave().await
    };
    tokio::try_join!(party(0), party(0)).unwrap();

    let session = session_of(&slow);
    service.on_call(move |call| match call.operation {
        Operation::Delete => Fault::Delay(millis(100)),
        // The round opens only after the deletion.
        Operation::Write if call.session == session => Fault::Delay(secs(1)),
        Operation::Write => Fault::Delay(millis(200)),
        _ => Fault::None,
    });

    let third = async {
        sleep(millis(30)).await;
        slow.double_barrier("one", 2).enter().await?.leave().await
    };
    let all = async { tokio::try_join!(barrier.delete(), party(10), party(20), third, party(5000)) };
    assert!(timeout(TTL, all).await.unwrap().unwrap().0);
}

/// The rival replaces the waiter's placeholder, and ends the round before the waiter's next read.
#[tokio::test(start_paused = true)]
async fn waiter_does_not_recreate_a_latch_after_a_reset_or_delete() {
    for (deletes, expected) in [(false, Ok(())), (true, Err(ErrorKind::Indeterminate))] {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        // The third call writes the count.
        inject_for(&service, &mine, |call| if call == 3 { Fault::Delay(millis(100)) } else { Fault::None });
        let waiter = mine.latch("one", 1);
        let latch = theirs.latch("one", 1);
        let rival = async {
            sleep(millis(50)).await;
            latch.count_down().await.unwrap();
            assert!(if deletes { latch.delete().await } else { latch.reset().await }.unwrap());
        };
        let (passed, ()) = tokio::join!(timeout(TTL, waiter.wait()), rival);
        assert_eq!(passed.unwrap().map_err(|error| error.kind()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_is_not_served_by_a_read_that_began_before_it_arrived() {
    let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
    inject_once(&service, Operation::Read, Fault::DelayReply(secs(1)));
    let barrier = mine.barrier("one");

    let (early, late) = tokio::join!(barrier.wait(), async {
        sleep(millis(100)).await;
        theirs.barrier("one").set().await.unwrap();
        barrier.wait_for(secs(60)).await
    });

    early.unwrap();
    assert_eq!(late.map_err(|error| error.kind()), Err(ErrorKind::TimedOut), "the barrier is set");
}
