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

use crate::support::*;

/// The time after which a silent session is overdue. The server counts whole seconds.
const OVERDUE: Duration = TTL.saturating_add(Duration::from_secs(2));

/// kubernetes#23731, #44887 and #47671
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_holder_with_hanging_renewals_is_told_before_a_waiter_with_a_shorter_ttl_is_granted() {
    let place = Place::new().await;
    let holder = place.connect(place.via_proxy(), TTL * 3).await;
    let waiter = place.connect(place.direct(), TTL).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    place.proxy.black_hole();
    let next = granted(waiting).await;
    assert!(!guard.is_held() && next.fencing_token() > guard.fencing_token());
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    assert_eq!(place.leases("session").await.len(), 1);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_observer_that_sees_no_renewals_removes_no_living_session() {
    let place = Place::new().await;
    let holder = place.connect(place.direct(), TTL).await;
    let waiter = place.connect(place.via_gateway(), HOUR).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    let deletion = place.gateway.catch(&["DELETE", "leasehold-session"]);
    place.gateway.drop_events(true);
    assert!(soon(deletion).await.deliver().await.contains("409"));
    assert_kept(&guard, TTL).await;
    assert!(!waiting.is_finished());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn the_first_try_of_a_new_session_outwaits_a_dead_holder() {
    let place = Place::new().await;
    let dead = place.connect(place.via_proxy(), TTL).await;
    let _held = (
        join_all(["a", "b", "c"].map(async |name| dead.mutex(name).lock().await.unwrap())).await,
        dead.rw_lock("a").write().await.unwrap(),
        dead.semaphore("a", 1).acquire().await.unwrap(),
        dead.election("a").campaign().await.unwrap(),
    );
    place.proxy.cut();
    sleep(OVERDUE).await;

    let node = place.node().await;
    assert!(!is_busy(node.mutex("free").try_lock().await));
    assert_eq!(place.leases("session").await.len(), 2, "a free lock waits for no expiry");

    let granted = tokio::join!(
        async { !is_busy(node.mutex("a").try_lock().await) },
        async { !is_busy(node.mutex("b").try_lock_for(TTL / 2).await) },
        async { !is_busy(node.mutex("c").cohort(Default::default()).try_lock().await) },
        async { !is_busy(node.rw_lock("a").try_read().await) },
        async { !is_busy(node.semaphore("a", 1).try_acquire().await) },
        async { !is_busy(node.election("a").try_campaign().await) },
    );
    assert_eq!(<[bool; 6]>::from(granted), [true; 6]);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_wrong_clock_of_the_server_ends_no_session() {
    let place = Place::new().await;
    let holder = place.connect(place.direct(), TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    for time in ["2001-01-01T00:00:00Z", "2101-01-01T00:00:00Z"] {
        let session = place.session_of(&holder).await;
        let mut fields = session["metadata"]["managedFields"].clone();
        // The server ignores a change of the time alone.
        fields[0]["time"] = time.into();
        place
            .edit(&session, json!({"managedFields": fields, "labels": {"edit": random_id().unwrap()}}))
            .await;
        assert!(is_busy(place.node().await.mutex("a").try_lock().await));
    }
    assert_kept(&guard, TTL).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn sessions_that_were_never_closed_do_not_pile_up() {
    let place = Place::new().await;
    let backend =
        KubernetesBackend::new(KubernetesConfig::new(&place.namespace).kubeconfig(place.direct())).unwrap();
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

    let _nodes = (place.node().await, place.node().await);
    assert_eq!(place.leases("session").await.len(), 2);
}

/// The remover has a wrong clock, and is paused before its mark or before its deletion.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_idle_session_that_locks_during_its_removal_gives_no_second_holder() {
    for method in ["PATCH", "DELETE"] {
        let place = Place::new().await;
        let idle = place.connect(place.via_proxy(), HOUR).await;
        let session = place.session_of(&idle).await;
        let mut fields = session["metadata"]["managedFields"].clone();
        fields[0]["time"] = "2001-01-01T00:00:00Z".into();
        place
            .edit(&session, json!({"managedFields": fields, "labels": {"edit": random_id().unwrap()}}))
            .await;

        let caught = place.gateway.catch(&[method, &path(&session)]);
        let (remover, guard) = tokio::join!(place.connect(place.via_gateway(), HOUR), async {
            let _paused = soon(caught).await;
            let guard = idle.mutex("a").lock().await.unwrap();
            place.proxy.black_hole();
            guard
        });
        assert!(is_busy(remover.mutex("a").try_lock().await) && guard.is_held(), "{method}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_quota_that_dead_holders_have_filled_heals() {
    let place = Place::new().await;
    let guard = place.connect(place.via_proxy(), TTL).await.mutex("a").lock().await.unwrap();
    place.api().set_quota_full(&place.namespace, true).await;
    place.proxy.cut();
    let (next, ()) = tokio::join!(place.node(), async {
        until(async || place.leases("session").await.is_empty()).await;
        assert!(!guard.is_held());
        place.api().set_quota_full(&place.namespace, false).await;
    });
    soon(next.mutex("a").lock()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_quota_that_expired_records_have_filled_heals() {
    let place = Place::new().await;
    let job = place.node().await.once("job").retention(Duration::from_secs(1));
    let first = job.occurrence("1");
    let second = job.occurrence("2");
    first.run(async |_| std::io::Result::Ok("")).await.unwrap().unwrap();
    let record = path(&place.leases("once").await[0]);
    let running = second.run(async |_| {
        place.api().set_quota_full(&place.namespace, true).await;
        std::io::Result::Ok("")
    });
    let (done, ()) = tokio::join!(soon(running), async {
        until(async || place.leases("once").await.iter().all(|lease| path(lease) != record)).await;
        place.api().set_quota_full(&place.namespace, false).await;
    });
    assert!(done.unwrap().unwrap().ran_here());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_idle_session_removes_the_entries_of_a_deleted_session() {
    let place = Place::new().await;
    let dead = place.connect(place.via_proxy(), HOUR).await;
    let _idle = place.connect(place.direct(), TTL).await;
    let _held = join_all((0..40).map(async |name| dead.mutex(name.to_string()).lock().await.unwrap())).await;
    place.proxy.cut();
    place.delete(&place.session_of(&dead).await).await;
    until(async || place.leases("locks").await.is_empty()).await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_edits_do_not_keep_a_dead_session_alive() {
    let place = Place::new().await;
    let dead = place.connect(place.via_proxy(), TTL).await;
    let waiter = place.node().await;
    let (_guard, waiting) = busy_lock("a", &dead, &waiter).await;
    let session = KubernetesServer::leases_path(&place.namespace) + &path(&place.session_of(&dead).await);
    place.proxy.cut();
    until(async || {
        sleep(TTL / 8).await;
        let edit = json!({"metadata": {"labels": {"scan": random_id().unwrap()}}});
        place.api().try_send("PATCH", &session, edit).await.is_err()
    })
    .await;
    assert!(granted(waiting).await.is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_try_outwaits_a_dead_holder_behind_a_waiter_that_gives_up() {
    let place = Place::new().await;
    let _held = place.connect(place.via_proxy(), TTL).await.mutex("a").lock().await.unwrap();
    place.proxy.cut();
    sleep(OVERDUE).await;
    let waiting = spawn_lock(place.node().await.mutex("a"));
    let node = place.node().await;
    let mutex = node.mutex("a");
    until_queued(&node, "a", 2).await;
    let (tried, ()) = tokio::join!(mutex.try_lock_for(TTL / 4), async {
        sleep(TTL / 8).await;
        waiting.abort();
    });
    assert!(tried.unwrap().is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_edits_between_listings_do_not_keep_a_dead_session_alive() {
    let place = Place::new().await;
    let dead = place.connect(place.via_proxy(), TTL).await;
    let waiter = place.connect(place.via_gateway(), HOUR).await;
    let (_guard, waiting) = busy_lock("a", &dead, &waiter).await;
    let session = KubernetesServer::leases_path(&place.namespace) + &path(&place.session_of(&dead).await);
    place.proxy.cut();
    place.gateway.drop_events(true);
    until(async || {
        sleep(TTL / 3).await;
        let edit = json!({"metadata": {"labels": {"scan": random_id().unwrap()}}});
        let edited = place.api().try_send("PATCH", &session, edit).await;
        place.gateway.end_watches_with("end");
        edited.is_err()
    })
    .await;
    assert!(granted(waiting).await.is_held());
}
