//! Wake-ups, timeouts and shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::memory::{Fault, Operation};
use leasehold::{Error, ErrorKind};
use tokio::time::{Instant, sleep};

use super::TTL;
use crate::fixture::{session_of, setup_with_ttl};

/// The waiter's watch fires spuriously or late, and some reads lose their replies.
#[tokio::test(start_paused = true)]
async fn waiters_tolerate_spurious_and_late_wakeups() {
    for fault in [Fault::Refuse, Fault::Delay(Duration::from_secs(1))] {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        theirs.barrier("one").set().await.unwrap();

        let session = session_of(&mine);
        let woken = Arc::new(AtomicU64::new(0));
        let count = woken.clone();
        service.on_call(move |call| match call.operation {
            // Inject the fault into only the first 20 waits.
            Operation::RegisterChanged
                if call.session == session && count.fetch_add(1, Ordering::SeqCst) < 20 =>
            {
                fault
            }
            Operation::Read if call.session == session && call.nth % 3 == 0 => Fault::LoseReply,
            _ => Fault::None,
        });

        let barrier = mine.barrier("one");
        let latch = mine.latch("one", 1);
        let waits = [
            tokio::spawn(async move { barrier.wait().await }),
            tokio::spawn(async move { latch.wait().await }),
        ];
        sleep(Duration::from_secs(5)).await;
        assert!(waits.iter().all(|wait| !wait.is_finished()));

        theirs.barrier("one").lift().await.unwrap();
        theirs.latch("one", 1).count_down().await.unwrap();
        for wait in waits {
            wait.await.unwrap().unwrap();
        }
        assert!(woken.load(Ordering::SeqCst) >= 2);
    }
}

/// An update times out under constant conflicts, and succeeds once they stop.
#[tokio::test(start_paused = true)]
async fn update_respects_its_timeout() {
    let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
    let max_wait = Duration::from_millis(500);

    // The rival writes after each read by `mine`.
    let (reached, mut reaching) = tokio::sync::mpsc::unbounded_channel();
    let session = session_of(&mine);
    service.on_call(move |call| match call.operation {
        Operation::Read if call.session == session => {
            let _ = reached.send(());
            Fault::DelayReply(Duration::from_millis(1))
        }
        _ => Fault::None,
    });
    let rival = tokio::spawn(async move {
        while reaching.recv().await.is_some() {
            theirs.register("one").write("theirs").await.unwrap();
        }
    });

    let start = Instant::now();
    let mut runs = 0;
    let register = mine.register("one");
    let updated = register.update_for(max_wait, |_| {
        runs += 1;
        Some("mine".into())
    });

    assert_eq!(updated.await.unwrap_err().kind(), ErrorKind::Conflict);
    assert!(start.elapsed() <= max_wait + Duration::from_millis(5), "{:?}", start.elapsed());
    assert!(runs > 3, "{runs}");

    service.clear_on_call();
    rival.await.unwrap();
    let written = mine.register("one").update(|_| Some("mine".into())).await.unwrap().written().unwrap();
    assert_eq!(mine.register("one").read().await.unwrap(), Some(written));
}

/// Reads and writes work while a coordinator drains, and fail once it is closed.
#[tokio::test(start_paused = true)]
async fn calls_on_a_closed_coordinator_fail_immediately() {
    let (service, [coordinator]) = setup_with_ttl(TTL).await;
    coordinator.register("one").write("x").await.unwrap();
    coordinator.shutdown(Duration::from_secs(1)).await.unwrap();
    let start = Instant::now();
    let closed = |error: Error| assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    closed(coordinator.register("one").read().await.unwrap_err());
    closed(coordinator.register("one").write("y").await.unwrap_err());
    closed(coordinator.register("one").changed(0).await.unwrap_err());
    closed(coordinator.counter("two").add(1).await.unwrap_err());
    closed(coordinator.barrier("one").wait().await.unwrap_err());
    closed(coordinator.latch("one", 1).wait_for(Duration::from_secs(5)).await.unwrap_err());
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert!(service.is_empty());
}
