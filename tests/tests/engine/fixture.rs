//! Helpers for coordinators over a memory service.

use std::time::Duration;

use leasehold::memory::MemoryService;
use leasehold::{Coordinator, CoordinatorBuilder};
use leasehold_core::{KeyPath, Kind, LockBackend, Namespace};
pub(crate) use leasehold_testkit::SeededRng;
use tokio::runtime::Handle;
use tokio::time::sleep;

pub(crate) const TTL: Duration = Duration::from_secs(10);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay that timers and yields may add on paused time.
pub(crate) const TICK: Duration = Duration::from_millis(2);

/// Configures a coordinator that runs on the test's runtime and uses its clock.
pub(crate) fn builder_for(backend: impl LockBackend) -> CoordinatorBuilder {
    Coordinator::builder(backend).ttl(TTL).request_timeout(REQUEST_TIMEOUT).runtime(Handle::current())
}

pub(crate) async fn node(service: &MemoryService) -> Coordinator {
    builder_for(service.backend()).connect().await.unwrap()
}

pub(crate) fn session_of(node: &Coordinator) -> Option<String> {
    node.status().borrow().session.clone()
}

pub(crate) fn path(name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), Kind::Lock, name).unwrap()
}

/// Returns the number of entries of the mutex `one`.
pub(crate) fn entries(service: &MemoryService) -> usize {
    service.entries(&path("one")).len()
}

pub(crate) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Waits until all tasks are idle: on paused time, a sleep ends only then.
pub(crate) async fn wait_until_idle() {
    sleep(millis(1)).await;
}

#[track_caller]
pub(crate) fn assert_about(took: Duration, expected: Duration) {
    assert!(took >= expected && took <= expected + TICK, "{took:?} instead of {expected:?}");
}
