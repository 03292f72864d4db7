//! Tests of the blocking single flight.

use std::sync::OnceLock;
use std::thread;

use leasehold::ErrorKind;
use leasehold::memory::MemoryService;
use leasehold_testkit::is_busy;

use super::{SHORT_TIMEOUT, expire, open};

#[test]
fn concurrent_threads_load_the_value_only_once() {
    let service = MemoryService::new();
    let cache = OnceLock::new();
    let coordinators = [open(&service), open(&service)];
    let lookup = || Ok(cache.get().copied());
    let load = |_held| cache.set(42).map(|()| 42);
    let guard = coordinators[0].mutex("page").lock().unwrap();
    let flight = coordinators[1].single_flight("page");
    assert!(is_busy(flight.try_get_or_load_for(SHORT_TIMEOUT, lookup, load)));
    thread::scope(|scope| {
        for coordinator in coordinators.iter().cycle().take(8) {
            scope.spawn(move || {
                assert_eq!(coordinator.single_flight("page").get_or_load(lookup, load).unwrap(), Ok(42))
            });
        }
        drop(guard);
    });
}

#[test]
fn get_or_load_fails_if_the_lock_is_lost_while_loading() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let load = |held: leasehold::Held| {
        expire(&service, &coordinator);
        Ok::<_, ()>(leasehold::blocking::wait_for(held.lost(), crate::blocking::TIMEOUT))
    };
    let error = coordinator.single_flight("page").get_or_load(|| Ok(None), load).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
}
