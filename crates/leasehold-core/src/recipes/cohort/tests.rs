//! Tests for turns, limits and lingering, with time paused.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use super::state::HandoffAction;
use super::{CohortConfig, CohortMutex};
use crate::client::coordinator::Coordinator;
use crate::contract::loss::LossReason;
use crate::engine::fake_backend::FakeBackend;
use crate::error::ErrorKind;

const MAX_TIME: Duration = Duration::from_millis(100);

async fn setup(cohort: CohortConfig) -> (FakeBackend, Coordinator, CohortMutex) {
    let fake = FakeBackend::new();
    let coordinator = fake.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(cohort);
    (fake, coordinator, mutex)
}

fn lingering() -> CohortConfig {
    CohortConfig::new().max_time(MAX_TIME).linger(Duration::from_secs(10))
}

/// With time paused, `sleep` returns once everything else is idle.
async fn run_until_idle() {
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn entry_is_reused_up_to_max_turns() {
    let (fake, _, mutex) = setup(lingering().max_turns(3)).await;
    let mut tokens = Vec::new();
    for _ in 0..7 {
        tokens.push(mutex.lock().await.unwrap().fencing_token());
    }
    assert!(tokens.windows(2).all(|pair| pair[0] < pair[1]), "{tokens:?}");
    let turns: Vec<_> = tokens.iter().map(|token| token.sub_order()).collect();
    assert_eq!(turns, [0, 1, 2, 0, 1, 2, 0]);
    assert_eq!(tokens.chunk_by(|one, next| one.order() == next.order()).count(), 3, "entries");
    drop(mutex);
    run_until_idle().await;
    assert!(fake.first_entry().is_none(), "the entry does not linger without a handle");
}

#[tokio::test(start_paused = true)]
async fn waiting_tasks_acquire_in_fifo_order() {
    let (_fake, _, mutex) = setup(CohortConfig::new()).await;
    let first = mutex.lock().await.unwrap();

    let (sender, mut order) = tokio::sync::mpsc::unbounded_channel();
    for number in 0..10 {
        let mutex = mutex.clone();
        let sender = sender.clone();
        tokio::spawn(async move {
            let guard = mutex.lock().await.unwrap();
            sender.send((number, guard.fencing_token())).unwrap();
        });
        run_until_idle().await;
    }

    let entry = first.fencing_token().order();
    first.release().await.unwrap();
    for number in 0..10 {
        let (requester, token) = order.recv().await.unwrap();
        assert_eq!((requester, token.order(), token.sub_order()), (number, entry, number + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_on_its_way_to_a_dropped_waiter_does_not_make_the_lock_busy() {
    let (_fake, _, mutex) = setup(CohortConfig::new()).await;
    let first = mutex.lock().await.unwrap();
    let mut waiter = Box::pin(mutex.lock());
    assert!(waiter.as_mut().now_or_never().is_none());

    // Act as another thread that has chosen the waiter, but not sent the turn yet.
    let action = mutex.shared.state.lock().on_turn_ended(&first.inner.into_unused_hold(), true);
    let HandoffAction::GrantTurn(_, turn) = action else { panic!("the waiter is next") };
    drop(waiter);
    let mut attempt = Box::pin(mutex.try_lock());
    assert!(attempt.as_mut().now_or_never().is_none());
    drop(mutex.shared.on_turn_ended(&turn));

    let _guard = attempt.await.unwrap();
    assert_eq!(mutex.try_lock().await.unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test(start_paused = true)]
async fn invalid_cohort_config_or_name_is_rejected() {
    let (fake, coordinator, _) = setup(CohortConfig::new()).await;
    let mutex = coordinator.mutex("one");
    for refused in [
        mutex.cohort(CohortConfig::new().max_turns(0)),
        mutex.cohort(CohortConfig::new().max_time(Duration::ZERO)),
        mutex.clone().min_hold(Duration::from_secs(1)).cohort(CohortConfig::new()),
        mutex.clone().max_hold(MAX_TIME).cohort(lingering()),
    ] {
        assert_eq!(refused.lock().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
    let error = coordinator.mutex("").cohort(CohortConfig::new()).try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    assert!(fake.first_entry().is_none());
}

#[tokio::test(start_paused = true)]
async fn released_hold_stays_released_when_its_entry_is_reused() {
    let (_fake, _, mutex) = setup(lingering()).await;
    let first = mutex.lock().await.unwrap();
    let held = first.held();
    let lost = first.lost();
    drop(first);
    let second = mutex.lock().await.unwrap();
    assert!(!held.is_held() && second.is_held());
    assert_eq!([lost.await, held.lost().await], [LossReason::Released; 2]);
    assert!(held.cancellation_token().is_cancelled() && !second.cancellation_token().is_cancelled());
    assert_eq!(held.run_ignoring_stop(async {}).await.unwrap_err().loss_reason(), Some(LossReason::Released));
    second.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn entry_with_an_in_flight_write_is_not_reused() {
    let (_fake, _, mutex) = setup(lingering()).await;
    let first = mutex.lock().await.unwrap();
    let held = first.held();

    // The first write is resolved. The second is still in flight when the turn ends.
    held.state().begin_write().unwrap().resolve();
    let open = held.state().begin_write().unwrap();
    first.release().await.unwrap();
    assert!(held.state().begin_write().is_none(), "no write begins after the turn");
    let second = mutex.lock().await.unwrap();
    assert!(second.fencing_token().order() > held.fencing_token().order());
    open.resolve();

    // The outcome of a dropped write stays unknown.
    drop(second.state().begin_write().unwrap());
    let before = second.fencing_token();
    drop(second);
    let third = mutex.lock().await.unwrap();
    assert!(third.fencing_token().order() > before.order());

    third.state().begin_write().unwrap().resolve();
    let before = third.fencing_token();
    drop(third);
    assert_eq!(mutex.lock().await.unwrap().fencing_token().order(), before.order());
}

#[tokio::test(start_paused = true)]
async fn uncontended_entry_lingers_for_the_configured_time() {
    let (fake, _, mutex) = setup(lingering()).await;
    let first = mutex.lock().await.unwrap().fencing_token();
    // Far beyond `max_time`.
    sleep(Duration::from_secs(9)).await;
    let again = mutex.lock().await.unwrap().fencing_token();
    assert_eq!((again.order(), again.sub_order()), (first.order(), 1));
    let since = Instant::now();
    sleep(Duration::from_millis(9_900)).await;
    assert!(fake.first_entry().is_some());
    while fake.first_entry().is_some() {
        run_until_idle().await;
    }
    assert!(since.elapsed() < Duration::from_millis(10_100), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn entry_is_not_reused_after_max_time() {
    let (_fake, _, mutex) = setup(lingering()).await;
    let first = mutex.lock().await.unwrap();
    let second = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await.unwrap().fencing_token() }
    });
    sleep(MAX_TIME).await;
    assert!(first.is_held(), "the running turn is not interrupted");
    let before = first.fencing_token();
    drop(first);
    assert!(second.await.unwrap().order() > before.order(), "an outside contender may have waited");
}

#[tokio::test(start_paused = true)]
async fn lingering_entry_is_released_for_an_outside_waiter() {
    let (_fake, coordinator, mutex) = setup(lingering()).await;
    let other = coordinator.mutex("one");
    for _ in 0..3 {
        mutex.lock().await.unwrap().release().await.unwrap();
        run_until_idle().await;
        let before = Instant::now();
        other.lock().await.unwrap().release().await.unwrap();
        assert!(before.elapsed() < Duration::from_millis(20), "{:?}", before.elapsed());
    }
    drop(mutex.lock().await.unwrap());
    assert_eq!(
        other.try_lock().await.unwrap_err().kind(),
        ErrorKind::Busy,
        "try_lock does not wait for a lingering entry"
    );
}

#[tokio::test(start_paused = true)]
async fn dropping_a_lost_guard_does_not_end_the_next_turn() {
    let fake = FakeBackend::new();
    let mutex = fake.coordinator().await.mutex("one").max_hold(MAX_TIME * 2).cohort(lingering());
    let first = mutex.lock().await.unwrap();
    let next = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await.unwrap() }
    });
    assert_eq!(first.lost().await, LossReason::MaxHoldPassed);
    let next = next.await.unwrap();
    assert!(next.is_held() && next.fencing_token().order() > first.fencing_token().order());
    drop(first);
    assert!(next.is_held());
    assert_eq!(mutex.try_lock().await.unwrap_err().kind(), ErrorKind::Busy);
    next.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropping_a_lost_guard_does_not_end_a_later_turn_with_the_same_token() {
    let fake = FakeBackend::new();
    let mutex = fake.coordinator().await.mutex("one").max_hold(MAX_TIME * 2).cohort(CohortConfig::new());
    let first = mutex.lock().await.unwrap();
    assert_eq!(first.lost().await, LossReason::MaxHoldPassed);
    run_until_idle().await;
    fake.reset_orders();
    let next = mutex.lock().await.unwrap();
    assert_eq!(next.fencing_token(), first.fencing_token());
    drop(first);
    run_until_idle().await;
    assert!(next.is_held() && fake.first_entry().is_some());
    assert_eq!(mutex.try_lock().await.unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test(start_paused = true)]
async fn timeout_of_one_waiter_does_not_affect_other_waiters() {
    let (_fake, _, mutex) = setup(CohortConfig::new().max_time(Duration::from_secs(100))).await;
    let first = mutex.lock().await.unwrap();
    assert_eq!(mutex.try_lock().await.unwrap_err().kind(), ErrorKind::Busy);
    let waiting = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await.unwrap().fencing_token() }
    });
    let before = Instant::now();
    assert_eq!(mutex.try_lock_for(Duration::from_secs(5)).await.unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(before.elapsed().as_secs(), 5);
    assert!(timeout(Duration::from_secs(1), mutex.lock()).await.is_err());
    let token = first.fencing_token();
    drop(first);
    assert_eq!(waiting.await.unwrap().order(), token.order());
}

#[tokio::test(start_paused = true)]
async fn try_lock_does_not_inherit_a_cancelled_wait() {
    let (_fake, coordinator, mutex) = setup(CohortConfig::new()).await;
    let held = coordinator.mutex("one").lock().await.unwrap();
    assert!(timeout(Duration::from_secs(1), mutex.lock()).await.is_err());
    // The maintenance task has not yet noticed the dropped waiter.
    let tried = timeout(Duration::from_secs(1), mutex.try_lock()).await;
    assert_eq!(tried.expect("try_lock does not wait").unwrap_err().kind(), ErrorKind::Busy);
    held.release().await.unwrap();
    run_until_idle().await;
    assert!(mutex.try_lock().await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn shutdown_cancels_waiters_and_releases_without_lingering() {
    let (fake, coordinator, mutex) = setup(lingering()).await;
    let first = mutex.lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await.map(|_| ()).unwrap_err().kind() }
    });
    run_until_idle().await;

    let shutdown = tokio::spawn({
        let coordinator = coordinator.clone();
        async move { coordinator.shutdown(Duration::from_secs(10)).await }
    });
    assert_eq!(waiting.await.unwrap(), ErrorKind::Closed);
    assert!(first.is_held() && first.cancellation_token().is_cancelled());
    assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::Closed);

    drop(first);
    shutdown.await.unwrap().unwrap();
    assert!(fake.first_entry().is_none());
    assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::Closed);
}
