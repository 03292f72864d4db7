//! Minimum and maximum hold times.

use std::assert_matches;
use std::time::Duration;

use leasehold::admin::{Recipe, Released};
use leasehold::memory::MemoryService;
use leasehold::{Error, ErrorKind, LossReason};
use leasehold_fixtures::spawn_lock;
use tokio::time::{Instant, sleep};

use super::{connect_via, lost, timed};
use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn max_hold_expires_on_time_and_the_next_waiter_takes_over() {
    let (service, [holder, other]) = setup().await;
    let mutex = holder.mutex("one").max_hold(secs(60));
    let guard = mutex.lock().await.unwrap();
    let next = tokio::spawn(async move { other.mutex("one").lock().await.unwrap() });
    let (worked, took) = timed(guard.run_ignoring_stop(std::future::pending::<()>())).await;
    assert_about(took, secs(60));
    assert_eq!(worked.unwrap_err().loss_reason(), Some(LossReason::MaxHoldPassed));
    assert!(!guard.is_held() && guard.cancellation_token().is_cancelled());
    let (next, took) = timed(next).await;
    assert_about(took, Duration::ZERO);
    let next = next.unwrap();
    assert!(next.fencing_token() > guard.fencing_token());
    assert_eq!(guard.lost().await, LossReason::MaxHoldPassed);
    assert_eq!(lost(guard.release().await), Some(LossReason::MaxHoldPassed));
    assert!(next.is_held() && entries(&service) == 1);
}

/// The holder is notified on time. The entry is removed when the service is reachable again.
#[tokio::test(start_paused = true)]
async fn max_hold_expires_on_time_during_an_outage() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let holder = connect_via(&backend).await;
    let guard = holder.mutex("one").max_hold(secs(3)).lock().await.unwrap();
    sleep(secs(1)).await;
    backend.cut();
    let (reason, took) = timed(guard.lost()).await;
    assert_about(took, secs(2));
    assert_eq!(reason, LossReason::MaxHoldPassed);
    assert_eq!(entries(&service), 1);
    backend.heal();
    sleep(secs(2)).await;
    assert_eq!(entries(&service), 0);
}

/// In either order, `release` and `lost` report the same outcome, and the hold ends once.
#[tokio::test(start_paused = true)]
async fn release_racing_with_max_hold_reports_a_consistent_outcome() {
    let at = secs(5);
    let mut released = 0;
    let mut passed = 0;

    for offset in 0..=40_u64 {
        let (service, [coordinator]) = setup().await;
        let mutex = coordinator.mutex("one").max_hold(at);
        let guard = mutex.lock().await.unwrap();
        let held = guard.held();

        sleep(at - millis(2) + Duration::from_micros(offset * 100)).await;
        let outcome = guard.release().await;
        let reason = held.lost().await.reason();

        match outcome {
            Ok(()) => {
                released += 1;
                assert_eq!(reason, LossReason::Released);
            }
            Err(error) if error.kind() == ErrorKind::Lost => {
                passed += 1;
                assert_eq!((reason, error.loss_reason()), (LossReason::MaxHoldPassed, Some(reason)));
            }
            other => panic!("{offset}: {other:?}"),
        }

        coordinator.shutdown(secs(1)).await.unwrap();
        assert!(service.is_empty());
    }

    assert!(released > 0 && passed > 0, "both were seen: {released} and {passed}");
}

#[tokio::test(start_paused = true)]
async fn min_hold_delays_an_early_release() {
    let (service, [holder, other]) = setup().await;
    for dropped in [false, true] {
        let mutex = holder.mutex("one").min_hold(secs(30));
        let guard = mutex.lock().await.unwrap();
        let held = guard.held();
        let next = spawn_lock(other.mutex("one"));
        sleep(secs(10)).await;

        let start = Instant::now();
        if dropped {
            drop(guard);
        } else {
            let (outcome, took) = timed(guard.release()).await;
            outcome.unwrap();
            assert_about(took, secs(20));
        }

        assert!(!held.is_held(), "the hold has ended; only the entry remains");
        assert_eq!(held.lost().await, LossReason::Released);
        let next = next.await.unwrap().unwrap();
        assert_about(start.elapsed(), secs(20));
        drop(next);
        sleep(TICK).await;

        // A hold longer than the minimum is released immediately.
        let guard = mutex.lock().await.unwrap();
        sleep(secs(31)).await;
        let (outcome, took) = timed(guard.release()).await;
        outcome.unwrap();
        assert_about(took, Duration::ZERO);
        assert_eq!(entries(&service), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn min_hold_ends_early_on_session_expiry_entry_removal_or_force_release() {
    let (service, [other]) = setup().await;
    for ending in ["expiry", "removal", "force"] {
        let holder = connect(&service).await;
        let guard = holder.mutex("one").min_hold(secs(3600)).lock().await.unwrap();
        sleep(secs(1)).await;

        let releasing = tokio::spawn(guard.release());
        sleep(secs(1)).await;
        assert!(!releasing.is_finished() && entries(&service) == 1);

        let start = Instant::now();
        match ending {
            "expiry" => {
                let session = session_of(&holder).unwrap();
                assert!(service.expire_session(&session));
            }
            "removal" => service.remove_queue(&path("one")),
            _ => {
                let admin = other.admin().grace(Duration::ZERO);
                let released = admin.force_release(Recipe::Mutex, "one", "a test").await.unwrap();
                assert_eq!(released, Released::ByForce);
            }
        }

        let reason = lost(releasing.await.unwrap());
        assert_about(start.elapsed(), Duration::ZERO);
        match ending {
            // The reason depends on which event is noticed first.
            "expiry" => assert!(
                [Some(LossReason::SessionEnded), Some(LossReason::EntryRemoved)].contains(&reason),
                "{reason:?}"
            ),
            "removal" => assert_eq!(reason, Some(LossReason::EntryRemoved)),
            _ => assert_eq!(reason, Some(LossReason::ForceReleased)),
        }

        let next = other.mutex("one").try_lock().await.expect("free");
        next.release().await.unwrap();
        assert_eq!(entries(&service), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn release_request_does_not_shorten_min_hold() {
    let (_service, [holder]) = setup().await;
    let mutex = holder.mutex("one");
    let guard = mutex.clone().min_hold(secs(30)).lock().await.unwrap();
    sleep(secs(1)).await;
    let releasing = tokio::spawn(guard.release());
    sleep(secs(1)).await;
    assert_eq!(holder.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.unwrap(), 1);
    let (outcome, took) = timed(releasing).await;
    outcome.unwrap().unwrap();
    assert_about(took, secs(28));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_min_hold_up_to_the_grace_period() {
    let (service, [holder]) = setup().await;
    drop(holder.mutex("one").min_hold(secs(30)).lock().await.unwrap());
    let (outcome, took) = timed(holder.shutdown(secs(60))).await;
    outcome.unwrap();
    assert_about(took, secs(30));
    assert!(service.is_empty());

    let holder = connect(&service).await;
    let guard = holder.mutex("one").min_hold(secs(3600)).lock().await.unwrap();
    let releasing = tokio::spawn(guard.release());
    let (outcome, took) = timed(holder.shutdown(secs(5))).await;
    assert_about(took, secs(5));
    assert!(outcome.unwrap_err().detail().contains(r#""one" not yet freed"#));
    let (released, took) = timed(releasing).await;
    assert_about(took, Duration::ZERO);
    let unknown = released.unwrap();
    assert_matches!(&unknown, Err(error) if error.kind() == ErrorKind::Indeterminate);
    assert_eq!(entries(&service), 1, "the entry stays as long as possible");
    sleep(TTL + TICK).await;
    assert!(service.is_empty(), "the entry expires with the session");
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_does_not_shorten_min_hold() {
    let (service, [holder]) = setup().await;
    let guard = holder.mutex("one").min_hold(secs(60)).lock().await.unwrap();
    drop(holder);
    drop(guard);
    sleep(secs(60) - TICK).await;
    assert_eq!(entries(&service), 1);
    sleep(TICK * 2).await;
    assert!(service.is_empty(), "the session closes after the minimum hold");
}

#[tokio::test(start_paused = true)]
async fn invalid_hold_limits_are_rejected() {
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one");
    let refused = |outcome: Result<_, Error>| outcome.map(drop).unwrap_err();

    for (limited, says) in [
        (mutex.clone().max_hold(Duration::ZERO), "zero"),
        (mutex.clone().min_hold(secs(2)).max_hold(secs(1)), "shorter than the minimum"),
    ] {
        let errors = [
            refused(limited.lock().await),
            refused(limited.try_lock().await),
            refused(limited.try_lock_for(secs(1)).await),
        ];
        for error in errors {
            assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("one")), "{error}");
            assert!(error.to_string().contains(says), "{error}");
        }
    }
    assert_eq!(entries(&service), 0);

    let same = mutex.min_hold(secs(2)).max_hold(secs(2)).lock().await.unwrap();
    let (outcome, took) = timed(same.release()).await;
    outcome.unwrap();
    assert_about(took, secs(2));
}

#[tokio::test(start_paused = true)]
async fn hold_limits_of_duration_max_never_expire() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").max_hold(Duration::MAX).lock().await.unwrap();
    sleep(secs(10_000)).await;
    guard.release().await.unwrap();
    drop(coordinator.mutex("one").min_hold(Duration::MAX).lock().await.unwrap());
    sleep(secs(10_000)).await;
    assert_eq!(entries(&service), 1);
    coordinator.shutdown(secs(1)).await.unwrap_err();
    sleep(TTL + TICK).await;
    assert!(service.is_empty());
}
