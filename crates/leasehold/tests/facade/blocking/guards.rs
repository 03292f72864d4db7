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
        for_every_guard!($open, $service, $guard, $check, node: [
            node.mutex("x").lock(),
            node.mutex("x").cohort(CohortConfig::default()).lock(),
            node.rw_lock("x").read(),
            node.rw_lock("x").write(),
            node.semaphore("x", 3).acquire_many(2),
            node.election("x").value("value").campaign(),
            node.group("x").join("value"),
            MultiLock::new().member("a", node.mutex("x")).member("a", node.mutex("y")).lock()
        ])
    };
    ($open:expr, $service:ident, $guard:ident, $check:expr, $node:ident: [$($acquire:expr),*]) => {$({
        let $service = MemoryService::new();
        let $node = $open(&$service);
        let $guard = $acquire.unwrap();
        $check;
    })*};
}

fn loss<T>(outcome: Result<T, Error>) -> Option<(ErrorKind, LossReason)> {
    outcome.err().and_then(|error| Some((error.kind(), error.loss_reason()?)))
}

#[test]
fn with_returns_the_output_and_releases() {
    for_every_guard!(open, |service, guard| {
        assert!(guard.with(|held| held.is_held()).unwrap());
        assert!(service.keys("").is_empty());
    });
}

#[test]
fn with_and_release_report_a_loss() {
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
fn only_release_reports_a_missing_confirmation() {
    let impatient = |service: &MemoryService| {
        let builder = leasehold::Coordinator::builder(service.backend());
        Coordinator::connect(builder.ttl(Duration::from_secs(600)).request_timeout(Duration::from_millis(50)))
            .unwrap()
    };
    for_every_guard!(impatient, |service, guard| guard.with(|_| service.pause()).unwrap());
    for_every_guard!(impatient, |service, guard| {
        service.pause();
        assert_eq!(guard.release().unwrap_err().kind(), ErrorKind::Indeterminate);
    });
}

#[test]
fn with_leaves_a_double_barrier() {
    let service = MemoryService::new();
    let barrier = open(&service).double_barrier("x", 1);
    assert!(barrier.enter().unwrap().with(|held| held.is_held()).unwrap());
    assert!(barrier.delete().unwrap(), "no party is inside");
    let lost = barrier.enter().unwrap().with(|_| service.expire_sessions());
    assert_eq!(lost.unwrap_err().kind(), ErrorKind::Lost);
}
