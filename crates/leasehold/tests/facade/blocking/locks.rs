//! Tests of the blocking locks and semaphore.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex as StdMutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use leasehold::blocking::{self, Coordinator, MultiLock, QuorumLock, wait};
use leasehold::cohort::CohortConfig;
use leasehold::memory::MemoryService;
use leasehold::{ErrorKind, FencingToken, LossReason};
use leasehold_testkit::is_busy;

use super::{SHORT_TIMEOUT, TIMEOUT, expire, open, wait_until_empty};

#[test]
fn threads_exclude_each_other() {
    const THREADS: u64 = 8;
    const ROUNDS: u64 = 40;
    let service = MemoryService::new();
    let number = AtomicU64::new(0);
    let tokens = StdMutex::new(Vec::<FencingToken>::new());

    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let mutex = open(&service).mutex("the number");
                for _ in 0..ROUNDS {
                    mutex
                        .with(|held| {
                            let read = number.load(Ordering::SeqCst);
                            thread::yield_now();
                            number.store(read + 1, Ordering::SeqCst);
                            tokens.lock().unwrap().push(held.fencing_token());
                        })
                        .unwrap();
                }
            });
        }
    });

    assert_eq!(number.into_inner(), THREADS * ROUNDS);
    let tokens = tokens.into_inner().unwrap();
    assert!(tokens.windows(2).all(|pair| pair[0] < pair[1]), "in the order of the grants");
    assert!(service.keys("").is_empty());
}

#[test]
fn a_waiting_thread_gets_the_lock_when_the_holder_releases_it() {
    let coordinator = blocking::connect("memory://").unwrap();
    let mutex = coordinator.mutex("a waiting thread");
    let guard = mutex.lock().unwrap();

    let (granted, grants) = mpsc::channel();
    let waiting = thread::spawn({
        let mutex = mutex.clone();
        move || {
            let guard = mutex.lock().unwrap();
            granted.send(guard.fencing_token()).unwrap();
            guard.release().unwrap();
        }
    });
    assert!(grants.recv_timeout(Duration::from_millis(100)).is_err(), "the lock is still held");

    let first = guard.fencing_token();
    guard.release().unwrap();
    assert!(grants.recv_timeout(TIMEOUT).unwrap() > first);
    waiting.join().unwrap();
    assert!(!is_busy(mutex.try_lock()), "the lock is free after the release");
}

#[test]
fn contended_try_lock_and_try_lock_for_return_busy() {
    let service = MemoryService::new();
    let one = open(&service);
    let two = open(&service);
    let guard = one.mutex("one").lock().unwrap();
    assert!(is_busy(two.mutex("one").try_lock()));
    assert!(is_busy(two.mutex("one").try_lock_for(Duration::ZERO)));
    let timeout = Duration::from_millis(120);
    let start = Instant::now();
    assert!(is_busy(two.mutex("one").try_lock_for(timeout)));
    assert!(start.elapsed() >= timeout);
    guard.release().unwrap();
    wait_until_empty(&service);
    let guard = two.mutex("one").try_lock_for(TIMEOUT).unwrap();
    assert!(guard.is_held());
    drop(guard);
    wait_until_empty(&service);
}

#[test]
fn try_lock_and_connect_return_unavailable_if_the_service_hangs() {
    let service = MemoryService::new();
    let builder =
        leasehold::Coordinator::builder(service.backend()).request_timeout(Duration::from_millis(100));
    let coordinator = Coordinator::connect(builder).unwrap();
    service.pause();
    for error in [
        coordinator.mutex("one").try_lock().unwrap_err(),
        coordinator.mutex("one").try_lock_for(Duration::from_millis(50)).unwrap_err(),
    ] {
        assert_eq!((error.kind(), error.name()), (ErrorKind::Unavailable, Some("one")), "{error}");
    }
    let builder =
        leasehold::Coordinator::builder(service.backend()).connect_timeout(Duration::from_millis(50));
    assert_eq!(Coordinator::connect(builder).unwrap_err().kind(), ErrorKind::Unavailable);
    service.resume();
    coordinator.mutex("one").lock().unwrap().release().unwrap();
}

#[test]
fn losing_the_lock_in_a_closure_returns_an_error_when_it_ends() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let (sender, receiver) = mpsc::channel();
    let worked = coordinator.mutex("one").with(|held| {
        let lost = held.lost();
        let waiting = thread::spawn(move || wait(lost));
        expire(&service, &coordinator);
        sender.send(waiting.join().unwrap()).unwrap();
        assert!(!held.is_held() && held.cancellation_token().is_cancelled());
    });
    let reason = receiver.recv().unwrap();
    assert_ne!(reason, LossReason::Released);
    let error = worked.unwrap_err();
    assert_eq!((error.kind(), error.loss_reason()), (ErrorKind::Lost, Some(reason.reason())));
    assert_eq!(coordinator.mutex("one").with(|_| 7).unwrap(), 7, "the next session");
}

#[test]
fn panic_in_the_closure_releases_the_lock() {
    let service = MemoryService::new();
    let mutex = open(&service).mutex("one");
    let panicked = catch_unwind(AssertUnwindSafe(|| mutex.with(|_| panic!("on purpose"))));
    assert!(panicked.is_err());
    mutex.try_lock_for(TIMEOUT).unwrap().release().unwrap();
}

#[test]
fn shutdown_waits_for_threads_holding_locks() {
    let service = MemoryService::new();
    let coordinator = open(&service);

    let (holding, held) = mpsc::channel();
    let working = thread::spawn({
        let mutex = coordinator.mutex("one");
        move || {
            mutex.with(|held| {
                holding.send(()).unwrap();
                wait(held.cancellation_token().cancelled_owned());
                held.is_held()
            })
        }
    });
    held.recv_timeout(TIMEOUT).unwrap();

    coordinator.shutdown(TIMEOUT).unwrap();
    assert!(working.join().unwrap().unwrap(), "held until the work had ended");
    assert_eq!(coordinator.mutex("one").lock().unwrap_err().kind(), ErrorKind::Closed);

    let stubborn = open(&service);
    let guard = stubborn.mutex("one").lock().unwrap();
    assert!(
        stubborn.shutdown(Duration::from_millis(10)).unwrap_err().detail().contains(r#""one" still held"#)
    );
    assert_eq!(wait(guard.lost()), LossReason::ShutDown);
    assert!(!guard.is_held() && guard.release().unwrap_err().loss_reason().is_some());
}

#[test]
fn readers_share_and_writers_are_exclusive() {
    let service = MemoryService::new();
    let one = open(&service).rw_lock("one");
    let two = open(&service).rw_lock("one");
    one.with_read(|_| {
        two.with_read(|held| assert!(held.is_held())).unwrap();
        assert!(is_busy(two.try_write()));
    })
    .unwrap();
    let writer = two.try_write_for(TIMEOUT).unwrap();
    assert!(is_busy(one.try_read()));
    assert!(writer.is_held() && writer.held().is_held());
    writer.release().unwrap();
    one.with_write(|_| assert!(is_busy(two.try_write()))).unwrap();
    assert!(service.keys("").is_empty());
}

#[test]
fn writer_can_downgrade_to_a_reader() {
    let service = MemoryService::new();
    let one = open(&service).rw_lock("one");
    let two = open(&service).rw_lock("one");
    let reader = one.write().unwrap().downgrade().unwrap();
    two.try_read_for(TIMEOUT).unwrap().release().unwrap();
    assert!(is_busy(two.try_write()));
    reader.release().unwrap();
}

#[test]
fn semaphore_enforces_its_limit() {
    let service = MemoryService::new();
    let one = open(&service).semaphore("one", 3);
    let two = open(&service).semaphore("one", 3);
    let permits = one.acquire_many(2).unwrap();
    assert_eq!((permits.count(), one.limit(), one.name()), (2, 3, "one"));
    let last = two.try_acquire().unwrap();
    assert!(is_busy(two.try_acquire()));
    assert!(is_busy(two.try_acquire_many_for(2, SHORT_TIMEOUT)));
    permits.release().unwrap();
    assert!(two.with(|held| held.is_held()).unwrap());
    last.release().unwrap();
    assert_eq!(two.try_acquire_many(3).unwrap().count(), 3);
    assert_eq!(two.acquire_many(4).unwrap_err().kind(), ErrorKind::InvalidArgument);
}

#[test]
fn multi_lock_spans_two_services() {
    let services = [MemoryService::new(), MemoryService::new()];
    let old = open(&services[0]);
    let new = open(&services[1]);
    let both = MultiLock::new().member("old", old.mutex("x")).member("new", new.mutex("x"));
    let tokens = both
        .with(|held| (held.member_fencing_token("old", "x"), held.member_fencing_token("new", "x")))
        .unwrap();
    assert!(tokens.0.is_some() && tokens.1.is_some());
    let guard = both.lock().unwrap();
    assert!(is_busy(old.mutex("x").try_lock()) && is_busy(new.mutex("x").try_lock()));
    assert!(is_busy(both.try_lock()));
    assert!(is_busy(both.try_lock_for(SHORT_TIMEOUT)));
    guard.release().unwrap();
    services.iter().for_each(wait_until_empty);
    let error = MultiLock::new().lock().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
}

#[test]
fn quorum_lock_holds_a_majority_of_three_services() {
    let services = [MemoryService::new(), MemoryService::new(), MemoryService::new()];
    let members = || services.iter().enumerate().map(|(at, service)| (at.to_string(), open(service)));
    let one = QuorumLock::new(members(), "x").unwrap();
    let other = QuorumLock::new(members(), "x").unwrap();
    assert_eq!((one.name(), one.majority(), one.labels().collect::<Vec<_>>()), ("x", 2, vec!["0", "1", "2"]));
    assert!(one.with(|held| held.is_held()).unwrap());
    let guard = one.member_timeout(TIMEOUT).lock().unwrap();
    assert!(is_busy(other.try_lock()));
    assert!(is_busy(other.try_lock_for(SHORT_TIMEOUT)));
    let held = guard.held();
    guard.release().unwrap();
    assert_eq!(wait(held.lost()), LossReason::Released);
    other.lock().unwrap().release().unwrap();
    services.iter().for_each(wait_until_empty);
    let error = QuorumLock::new(members().take(2), "x").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
}

#[test]
fn a_guard_is_shared_by_threads() {
    let service = MemoryService::new();
    let mutex = open(&service).mutex("one");
    let shared = mutex.lock().unwrap().share();
    thread::scope(|scope| {
        for _ in 0..4 {
            let shared = shared.clone();
            scope.spawn(move || wait(shared.release()).unwrap());
        }
    });
    assert!(shared.is_held() && is_busy(mutex.try_lock()));
    wait(shared.release()).unwrap();
    assert!(!is_busy(mutex.try_lock()));
}

#[test]
fn cohort_timeout_works_without_a_runtime() {
    let service = MemoryService::new();
    let cohort = open(&service).mutex("one").cohort(CohortConfig::new());

    let _guard = cohort.try_lock_for(TIMEOUT).unwrap();

    assert!(is_busy(cohort.try_lock_for(SHORT_TIMEOUT)));
}
