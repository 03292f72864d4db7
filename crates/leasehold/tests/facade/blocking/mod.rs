//! Tests of the blocking API. They run without a runtime unless stated otherwise.

mod admin;
mod async_interop;
mod double_barriers;
mod elections;
mod groups;
mod guards;
mod locks;
mod records;
mod schedules;
mod single_flight;

use std::thread;
use std::time::{Duration, Instant};

use leasehold::blocking::Coordinator;
use leasehold::memory::MemoryService;

const TIMEOUT: Duration = Duration::from_secs(20);
/// A timeout that is meant to expire. The service replies sooner, even on a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

fn open(service: &MemoryService) -> Coordinator {
    Coordinator::connect(leasehold::Coordinator::builder(service.backend())).unwrap()
}

fn expire(service: &MemoryService, coordinator: &Coordinator) {
    let session = coordinator.status().borrow().session.clone().unwrap();
    assert!(service.expire_session(&session));
}

/// Waits until the background cleanup after a drop has emptied the service.
fn wait_until_empty(service: &MemoryService) {
    let deadline = Instant::now() + TIMEOUT;
    while !service.keys("").is_empty() {
        assert!(Instant::now() < deadline, "{:?}", service.keys(""));
        thread::yield_now();
    }
}
