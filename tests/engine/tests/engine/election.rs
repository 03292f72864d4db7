//! The election on paused time, over the memory service with injected faults.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold::ErrorKind;
use leasehold::memory::{Fault, MemoryService, Operation};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// `leader` needs two reads. If the leader releases in between, the result is its successor or
/// `None`.
#[tokio::test(start_paused = true)]
async fn leader_lookup_tolerates_a_concurrent_resignation() {
    for followed in [true, false] {
        let (service, [leader, next, reader]) = setup().await;
        let leads = leader.election("one").value("first").campaign().await.unwrap();
        let standing = followed.then(|| {
            tokio::spawn(async move { next.election("one").value("second").campaign().await.unwrap() })
        });
        sleep(secs(1)).await;

        let session = session_of(&reader);
        let reads = AtomicU64::new(0);
        service.on_call(move |call| match call.operation {
            Operation::Entries if call.session == session && reads.fetch_add(1, Ordering::SeqCst) == 0 => {
                Fault::Delay(secs(1))
            }
            _ => Fault::None,
        });

        let election = reader.election("one");
        let reading = tokio::spawn(async move { election.leader().await });
        sleep(millis(500)).await;
        leads.release().await.unwrap();

        let seen = reading.await.unwrap().unwrap();
        assert_eq!(seen.map(|leader| leader.value().to_vec()), followed.then(|| b"second".to_vec()));

        if let Some(standing) = standing {
            standing.await.unwrap().release().await.unwrap();
        }
    }
}

/// A new value in flight neither delays the release nor takes effect afterwards.
#[tokio::test(start_paused = true)]
async fn a_release_does_not_wait_for_set_value() {
    let (service, [coordinator, other]) = setup().await;
    let leads = coordinator.election("one").value("first").campaign().await.unwrap();
    inject(&service, Operation::UpdateEntry, Fault::DeliverLate(secs(1)));
    let hung = timeout(millis(100), leads.set_value("late")).await;
    assert!(hung.is_err(), "{hung:?}");
    let start = Instant::now();
    leads.release().await.unwrap();
    assert!(start.elapsed() <= millis(1), "{:?}", start.elapsed());
    let next = other.election("one").value("next").campaign().await.unwrap();
    sleep(secs(2)).await;
    let leader = other.election("one").leader().await.unwrap().unwrap();
    assert_eq!((&leader.value()[..], leader.fencing_token()), (&b"next"[..], next.fencing_token()));
}

/// The first replica has a runtime of its own, which stops running as in a paused process.
#[test]
fn a_paused_leader_and_its_successor_never_both_lead() {
    let runtime = || Builder::new_current_thread().enable_time().build().unwrap();
    let paused = runtime();
    let running = runtime();
    let service = MemoryService::new();
    let connect = async |ttl| builder_for(service.backend()).ttl(ttl).connect().await.unwrap();

    let first = paused.block_on(connect(secs(1))).election("one");
    let leader = first.clone();
    paused.spawn(async move { leader.lead(pending::<()>(), |_| pending()).await });
    paused.block_on(first.wait_until_leader()).unwrap();

    running.block_on(async {
        let second = connect(secs(60)).await.election("one");
        let _leadership = second.campaign().await.unwrap();
        assert!(second.is_leader() && !first.is_leader());

        let mut waiting = Box::pin(first.wait_until_leader());
        assert!(futures::poll!(&mut waiting).is_pending());
        paused.shutdown_background();
        assert_eq!(waiting.await.unwrap_err().kind(), ErrorKind::DriverGone);
    });
}
