//! Tests of blocking registers, counters, barriers, latches and `Once`.

use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use leasehold::ErrorKind;
use leasehold::admin::Stored;
use leasehold::memory::MemoryService;
use leasehold::register::RegisterEvent;

use super::{SHORT_TIMEOUT, TIMEOUT, expire, open};

#[test]
fn registers_and_counters_work_across_threads() {
    let service = MemoryService::new();
    let register = open(&service).register("one");
    let counter = open(&service).counter("two");

    assert_eq!(register.read().unwrap(), None);
    let version = register.write("a").unwrap();
    assert_eq!(register.compare_and_set(version + 1, "b").unwrap_err().kind(), ErrorKind::Conflict);

    let changed = thread::spawn({
        let register = register.clone();
        move || register.changed(version).unwrap().unwrap()
    });
    assert!(register.compare_and_set(version, "b").unwrap() > version);
    assert_eq!(&changed.join().unwrap().value[..], b"b");

    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10).for_each(|_| assert!(counter.add(1).unwrap() > 0)));
        }
    });
    assert_eq!(counter.read().unwrap(), 40);
    counter.compare_and_set(40, 7).unwrap();
    assert_eq!(counter.compare_and_set(40, 8).unwrap_err().kind(), ErrorKind::Conflict);

    let coordinator = open(&service);
    let held = coordinator.mutex("one").lock().unwrap();
    coordinator.register("one").write_held(&held, "in time").unwrap();
    expire(&service, &coordinator);
    let late = coordinator.register("one").write_held(&held, "late");
    assert_eq!(late.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(&register.read().unwrap().unwrap().value[..], b"in time");
}

#[test]
fn barriers_and_latches_synchronise_threads() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let barrier = coordinator.barrier("one");
    let latch = coordinator.latch("two", 2);

    barrier.set().unwrap();
    assert!(barrier.is_set().unwrap());
    assert_eq!(barrier.wait_for(SHORT_TIMEOUT).unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(latch.wait_for(SHORT_TIMEOUT).unwrap_err().kind(), ErrorKind::TimedOut);

    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                barrier.wait().unwrap();
                latch.count_down().unwrap();
            });
        }
        assert_eq!(latch.count().unwrap(), 2);
        barrier.lift().unwrap();
        latch.wait().unwrap();
    });

    assert_eq!(latch.count().unwrap(), 0);
    assert!(latch.reset().unwrap());
}

#[test]
fn stored_names_are_listed_and_deleted() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let register = coordinator.register("one");
    let counter = coordinator.counter("two");
    let barrier = coordinator.barrier("one");
    let latch = coordinator.latch("one", 1);
    let double_barrier = coordinator.double_barrier("one", 1);

    let version = register.write("a").unwrap();
    counter.add(1).unwrap();
    barrier.set().unwrap();
    latch.count_down().unwrap();
    double_barrier.enter().unwrap().leave().unwrap();
    assert_eq!(coordinator.admin().stored(Stored::Register, "").unwrap(), ["one", "two"]);

    assert_eq!(barrier.delete().unwrap_err().kind(), ErrorKind::InUse);
    barrier.lift().unwrap();
    register.compare_and_delete(version).unwrap();
    assert!(!register.delete().unwrap());
    for deleted in [counter.delete(), barrier.delete(), latch.delete(), double_barrier.delete()] {
        assert!(deleted.unwrap());
    }
    assert_eq!(service.registers(), []);
}

#[test]
fn once_runs_the_work_on_only_one_thread() {
    let service = MemoryService::new();
    let runs = AtomicU64::new(0);

    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let once = open(&service).once("one").occurrence("today");
                let run = once.run(|held| {
                    assert!(held.is_held());
                    runs.fetch_add(1, Ordering::SeqCst);
                    Ok::<_, ()>("done")
                });
                assert_eq!(&run.unwrap().unwrap().result()[..], b"done");
            });
        }
    });
    assert_eq!(runs.into_inner(), 1);

    let once = open(&service).once("one");
    assert_eq!(
        once.wait_for(SHORT_TIMEOUT).unwrap_err().kind(),
        ErrorKind::TimedOut,
        "a different occurrence was completed"
    );

    assert_eq!(once.try_run(|_| Err::<&str, _>("failed")).unwrap().unwrap_err(), "failed");
    assert!(once.completion().unwrap().is_none());
    assert!(once.occurrence("today").wait().is_ok());
    assert_eq!(once.history().unwrap().len(), 1);

    assert!(once.occurrence("today").delete().unwrap());
    let done = once.occurrence("today").run(|_| std::io::Result::Ok(())).unwrap().unwrap();
    assert!(done.ran_here() && done.result().is_empty());
}

#[test]
fn a_prefix_is_followed_until_the_shutdown() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let mut changes = coordinator.registers("a/").watch().unwrap();
    assert!(changes.next().unwrap().is_empty());
    assert!(changes.next_for(SHORT_TIMEOUT).unwrap().is_none());

    let version = open(&service).register("a/1").write("value").unwrap();

    let events = changes.next_for(TIMEOUT).unwrap().expect("in time");
    assert_matches!(&events[..], [RegisterEvent::Put(_, seen)] if seen.version == version);
    assert!(changes.current().keys().eq(["a/1"]));

    coordinator.shutdown(TIMEOUT).unwrap();
    let error = changes.next_for(TIMEOUT).unwrap_err();
    assert_eq!((error.kind(), error.name()), (ErrorKind::Closed, Some("a/")));
    assert!(changes.next().is_none());
}
