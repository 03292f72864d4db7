//! The reports of a partition's member.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use leasehold::config::Namespace;
use leasehold::memory::{Fault, Operation};
use leasehold::observability::Alert;
use leasehold_core::backend::{KeyKind, KeyPath, LockBackend, SessionOptions, UpdateEntry};
use tokio::time::sleep;

use crate::alerts::recording_alerts;
use crate::fixture::{TTL, TestService, run_until_idle};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn offering_failing_items_alerts_once_and_the_gauge_resets_on_exit() {
    let test_service = TestService::new();
    let (alerts, recorded) = recording_alerts();
    let coordinator = test_service.coordinator_with(test_service.service.backend(), alerts).await;
    let gauge = || test_service.metrics.value(r#"leasehold_offering_members{backend="memory"}"#);

    let check = async {
        sleep(MINUTE).await;
        assert_eq!((gauge(), coordinator.status().borrow().offering_members), (1.0, 1));
        assert!(coordinator.status().borrow().is_healthy());
    };
    let partition = coordinator.group("sync").partition(["a"]).unwrap();
    partition.run(check, async |_| Err("broken".into())).await.unwrap();

    assert_eq!((gauge(), coordinator.status().borrow().offering_members), (0.0, 0));
    assert_eq!(test_service.trace.event("items offered").fields["lock"], "sync");
    assert_matches!(recorded.lock().unwrap()[..], [Alert::ItemsOffered { .. }]);
}

#[tokio::test(start_paused = true)]
async fn items_that_stay_unclaimed_are_reported_once() {
    let test_service = TestService::new();
    let (alerts, recorded) = recording_alerts();
    let coordinator = test_service.coordinator_with(test_service.service.backend(), alerts).await;
    let gauge = || test_service.metrics.value(r#"leasehold_unclaimed_items{backend="memory"}"#);
    test_service.service.on_call(|call| match call.operation {
        Operation::UpdateEntry => Fault::Refuse,
        _ => Fault::None,
    });

    let check = async {
        sleep(Duration::from_secs(14)).await;
        assert_eq!(gauge(), 0.0);

        sleep(MINUTE).await;
        assert_eq!((gauge(), coordinator.status().borrow().unclaimed_items), (2.0, 2));
        assert!(coordinator.status().borrow().is_healthy());
    };
    let partition = coordinator.group("sync").partition(["a", "b"]).unwrap();
    partition.run(check, |_| pending()).await.unwrap();

    assert_eq!((gauge(), coordinator.status().borrow().unclaimed_items), (0.0, 0));
    assert_eq!(test_service.trace.event("items unclaimed").fields["count"], "2");
    assert_matches!(recorded.lock().unwrap()[..], [Alert::ItemsUnclaimed { count: 2, .. }]);
}

#[tokio::test(start_paused = true)]
async fn unreadable_claims_cause_one_warning_per_member() {
    let test_service = TestService::new();
    let group = test_service.coordinator().await.group("sync");
    let damaged = group.join("").await.unwrap();

    let path = KeyPath::new(&Namespace::default(), KeyKind::Group, "sync").unwrap();
    let entry = test_service.service.entries(&path).remove(0);
    let backend = test_service.service.backend();
    let options = SessionOptions {
        clock: backend.clock(),
        namespace: Namespace::default(),
        ttl: TTL,
        connect_timeout: TTL,
        request_timeout: TTL,
        include_children: false,
    };
    let session = backend.open_session(options).await.unwrap();

    let damage = async {
        for claims in ["&claims=first", "&claims=second"] {
            let value = [&entry.value, claims.as_bytes()].concat().into();
            let update = UpdateEntry { attempt: entry.attempt, mode: entry.mode, value, if_version: None };
            session.queue(&path).update_entry(update).await.unwrap();
            run_until_idle().await;
        }
    };
    group.partition(["a"]).unwrap().run(damage, |_| pending()).await.unwrap();

    assert_eq!(test_service.trace.event("claims unreadable").fields["attempt"], damaged.id().to_string());
}
