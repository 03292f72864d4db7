//! Calls with a timeout on a driver that has more work than it can handle.

use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use leasehold::ErrorKind;
use leasehold::composite::MultiLock;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance, sleep};

use crate::fixture::*;

/// Moves the clock forward without letting any task or timer run.
fn occupy_driver(time: Duration) {
    advance(time).now_or_never();
}

#[tokio::test(start_paused = true)]
async fn call_delayed_by_a_busy_driver_gets_its_full_timeout() {
    let (_service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one");
    let _guard = mutex.lock().await.unwrap();

    // The clock jumps after the call has spawned its task, but before that task first runs.
    let start = Instant::now();
    let (outcome, ()) = tokio::join!(biased; mutex.try_lock_for(secs(2)), advance(millis(1_900)));

    assert!(is_busy(outcome));
    assert_about(start.elapsed(), millis(3_900));
}

#[tokio::test(start_paused = true)]
async fn call_past_its_deadline_fails_without_sending_a_request() {
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one");
    let enqueues = inject(&service, Operation::Enqueue, Fault::None);

    let start = Instant::now();
    let (outcome, ()) = tokio::join!(biased; mutex.try_lock_for(secs(2)), async { occupy_driver(secs(2)) });

    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_about(start.elapsed(), secs(2));
    wait_until_idle().await;
    assert_eq!(enqueues.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn multi_lock_that_runs_out_of_time_is_only_busy_if_it_saw_a_blocker() {
    let (service, [coordinator, other]) = setup().await;
    let both = MultiLock::new().member("here", coordinator.mutex("a")).member("here", coordinator.mutex("b"));

    // The first member is granted in time, but its caller only runs again after the deadline.
    let mut locking = Box::pin(both.try_lock_for(secs(2)));
    assert!((&mut locking).now_or_never().is_none());
    sleep(secs(3)).await;
    assert_eq!(locking.await.unwrap_err().kind(), ErrorKind::Unavailable);
    wait_until_idle().await;
    assert!(service.entries(&path("a")).is_empty());

    let _guard = other.mutex("b").lock().await.unwrap();
    assert!(is_busy(both.try_lock_for(secs(2)).await));
}

#[tokio::test(start_paused = true)]
async fn multi_lock_that_spent_its_time_waiting_blames_the_busy_member() {
    let cases = [(millis(1_990), ErrorKind::Busy, "first"), (secs(1), ErrorKind::Unavailable, "second")];
    for (held_for, kind, member) in cases {
        let (service, [coordinator, other]) = setup().await;
        let both =
            MultiLock::new().member("first", coordinator.mutex("a")).member("second", coordinator.mutex("b"));
        let guard = other.mutex("a").lock().await.unwrap();

        let release = async {
            sleep(held_for).await;
            inject(&service, Operation::Enqueue, Fault::Delay(millis(1_500)));
            guard.release().await.unwrap();
        };
        let (outcome, ()) = tokio::join!(both.try_lock_for(secs(2)), release);

        let error = outcome.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(member), "{error}");
    }
}

/// The driver can serve 100 reads per second, but gets 200.
#[tokio::test(start_paused = true)]
async fn an_overloaded_driver_keeps_granting_locks() {
    let (service, [coordinator]) = setup().await;
    let lock = coordinator.rw_lock("one");
    service.on_call(|call| {
        if matches!(call.operation, Operation::Enqueue | Operation::Withdraw) {
            occupy_driver(millis(5));
        }
        Fault::Delay(millis(1))
    });

    let start = Instant::now();
    let read = || {
        let lock = lock.clone();
        async move { lock.try_read_for(secs(2)).await.map(|_guard| start.elapsed()) }.boxed()
    };
    let mut reads = JoinSet::new();
    while start.elapsed() < secs(20) {
        let due = start.elapsed().as_millis() as usize / 5;
        let mut batch: Vec<_> = (reads.len()..due).map(|_| read()).collect();

        // Start the calls on another thread, as in production, because Tokio queues such tasks
        // separately from the driver's own.
        thread::scope(|scope| {
            scope.spawn(|| batch.iter_mut().for_each(|call| assert!(call.now_or_never().is_none())));
        });
        for call in batch {
            reads.spawn(call);
        }
        sleep(millis(50)).await;
    }

    let grant_times = reads.join_all().await.into_iter().flatten();
    let grants = grant_times.filter(|time| (secs(10)..secs(20)).contains(time)).count();
    // The count varies around 800, because `select!` is random. A thrashing driver manages 150.
    assert!(grants >= 500, "{grants} grants in the last 10 s, out of a possible 1,000");
}
