//! Hold limits, forced release and statistics, on paused time over the memory service with injected
//! faults.

mod force_release;
mod interruptions;
mod limits;
mod pauses;

use std::time::Duration;

use leasehold::memory::MemoryBackend;
use leasehold::{Coordinator, Error, ErrorKind, LossReason};
use leasehold_fixtures::spawn_lock;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::fixture::*;

/// Connects a coordinator with the default request timeout. The test can cut `backend`.
async fn node_over(backend: &MemoryBackend) -> Coordinator {
    Coordinator::builder(backend.clone()).ttl(TTL).runtime(Handle::current()).connect().await.unwrap()
}

async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (future.await, start.elapsed())
}

/// Returns the loss reason of a late release.
#[track_caller]
fn lost(released: Result<(), Error>) -> Option<LossReason> {
    match released {
        Err(error) if error.kind() == ErrorKind::Lost => error.loss_reason(),
        other => panic!("not lost: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn waits_holds_and_their_ends_are_counted() {
    let (service, [node, other]) = service_with_nodes().await;
    let (mutex, anew) = (node.mutex("one"), node.mutex("one").max_hold(secs(7)));
    let clone = mutex.clone();

    let guard = clone.lock().await.unwrap();
    assert_eq!((mutex.stats().acquisitions(), mutex.stats().holds.count()), (1, 0), "shared by clones");
    assert!(mutex.try_lock().await.unwrap().is_none());
    assert!(mutex.try_lock_for(secs(3)).await.unwrap().is_none());
    assert!(mutex.try_lock_for(Duration::ZERO).await.unwrap().is_none());
    assert!(tokio::time::timeout(secs(2), mutex.lock()).await.is_err());
    sleep(TICK).await;
    let waiting = spawn_lock(mutex.clone());
    sleep(secs(15)).await;
    guard.release().await.unwrap();
    let second = waiting.await.unwrap().unwrap();
    let session = session_of(&node).unwrap();
    sleep(secs(1)).await;
    service.expire_session(&session);
    second.lost().await;
    drop(second);
    drop(other.mutex("one").lock().await.unwrap());

    let stats = mutex.stats();
    assert_eq!((stats.acquisitions(), stats.holds.count()), (2, 2));
    assert_eq!((stats.contended, stats.timed_out, stats.cancelled), (2, 1, 1));
    assert_eq!((stats.failed, stats.losses), (0, 1));
    assert_about(stats.waits.max(), secs(15));
    assert_about(stats.waits.p50(), Duration::ZERO);
    assert_about(stats.holds.max(), secs(20) + TICK);

    let guard = anew.lock().await.unwrap();
    guard.lost().await;
    sleep(secs(100)).await;
    drop(guard);
    let counted = anew.stats();
    assert_eq!((counted.acquisitions(), counted.losses), (1, 1), "each handle has its own statistics");
    assert_about(counted.holds.max(), secs(7));
    let mut both = counted.clone();
    both.merge(&stats);
    assert_eq!((both.acquisitions(), both.losses, both.holds.count()), (3, 2, 3));

    node.shutdown(secs(1)).await.unwrap();
    assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(mutex.stats().failed, 1);
}
