//! Loss of the quorum lock, and its notification.

use std::assert_matches;
use std::sync::mpsc;

use leasehold::composite::QuorumLock;
use leasehold::memory::{Call, Fault, MemoryService, Operation};
use leasehold::{ErrorKind, LossReason};
use leasehold_core::backend::{KeyKind, KeyPath, local_deadline};
use leasehold_fixtures::until;
use leasehold_testkit::recipes::guards::{GuardFault, GuardHarness};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

use super::fixture::*;

/// Creates three members, and a contender with a separate runtime for each member.
fn on_separate_runtimes() -> (Vec<Runtime>, Members, Contender) {
    let runtime = |_| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let runtimes: Vec<_> = (0..3).map(runtime).collect();
    let members = Members::real(3);
    let coordinators =
        members.0.iter().zip(&runtimes).map(|(service, runtime)| runtime.block_on(connect(service)));
    let contender = Contender::over(coordinators.collect());
    (runtimes, members, contender)
}

/// Returns a contender with a separate TTL, in seconds, for each member.
async fn with_ttls(members: &Members, ttls: &[u64]) -> Contender {
    let mut coordinators = Vec::new();
    for (service, ttl) in members.0.iter().zip(ttls) {
        coordinators.push(builder_for(service.backend()).ttl(secs(*ttl)).connect().await.unwrap());
    }
    Contender::over(coordinators)
}

/// The lock expires at the first member deadline that leaves less than a majority.
#[tokio::test(start_paused = true)]
async fn lock_expires_when_less_than_a_majority_remains() {
    for (ttls, decides) in [
        (&[10, 20, 30][..], 20),
        (&[30, 10, 20], 20),
        (&[10, 10, 30], 10),
        (&[10, 20, 30, 40], 20),
        (&[50, 40, 10, 20, 30], 30),
    ] {
        let members = Members::paused(ttls.len());
        let one = with_ttls(&members, ttls).await;
        let guard = one.lock_all().await;

        let clock = leasehold_core::backend::Clock::tokio();
        let until = local_deadline(clock.now(), secs(decides)).saturating_since(clock.now());
        // No renewal has been sent since the sessions were opened, a moment ago.
        let remaining = guard.remaining();
        assert!(remaining <= until && remaining + SLACK >= until, "{ttls:?}: {remaining:?}, not {until:?}");

        members.0.iter().for_each(MemoryService::pause);
        let start = Instant::now();
        let lost = tokio::time::timeout(secs(100), guard.lost()).await.unwrap();
        let took = start.elapsed();
        assert!(took + SLACK >= until && took <= until + SLACK, "{ttls:?}: {took:?}, not {until:?}");
        assert_eq!(lost, LossReason::DeadlinePassed);

        let left = guard.members().iter().filter(|member| member.is_held()).count();
        assert!(left < one.lock.majority(), "{lost}");
        assert!(!guard.is_held() && guard.remaining().is_zero());
    }
}

/// No task can report the loss, so the guard's methods must check the deadlines themselves.
#[test]
fn blocked_runtime_does_not_extend_the_hold() {
    let ttl = secs(1);
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let members = Members::real(3);

    let (guard, contender) = runtime.block_on(async {
        let contender = Contender::over(members.coordinators(ttl).await);
        (contender.lock.lock().await.unwrap(), contender)
    });
    assert!(guard.is_held());

    // Nothing runs but this thread.
    std::thread::sleep(guard.remaining());
    assert!(!guard.is_held() && guard.remaining().is_zero());

    // The lock stays lost when the runtime resumes.
    runtime.block_on(async {
        let lost = guard.lost().await;
        assert_eq!(lost, LossReason::DeadlinePassed);
        let error = guard.release().await.unwrap_err();
        assert!(error.loss_reason().is_some(), "{error}");
        drop(contender);
    });
}

/// Re-acquiring a member does not undo an unnoticed loss of the majority.
#[test]
fn reacquiring_a_member_does_not_undo_an_unnoticed_majority_loss() {
    let (runtimes, members, contender) = on_separate_runtimes();
    let slow = |call: &Call| match call.operation {
        Operation::Enqueue => Fault::Delay(millis(100)),
        _ => Fault::None,
    };
    // The maintenance task runs on the runtime of the first member to reply.
    members.0[1].on_call(slow);
    members.0[2].on_call(slow);

    let guard = runtimes[0].block_on(async {
        let guard = contender.lock.lock().await.unwrap();
        until(async || held(&guard) == [true; 3]).await;
        guard
    });

    let (asked, asking) = mpsc::channel();
    members.0[1].on_call(move |call| {
        if call.operation == Operation::Enqueue {
            let _ = asked.send(());
        }
        slow(call)
    });

    members.0[1].expire_session(contender.session(1));
    asking.recv_timeout(secs(60)).expect("the lost member is asked again");

    // Block the maintenance task until all the following events have happened.
    let (stopped, is_stopped) = mpsc::channel();
    let (go_on, going_on) = mpsc::channel::<()>();
    runtimes[0].spawn(async move {
        stopped.send(()).unwrap();
        going_on.recv()
    });
    is_stopped.recv().unwrap();

    assert!(held(&guard) == [true, false, true]);
    runtimes[1].block_on(members.until_entries(&[1, 1, 1]));
    members.0[2].expire_session(contender.session(2));

    // The holder lacks two of three members for a while.
    runtimes[2].block_on(async {
        let other = connect(&members.0[2]).await;
        soon(other.mutex("x").lock()).await.unwrap().release().await.unwrap();
        sleep(millis(100)).await;
    });

    go_on.send(()).unwrap();
    runtimes[1].block_on(async {
        let lost = soon(guard.lost()).await;
        assert_eq!(guard.members().iter().filter(|member| member.is_held()).count(), 1, "{lost}");
        assert!(!guard.is_held());
    });

    drop(guard);
    for runtime in runtimes {
        runtime.shutdown_background();
    }
}

/// The holder is notified of the loss. The remaining entries stay until the guard is released.
#[tokio::test(start_paused = true)]
async fn majority_loss_is_signalled_but_the_minority_is_held_until_release() {
    let members = Members::paused(3);
    let one = members.contender().await;
    let other = members.contender().await;
    let guard = one.lock_all().await;
    let lost = guard.lost();
    let stop = guard.cancellation_token();

    members.0[0].expire_session(one.session(0));
    members.0[1].expire_session(one.session(1));
    let lost = soon(lost).await;
    assert!(lost != LossReason::Released && !guard.is_held());
    assert!(stop.is_cancelled());
    assert_eq!(held(&guard), [false, false, true]);

    let error = guard
        .run_ignoring_stop(async { panic!("work must not start after the lock is lost") })
        .await
        .unwrap_err();
    assert_eq!((error.kind(), error.loss_reason()), (ErrorKind::Lost, Some(lost.reason())), "{error}");
    assert!(error.detail().starts_with("1 of 3 members are left; member \"1\": "), "{error}");

    // `other` acquires the majority, while `one` still holds the third member.
    let next = soon(other.lock.lock()).await.unwrap();
    wait_until_idle().await;
    assert_eq!(held(&next), [true, true, false]);
    assert_eq!(members.entries()[2], 2);

    let error = guard.release().await.unwrap_err();
    assert!(error.loss_reason().is_some(), "{error}");
    wait_until_idle().await;
    assert_eq!(held(&next), [true; 3]);

    next.release().await.unwrap();
    members.assert_no_leftovers().await;
}

#[tokio::test(start_paused = true)]
async fn losing_the_majority_cancels_the_work() {
    let members = Members::paused(5);
    let one = members.contender().await;

    let lock = one.lock.clone();
    let (begun, beginning) = tokio::sync::oneshot::channel();
    let working = tokio::spawn(async move {
        lock.with(|held| async move {
            begun.send(held).unwrap();
            std::future::pending::<()>().await;
        })
        .await
    });
    let work = beginning.await.unwrap();
    wait_until_idle().await;

    for member in &members.0[..2] {
        member.pause();
    }
    sleep(TTL).await;
    assert!(work.is_held() && !working.is_finished(), "a minority is lost");
    assert_eq!(losses(&work)[2..], [None; 3]);

    members.0[4].expire_session(one.session(4));
    let error = soon(working).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.name()), (ErrorKind::Lost, Some("x")), "{error}");

    members.0.iter().for_each(MemoryService::resume);
    members.assert_no_leftovers().await;
}

/// `is_held`, the cancellation token and `release` all report the loss.
#[test]
fn lock_is_lost_when_its_maintenance_runtime_stops() {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let members = Members::real(3);
    let (guard, contender) = runtime.block_on(async {
        let contender = members.contender().await;
        (contender.lock.lock().await.unwrap(), contender)
    });
    runtime.shutdown_timeout(secs(10));
    assert!(!guard.is_held());
    assert!(guard.cancellation_token().is_cancelled());
    let error = futures::executor::block_on(guard.release()).unwrap_err();
    assert!(error.loss_reason().is_some(), "{error}");
    drop(contender);
}

/// A member counts as lost once its runtime stops, even if acquisitions ran on that runtime.
#[test]
fn member_with_a_stopped_runtime_counts_as_lost() {
    let (mut runtimes, _members, contender) = on_separate_runtimes();
    // Waiting needs no runtime.
    let lock = || futures::executor::block_on(contender.lock.lock());
    runtimes.remove(0).shutdown_timeout(secs(10));
    let guard = lock().unwrap();
    assert_eq!(held(&guard), [false, true, true]);
    futures::executor::block_on(guard.release()).unwrap();
    runtimes.remove(1).shutdown_timeout(secs(10));
    assert_eq!(lock().unwrap_err().kind(), ErrorKind::DriverGone);
    runtimes.remove(0).shutdown_timeout(secs(10));
    assert_eq!(lock().unwrap_err().kind(), ErrorKind::DriverGone);
}

#[tokio::test(start_paused = true)]
async fn quorum_guard_passes_the_checks_common_to_all_guards() {
    for fault in [GuardFault::None, GuardFault::Loss, GuardFault::Outage] {
        let members = Members::paused(3);
        let coordinators = members.contender().await.coordinators;
        let lock = |name: &str| QuorumLock::new(["1", "2", "3"].into_iter().zip(coordinators.clone()), name);
        let mut harness = GuardHarness::new(fault);
        harness.add(async |name| lock(name)?.lock().await).await;
        wait_until_idle().await;
        match fault {
            GuardFault::None => {}
            GuardFault::Loss => members.0.iter().for_each(MemoryService::expire_sessions),
            GuardFault::Outage => members.0.iter().for_each(MemoryService::pause),
        }
        for reason in harness.finish().await {
            assert_eq!(reason, LossReason::SessionEnded);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_finds_no_majority_reports_a_loss() {
    for (removed, expected) in [(1, None), (2, Some(LossReason::EntryRemoved))] {
        let members = Members::paused(3);
        let one = members.contender().await;
        let guard = one.lock_all().await;
        let path = KeyPath::new(one.coordinators[0].namespace(), KeyKind::Mutex, "x").unwrap();
        members.0[..removed].iter().for_each(|service| service.remove_queue(&path));
        assert_eq!(guard.release().await.err().map(|error| error.loss_reason().unwrap()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn expiry_warning_fires_only_when_the_majority_is_at_risk() {
    let members = Members::paused(3);
    let guard = members.contender().await.lock_all().await;
    let margin = TTL / 5;
    let warned = tokio::spawn(guard.expiring(margin));
    members.0[0].pause();
    sleep(TTL * 2).await;
    assert!(!warned.is_finished(), "a minority has expired");
    members.0[1].pause();
    soon(warned).await.unwrap();
    let remaining = guard.remaining();
    assert!(remaining <= margin && remaining + SLACK >= margin, "{remaining:?}");
}

#[tokio::test(start_paused = true)]
async fn members_do_not_expose_fencing_tokens() {
    let members = Members::paused(3);
    let guard = members.contender().await.lock_all().await;
    assert!(guard.members().iter().all(|member| member.is_held() && member.held().is_none()));
    assert!(guard.member("1", "x").is_some() && guard.member_fencing_token("1", "x").is_none());
}

#[tokio::test(start_paused = true)]
async fn loss_after_a_member_shuts_down_is_not_reported_as_released() {
    for (shut_down, expired) in [(0, 1), (1, 0), (0, 2)] {
        let members = Members::paused(3);
        let contender = members.contender().await;
        let guard = contender.lock_all().await;
        contender.coordinators[shut_down].shutdown(secs(1)).await.unwrap();
        assert!(guard.is_held());
        members.0[expired].expire_sessions();
        let reason = guard.lost().await.reason();
        assert_matches!(reason, LossReason::SessionEnded | LossReason::EntryRemoved);
        assert_eq!(guard.release().await.unwrap_err().loss_reason(), Some(reason));
    }
}
