//! Batches with members that are busy, slow, refused or lost.

use std::time::Duration;

use futures::FutureExt;
use leasehold::ErrorKind;
use leasehold::memory::{Fault, Operation};
use tokio::time::{Instant, sleep, timeout};

use super::{ROUND_TRIP, add_latency, is_enqueue_of, multi_lock_of, mutex_at, name_of, queue_lengths};
use crate::fixture::*;
use crate::shedding::model::Model;

const MEMBERS: usize = 6;

#[tokio::test(start_paused = true)]
async fn try_lock_waits_for_slow_members_and_leaves_nothing_locked() {
    let (service, [coordinator, other]) = setup().await;
    let _busy = mutex_at(&other, 2).lock().await.unwrap();
    inject_at(&service, |call| is_enqueue_of(call, 4), |_| Fault::DelayReply(secs(1)));

    let error = multi_lock_of(&coordinator, 0..MEMBERS).try_lock().await.unwrap_err();

    assert_eq!((error.kind(), error.name()), (ErrorKind::Busy, Some(&*name_of(2))), "{error}");
    assert_eq!(queue_lengths(&service, MEMBERS), [0, 0, 1, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_later_member_does_not_delay_the_wait_for_a_busy_one() {
    let (service, [coordinator, other]) = setup().await;
    let _busy = mutex_at(&other, 2).lock().await.unwrap();
    inject_at(&service, |call| is_enqueue_of(call, 4), |_| Fault::Delay(secs(1)));
    let multi = multi_lock_of(&coordinator, 0..MEMBERS);
    let _locking = tokio::spawn(async move { multi.lock().await });

    wait_until_idle().await;
    assert_eq!(queue_lengths(&service, MEMBERS), [1, 1, 2, 0, 0, 0]);

    sleep(secs(2)).await;
    assert_eq!(queue_lengths(&service, MEMBERS), [1, 1, 2, 0, 0, 0], "the late entry is withdrawn");
}

/// The service handles one write at a time, so a batch's requests time out behind each other.
#[tokio::test(start_paused = true)]
async fn free_members_are_acquired_on_a_slow_service() {
    for (members, capacity, limit) in [(40, 2, Duration::ZERO), (100, 1, Duration::ZERO), (200, 5, secs(21))]
    {
        let model = Model::with_capacity(capacity);
        let coordinator = model.connect().await;

        let locked = multi_lock_of(&coordinator, 0..members).try_lock_for(limit).await;

        assert!(locked.is_ok(), "{members} members: {locked:?}");
    }
}

/// The first member's service is fast, so the batch is too large for the other one.
#[tokio::test(start_paused = true)]
async fn a_member_that_times_out_in_a_batch_is_tried_on_its_own() {
    let (_fast_service, [fast]) = setup().await;
    let model = Model::with_capacity(3);
    let multi = multi_lock_of(&model.connect().await, 0..40).member("fast", fast.mutex("first"));

    assert!(multi.try_lock().await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn try_lock_leaves_nothing_locked_if_a_member_also_fails_on_its_own() {
    let (service, [coordinator]) = setup().await;
    service.on_call(|call| if is_enqueue_of(call, 2) { Fault::Refuse } else { Fault::Delay(ROUND_TRIP) });

    let error = multi_lock_of(&coordinator, 0..MEMBERS).try_lock().await.unwrap_err();

    assert_eq!((error.kind(), error.name()), (ErrorKind::Unavailable, Some(&*name_of(2))), "{error}");
    assert_eq!(queue_lengths(&service, MEMBERS), [0; MEMBERS]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_member_fails_the_call_and_leaves_nothing_locked() {
    let (service, [coordinator]) = setup().await;
    service.on_call(|call| if is_enqueue_of(call, 2) { Fault::Deny } else { Fault::Delay(ROUND_TRIP) });

    let error = multi_lock_of(&coordinator, 0..MEMBERS).lock().await.unwrap_err();

    assert_eq!((error.kind(), error.name()), (ErrorKind::PermissionDenied, Some(&*name_of(2))), "{error}");
    assert_eq!(queue_lengths(&service, MEMBERS), [0; MEMBERS]);
}

#[tokio::test(start_paused = true)]
async fn later_members_are_released_while_an_earlier_one_is_unavailable() {
    for limit in [None, Some(secs(3600))] {
        let (service, [coordinator]) = setup().await;
        inject_at(&service, |call| is_enqueue_of(call, 2), |_| Fault::Refuse);
        let multi = multi_lock_of(&coordinator, 0..MEMBERS);
        let locking = tokio::spawn(async move {
            match limit {
                Some(limit) => multi.try_lock_for(limit).await,
                None => multi.lock().await,
            }
        });

        sleep(2 * REQUEST_TIMEOUT).await;
        assert_eq!(queue_lengths(&service, MEMBERS), [1, 1, 0, 0, 0, 0]);

        service.on_call(|_| Fault::None);
        assert!(locking.await.unwrap().unwrap().is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_makes_the_call_unavailable_on_time() {
    for limit in [secs(1), secs(5)] {
        let (service, [coordinator]) = setup().await;
        inject_at(&service, |call| is_enqueue_of(call, 2), |_| Fault::LoseRequest);

        let start = Instant::now();
        let error = multi_lock_of(&coordinator, 0..MEMBERS).try_lock_for(limit).await.unwrap_err();

        assert_eq!((error.kind(), error.name()), (ErrorKind::Unavailable, Some(&*name_of(2))), "{error}");
        assert_about(start.elapsed(), limit);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_in_a_batch_is_blamed_on_a_recent_handoff() {
    for (held_for, kind, blamed) in
        [(millis(1_990), ErrorKind::Busy, 0), (secs(1), ErrorKind::Unavailable, 1)]
    {
        let (service, [coordinator, other]) = setup().await;
        let busy = mutex_at(&other, 0).lock().await.unwrap();
        let multi = multi_lock_of(&coordinator, 0..MEMBERS);

        let release = async {
            sleep(held_for).await;
            inject(&service, Operation::Enqueue, Fault::Delay(millis(1_500)));
            busy.release().await.unwrap();
        };
        let (outcome, ()) = tokio::join!(multi.try_lock_for(secs(2)), release);

        let error = outcome.unwrap_err();
        assert_eq!((error.kind(), error.name()), (kind, Some(&*name_of(blamed))), "{error}");
    }
}

/// The time runs out after the batch, but before the member's queue has been joined.
#[tokio::test(start_paused = true)]
async fn a_timeout_is_blamed_on_a_member_that_a_batch_found_busy() {
    let (service, [coordinator, other]) = setup().await;
    let _busy = mutex_at(&other, 3).lock().await.unwrap();
    add_latency(&service);

    let error = multi_lock_of(&coordinator, 0..MEMBERS).try_lock_for(ROUND_TRIP * 5 / 2).await.unwrap_err();

    assert_eq!((error.kind(), error.name()), (ErrorKind::Busy, Some(&*name_of(3))), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_member_lost_during_a_batch_is_never_delivered() {
    for is_try_lock in [false, true] {
        let (service, [coordinator, loser]) = setup().await;
        inject_at(&service, |call| is_enqueue_of(call, 4), |_| Fault::Delay(secs(1)));
        let multi = multi_lock_of(&coordinator, [0, 1, 3, 4, 5]).member("service", mutex_at(&loser, 2));
        let locking =
            tokio::spawn(
                async move { if is_try_lock { multi.try_lock().await } else { multi.lock().await } },
            );

        wait_until_idle().await;
        service.expire_session(session_of(&loser).unwrap());
        let outcome = locking.await.unwrap();

        if is_try_lock {
            assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Lost);
            assert_eq!(queue_lengths(&service, MEMBERS), [0; MEMBERS]);
        } else {
            assert!(outcome.as_ref().unwrap().is_held());
            assert_eq!(queue_lengths(&service, MEMBERS), [1; MEMBERS]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_future_dropped_at_any_time_leaves_nothing_locked() {
    let (service, [coordinator, other]) = setup().await;
    let _busy = mutex_at(&other, 3).lock().await.unwrap();
    add_latency(&service);
    let multi = multi_lock_of(&coordinator, 0..MEMBERS);

    for quarters in 0..20 {
        for locking in [multi.lock().boxed(), multi.try_lock().boxed(), multi.try_lock_for(secs(9)).boxed()] {
            let outcome = timeout(ROUND_TRIP * quarters / 4, locking).await;
            assert!(!matches!(outcome, Ok(Ok(_))), "granted while another holds");

            sleep(3 * ROUND_TRIP).await;
            assert_eq!(queue_lengths(&service, MEMBERS), [0, 0, 0, 1, 0, 0], "after {quarters} quarters");
        }
    }
}
