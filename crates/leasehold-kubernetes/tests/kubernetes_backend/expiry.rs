//! Dead holders, which only other sessions can remove.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold::LossReason;
use leasehold_core::backend::{LockBackend, SessionOptions, random_id};
use leasehold_fixtures::servers::KubernetesServer;
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
use leasehold_testkit::is_busy;
use serde_json::json;
use tokio::time::sleep;

use crate::fixture::*;

/// The time after which a silent session is overdue. The server counts whole seconds.
const OVERDUE: Duration = TTL.saturating_add(Duration::from_secs(2));

/// kubernetes#23731, #44887 and #47671
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_stalled_holder_expires_before_a_short_ttl_waiter_takes_over() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.via_proxy(), TTL * 3).await;
    let waiter = fixture.connect(fixture.direct(), TTL).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    fixture.proxy.black_hole();
    let next = granted(waiting).await;
    assert!(!guard.is_held() && next.fencing_token() > guard.fencing_token());
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    assert_eq!(fixture.leases("session").await.len(), 1);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_stale_observer_cannot_remove_a_live_session() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.direct(), TTL).await;
    let waiter = fixture.connect(fixture.via_gateway(), HOUR).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    let deletion = fixture.gateway.catch(&["DELETE", "leasehold-session"]);
    fixture.gateway.drop_events(true);
    assert!(soon(deletion).await.deliver().await.contains("409"));
    assert_held_for(&guard, TTL).await;
    assert!(!waiting.is_finished());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn try_lock_on_a_new_session_waits_for_a_dead_holder_to_expire() {
    let fixture = Fixture::new().await;
    let dead = fixture.connect(fixture.via_proxy(), TTL).await;
    let _held = (
        join_all(["a", "b", "c"].map(async |name| dead.mutex(name).lock().await.unwrap())).await,
        dead.rw_lock("a").write().await.unwrap(),
        dead.semaphore("a", 1).acquire().await.unwrap(),
        dead.election("a").campaign().await.unwrap(),
    );
    fixture.proxy.cut();
    sleep(OVERDUE).await;

    let coordinator = fixture.coordinator().await;
    assert!(!is_busy(coordinator.mutex("free").try_lock().await));
    assert_eq!(fixture.leases("session").await.len(), 2, "an uncontended lock must not wait for an expiry");

    let granted = tokio::join!(
        async { !is_busy(coordinator.mutex("a").try_lock().await) },
        async { !is_busy(coordinator.mutex("b").try_lock_for(TTL / 2).await) },
        async { !is_busy(coordinator.mutex("c").cohort(Default::default()).try_lock().await) },
        async { !is_busy(coordinator.rw_lock("a").try_read().await) },
        async { !is_busy(coordinator.semaphore("a", 1).try_acquire().await) },
        async { !is_busy(coordinator.election("a").try_campaign().await) },
    );
    assert_eq!(<[bool; 6]>::from(granted), [true; 6]);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn server_clock_skew_does_not_expire_a_live_session() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.direct(), TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    for time in ["2001-01-01T00:00:00Z", "2101-01-01T00:00:00Z"] {
        let session = fixture.session_of(&holder).await;
        let mut fields = session["metadata"]["managedFields"].clone();
        // The server ignores a change of the time alone.
        fields[0]["time"] = time.into();
        fixture
            .edit(&session, json!({"managedFields": fields, "labels": {"edit": random_id().unwrap()}}))
            .await;
        assert!(is_busy(fixture.coordinator().await.mutex("a").try_lock().await));
    }
    assert_held_for(&guard, TTL).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn sessions_that_were_never_closed_do_not_pile_up() {
    let fixture = Fixture::new().await;
    let backend =
        KubernetesBackend::new(KubernetesConfig::new(&fixture.namespace).kubeconfig(fixture.direct()))
            .unwrap();
    let namespace = Default::default();
    let clock = backend.clock();
    let options = SessionOptions {
        namespace,
        ttl: TTL,
        connect_timeout: HOUR,
        request_timeout: HOUR,
        clock,
        include_children: false,
    };

    for _ in 0..101 {
        drop(backend.open_session(options.clone()).await.unwrap());
    }
    sleep(OVERDUE).await;

    let _coordinators = (fixture.coordinator().await, fixture.coordinator().await);
    assert_eq!(fixture.leases("session").await.len(), 2);
}

/// The remover has a wrong clock, and is paused before its mark or before its deletion.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lock_acquired_during_idle_session_cleanup_stays_exclusive() {
    for method in ["PATCH", "DELETE"] {
        let fixture = Fixture::new().await;
        let idle = fixture.connect(fixture.via_proxy(), HOUR).await;
        let session = fixture.session_of(&idle).await;
        let mut fields = session["metadata"]["managedFields"].clone();
        fields[0]["time"] = "2001-01-01T00:00:00Z".into();
        fixture
            .edit(&session, json!({"managedFields": fields, "labels": {"edit": random_id().unwrap()}}))
            .await;

        let caught = fixture.gateway.catch(&[method, &path(&session)]);
        let (remover, guard) = tokio::join!(fixture.connect(fixture.via_gateway(), HOUR), async {
            let _paused = soon(caught).await;
            let guard = idle.mutex("a").lock().await.unwrap();
            fixture.proxy.black_hole();
            guard
        });
        assert!(is_busy(remover.mutex("a").try_lock().await) && guard.is_held(), "{method}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn dead_holders_are_cleaned_up_when_the_quota_is_full() {
    let fixture = Fixture::new().await;
    let guard = fixture.connect(fixture.via_proxy(), TTL).await.mutex("a").lock().await.unwrap();
    fixture.api().set_quota_full(&fixture.namespace, true).await;
    fixture.proxy.cut();
    let (next, ()) = tokio::join!(fixture.coordinator(), async {
        until(async || fixture.leases("session").await.is_empty()).await;
        assert!(!guard.is_held());
        fixture.api().set_quota_full(&fixture.namespace, false).await;
    });
    soon(next.mutex("a").lock()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn expired_records_are_cleaned_up_when_the_quota_is_full() {
    let fixture = Fixture::new().await;
    let job = fixture.coordinator().await.once("job").retention(Duration::from_secs(1));
    let first = job.occurrence("1");
    let second = job.occurrence("2");
    first.run(async |_| std::io::Result::Ok("")).await.unwrap().unwrap();
    let record = path(&fixture.leases("once").await[0]);
    let running = second.run(async |_| {
        fixture.api().set_quota_full(&fixture.namespace, true).await;
        std::io::Result::Ok("")
    });
    let (done, ()) = tokio::join!(soon(running), async {
        until(async || fixture.leases("once").await.iter().all(|lease| path(lease) != record)).await;
        fixture.api().set_quota_full(&fixture.namespace, false).await;
    });
    assert!(done.unwrap().unwrap().ran_here());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_idle_session_removes_the_entries_of_a_deleted_session() {
    let fixture = Fixture::new().await;
    let dead = fixture.connect(fixture.via_proxy(), HOUR).await;
    let _idle = fixture.connect(fixture.direct(), TTL).await;
    let _held = join_all((0..40).map(async |name| dead.mutex(name.to_string()).lock().await.unwrap())).await;
    fixture.proxy.cut();
    fixture.delete(&fixture.session_of(&dead).await).await;
    until(async || fixture.leases("locks").await.is_empty()).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_edits_do_not_keep_a_dead_session_alive() {
    let fixture = Fixture::new().await;
    let dead = fixture.connect(fixture.via_proxy(), TTL).await;
    let waiter = fixture.coordinator().await;
    let (_guard, waiting) = busy_lock("a", &dead, &waiter).await;
    let session = KubernetesServer::leases_path(&fixture.namespace) + &path(&fixture.session_of(&dead).await);
    fixture.proxy.cut();
    until(async || {
        sleep(TTL / 8).await;
        let edit = json!({"metadata": {"labels": {"scan": random_id().unwrap()}}});
        fixture.api().try_send("PATCH", &session, edit).await.is_err()
    })
    .await;
    assert!(granted(waiting).await.is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn try_lock_for_takes_over_from_a_dead_holder_when_a_waiter_cancels() {
    let fixture = Fixture::new().await;
    let _held = fixture.connect(fixture.via_proxy(), TTL).await.mutex("a").lock().await.unwrap();
    fixture.proxy.cut();
    sleep(OVERDUE).await;
    let waiting = spawn_lock(fixture.coordinator().await.mutex("a"));
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("a");
    until_queued(&coordinator, "a", 2).await;
    let (tried, ()) = tokio::join!(mutex.try_lock_for(TTL / 4), async {
        sleep(TTL / 8).await;
        waiting.abort();
    });
    assert!(tried.unwrap().is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_edits_between_listings_do_not_keep_a_dead_session_alive() {
    let fixture = Fixture::new().await;
    let dead = fixture.connect(fixture.via_proxy(), TTL).await;
    let waiter = fixture.connect(fixture.via_gateway(), HOUR).await;
    let (_guard, waiting) = busy_lock("a", &dead, &waiter).await;
    let session = KubernetesServer::leases_path(&fixture.namespace) + &path(&fixture.session_of(&dead).await);
    fixture.proxy.cut();
    fixture.gateway.drop_events(true);
    until(async || {
        sleep(TTL / 3).await;
        let edit = json!({"metadata": {"labels": {"scan": random_id().unwrap()}}});
        let edited = fixture.api().try_send("PATCH", &session, edit).await;
        fixture.gateway.end_watches_with("end");
        edited.is_err()
    })
    .await;
    assert!(granted(waiting).await.is_held());
}
