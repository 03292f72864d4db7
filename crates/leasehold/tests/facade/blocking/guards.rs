//! Tests of the behaviour that all blocking guards share.

use std::time::Duration;

use leasehold::blocking::{Coordinator, MultiLock};
use leasehold::cohort::CohortConfig;
use leasehold::memory::MemoryService;
use leasehold::{Error, ErrorKind, LossReason};

use super::open;

/// Runs `$check` for a guard of each kind. `$guard` is a guard on `$service`.
macro_rules! for_every_guard {
    ($open:expr, |$service:ident, $guard:ident| $check:expr) => {
        for_every_guard!($open, $service, $guard, $check, coordinator: [
            coordinator.mutex("x").lock(),
            coordinator.mutex("x").cohort(CohortConfig::default()).lock(),
            coordinator.rw_lock("x").read(),
            coordinator.rw_lock("x").write(),
            coordinator.semaphore("x", 3).acquire_many(2),
            coordinator.election("x").value("value").campaign(),
            coordinator.group("x").join("value"),
            MultiLock::new().member("a", coordinator.mutex("x")).member("a", coordinator.mutex("y")).lock()
        ])
    };
    ($open:expr, $service:ident, $guard:ident, $check:expr, $coordinator:ident: [$($acquire:expr),*]) => {$({
        let $service = MemoryService::new();
        let $coordinator = $open(&$service);
        let $guard = $acquire.unwrap();
        $check;
    })*};
}

fn loss<T>(outcome: Result<T, Error>) -> Option<(ErrorKind, LossReason)> {
    outcome.err().and_then(|error| Some((error.kind(), error.loss_reason()?)))
}

#[test]
fn with_method_returns_the_closure_result_and_releases_the_guard() {
    for_every_guard!(open, |service, guard| {
        assert!(guard.with(|held| held.is_held()).unwrap());
        assert!(service.keys("").is_empty());
    });
}

#[test]
fn lock_loss_is_reported_by_the_with_and_release_methods() {
    let lost = Some((ErrorKind::Lost, LossReason::SessionEnded));
    for_every_guard!(open, |service, guard| assert_eq!(
        loss(guard.with(|_| service.expire_sessions())),
        lost
    ));
    for_every_guard!(open, |service, guard| {
        service.expire_sessions();
        assert_eq!(loss(guard.release()), lost);
    });
}

#[test]
fn unconfirmed_release_is_an_error_only_for_explicit_release() {
    let open_with_short_timeout = |service: &MemoryService| {
        let builder = leasehold::Coordinator::builder(service.backend());
        Coordinator::connect(builder.ttl(Duration::from_secs(600)).request_timeout(Duration::from_millis(50)))
            .unwrap()
    };
    for_every_guard!(open_with_short_timeout, |service, guard| guard.with(|_| service.pause()).unwrap());
    for_every_guard!(open_with_short_timeout, |service, guard| {
        service.pause();
        assert_eq!(guard.release().unwrap_err().kind(), ErrorKind::Indeterminate);
    });
}

#[test]
fn double_barrier_guard_leaves_after_running_the_closure() {
    let service = MemoryService::new();
    let barrier = open(&service).double_barrier("x", 1);
    assert!(barrier.enter().unwrap().with(|held| held.is_held()).unwrap());
    assert!(barrier.delete().unwrap(), "no party is inside");
    let lost = barrier.enter().unwrap().with(|_| service.expire_sessions());
    assert_eq!(lost.unwrap_err().kind(), ErrorKind::Lost);
}
