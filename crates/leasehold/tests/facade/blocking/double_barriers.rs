//! Tests of the blocking double barrier.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use leasehold::ErrorKind;
use leasehold::admin::Recipe;
use leasehold::blocking::wait_for;
use leasehold::memory::MemoryService;

use super::{SHORT_TIMEOUT, TIMEOUT, open};

const PARTIES: u32 = 3;

#[test]
fn threads_enter_and_leave_together() {
    const ROUNDS: u64 = 10;
    let service = MemoryService::new();
    let come = AtomicU64::new(0);
    let done = AtomicU64::new(0);

    thread::scope(|scope| {
        for _ in 0..PARTIES {
            scope.spawn(|| {
                let barrier = open(&service).double_barrier("one", PARTIES);
                assert_eq!((barrier.name(), barrier.parties()), ("one", PARTIES));

                let mut last = 0;
                for round in 1..=ROUNDS {
                    let all = round * u64::from(PARTIES);
                    come.fetch_add(1, Ordering::SeqCst);
                    let guard = barrier.enter().unwrap();
                    assert_eq!(come.load(Ordering::SeqCst), all, "all parties are in the same round");
                    assert!(guard.round() > last && guard.is_held() && guard.held().is_held());
                    last = guard.round();

                    done.fetch_add(1, Ordering::SeqCst);
                    guard.leave().unwrap();
                    assert!(done.load(Ordering::SeqCst) >= all);
                }
            });
        }
    });

    assert_eq!(done.into_inner(), ROUNDS * u64::from(PARTIES));
}

#[test]
fn dropped_guard_fails_other_parties_with_peer_lost() {
    let service = MemoryService::new();
    let entering = [0, 1].map(|_| {
        let barrier = open(&service).double_barrier("one", 2);
        thread::spawn(move || barrier.enter().unwrap())
    });
    let [one, two] = entering.map(|entering| entering.join().unwrap());

    drop(one);
    assert_eq!(two.leave().unwrap_err().kind(), ErrorKind::PeerLost);

    let barrier = open(&service).double_barrier("two", 2);
    let waited = wait_for(barrier.as_async().enter(), SHORT_TIMEOUT);
    assert!(waited.is_none(), "the second party has not arrived");
    assert_eq!(
        open(&service).double_barrier("two", 0).enter().unwrap_err().kind(),
        ErrorKind::InvalidArgument
    );

    // A party that timed out does not block the next round.
    let admin = open(&service).admin();
    let deadline = Instant::now() + TIMEOUT;
    while !admin.contenders(Recipe::DoubleBarrier, "two").unwrap().is_empty() {
        assert!(Instant::now() < deadline);
        thread::yield_now();
    }
}
