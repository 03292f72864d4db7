//! Helpers for coordinators over a memory service.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::memory::{Fault, MemoryBackend, MemoryService, Operation};
use leasehold::{Coordinator, CoordinatorBuilder};
use leasehold_core::backend::{LockBackend, Session, SessionOptions};
pub(crate) use leasehold_fixtures::contract::lock as path;
pub(crate) use leasehold_testkit::SeededRng;
use leasehold_testkit::conformance::is_nightly;
use tokio::runtime::Handle;
use tokio::time::sleep;

pub(crate) const TTL: Duration = Duration::from_secs(10);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of places that a coordinator has in each queue.
pub(crate) const PLACES: usize = 128;
/// The delay that timers and yields may add on paused time.
pub(crate) const TICK: Duration = Duration::from_millis(2);

/// Configures a coordinator that runs on the test's runtime and uses its clock.
pub(crate) fn builder_for(backend: impl LockBackend) -> CoordinatorBuilder {
    Coordinator::builder(backend).ttl(TTL).request_timeout(REQUEST_TIMEOUT).runtime(Handle::current())
}

pub(crate) async fn connect(service: &MemoryService) -> Coordinator {
    builder_for(service.backend()).connect().await.unwrap()
}

/// Creates a service on the runtime's clock, and connects `N` coordinators.
pub(crate) async fn setup<const N: usize>() -> (MemoryService, [Coordinator; N]) {
    setup_with_ttl(TTL).await
}

pub(crate) async fn setup_with_ttl<const N: usize>(ttl: Duration) -> (MemoryService, [Coordinator; N]) {
    let service = MemoryService::with_tokio_time();
    let mut coordinators = Vec::new();
    for _ in 0..N {
        coordinators.push(builder_for(service.backend()).ttl(ttl).connect().await.unwrap());
    }
    (service, coordinators.try_into().unwrap())
}

/// Opens a session without a coordinator.
pub(crate) async fn raw_session(backend: &MemoryBackend, ttl: Duration) -> Arc<dyn Session> {
    let options = leasehold_fixtures::contract::session_options(ttl, REQUEST_TIMEOUT);
    backend.open_session(SessionOptions { clock: backend.clock(), ..options }).await.unwrap()
}

/// Injects `fault` into every call of `operation`, and returns a counter of these calls.
pub(crate) fn inject(service: &MemoryService, operation: Operation, fault: Fault) -> Arc<AtomicU64> {
    inject_at(service, move |call| call.operation == operation, move |_| fault)
}

/// Like `inject`, but affects only the first call.
pub(crate) fn inject_once(service: &MemoryService, operation: Operation, fault: Fault) -> Arc<AtomicU64> {
    inject_at(service, move |call| call.operation == operation, only_at(1, fault, || {}))
}

/// Injects `fault(n)` into the n-th call of `coordinator`, and returns a counter. Skips periodic
/// calls.
pub(crate) fn inject_for(
    service: &MemoryService,
    coordinator: &Coordinator,
    fault: impl Fn(u64) -> Fault + Send + Sync + 'static,
) -> Arc<AtomicU64> {
    let session = session_of(coordinator);
    let is_periodic = |operation| matches!(operation, Operation::Renew | Operation::OwnEntries);
    inject_at(service, move |call| call.session == session && !is_periodic(call.operation), fault)
}

/// Selects `fault` for the call `nth` only, counted from 1, and runs `meanwhile` at this call.
pub(crate) fn only_at(nth: u64, fault: Fault, meanwhile: impl Fn()) -> impl Fn(u64) -> Fault {
    move |call| {
        if call != nth {
            return Fault::None;
        }
        meanwhile();
        fault
    }
}

pub(crate) fn inject_at(
    service: &MemoryService,
    is_selected: impl Fn(&leasehold::memory::Call) -> bool + Send + Sync + 'static,
    fault: impl Fn(u64) -> Fault + Send + Sync + 'static,
) -> Arc<AtomicU64> {
    let calls = Arc::new(AtomicU64::new(0));
    let counted = calls.clone();
    service.on_call(move |call| {
        if is_selected(call) { fault(counted.fetch_add(1, Ordering::SeqCst) + 1) } else { Fault::None }
    });
    calls
}

pub(crate) fn session_of(coordinator: &Coordinator) -> Option<String> {
    coordinator.status().borrow().session.clone()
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

/// Waits until all tasks are idle. With time paused, a sleep does not complete until they are.
pub(crate) async fn wait_until_idle() {
    sleep(millis(1)).await;
}

#[track_caller]
pub(crate) fn assert_about(took: Duration, expected: Duration) {
    assert!(took >= expected && took <= expected + TICK, "{took:?} instead of {expected:?}");
}

/// Selects the seeds or cases of a slow test: a few for `ci/verify.sh`, and all of them for the
/// nightly run.
pub(crate) fn few_or_all<T>(few: T, all: T) -> T {
    if is_nightly() { all } else { few }
}
