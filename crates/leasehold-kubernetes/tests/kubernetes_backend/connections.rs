//! Slow, lost and late requests, and watches that stop.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use kube::config::Kubeconfig;
use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold_fixtures::{spawn_lock, until};
use leasehold_kubernetes::KubernetesBackend;
use leasehold_testkit::is_busy;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// client-go#374
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_pool_of_dead_connections_is_replaced_within_the_ttl() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.via_proxy(), TTL).await;
    let guards =
        join_all((0..16).map(async |name| holder.mutex(name.to_string()).lock().await.unwrap())).await;
    assert!(fixture.proxy.connections() > 6, "more connections than renewals within a TTL");
    fixture.proxy.hold_replies();
    assert_held_for(&guards[0], TTL * 2).await;
}

/// controller-runtime#3092
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn stuck_requests_do_not_block_renewals_or_releases() {
    let fixture = Fixture::new().await;
    let url = format!(
        "kubernetes://{}?request_timeout=1h&kubeconfig={}",
        fixture.namespace,
        fixture.via_gateway().display()
    );
    let coordinator = leasehold::builder(&url).unwrap().ttl(TTL).connect().await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let register = coordinator.register("r");
    let _stuck: Vec<_> = (0..100).map(|_| fixture.gateway.catch(&["registers-r"])).collect();
    tokio::select! {
        _ = join_all((0..100).map(|_| register.read())) => panic!("the reads are stuck"),
        released = async {
            assert_held_for(&guard, TTL * 2).await;
            soon(guard.release()).await
        } => released.unwrap(),
    }
}

/// gardener#7625
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lock_survives_slow_renewals() {
    let fixture = Fixture::new().await;
    let guard = fixture.connect(fixture.via_gateway(), TTL).await.mutex("a").lock().await.unwrap();
    let delays = (0..100).map(async |_| {
        let _renewal = fixture.gateway.catch(&["PATCH"]).await;
        sleep(TTL / 4).await;
    });
    tokio::select! {
        _ = join_all(delays) => panic!("too many renewals"),
        () = assert_held_for(&guard, TTL * 2) => {}
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_delayed_create_request_cannot_revive_a_released_lock() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_gateway(), HOUR).await;
    let creation = fixture.gateway.catch(&["POST"]);
    let locking = spawn_lock(coordinator.mutex("a"));
    let mut creation = soon(creation).await;
    creation.answer("504 Gateway Timeout");
    granted(locking).await.release().await.unwrap();
    assert!(creation.deliver().await.contains("409"));
    assert!(!is_busy(fixture.coordinator().await.mutex("a").try_lock().await));
}

/// A repeated compare-and-set would report a conflict, and the counter would add again.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn kube_does_not_retry_a_write_after_a_504() {
    let fixture = Fixture::new().await;
    let own = fixture.connect(fixture.via_gateway(), HOUR).await;
    let client = kube::Client::try_from(Kubeconfig::read_from(fixture.via_gateway()).unwrap()).unwrap();
    let backend = KubernetesBackend::from_client(client, &fixture.namespace).unwrap();
    for (name, coordinator) in
        [("own", own), ("shared", Coordinator::builder(backend).connect().await.unwrap())]
    {
        coordinator.mutex(name).lock().await.unwrap().release().await.unwrap();
        let counter = coordinator.counter(name);
        let write = fixture.gateway.catch(&["POST"]);
        let _ = tokio::join!(counter.add(1), async {
            let mut write = soon(write).await;
            write.deliver().await;
            write.answer("504 Gateway Timeout");
        });
        assert_eq!(counter.read().await.unwrap(), 1, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_429_is_retried_and_a_proxy_404_does_not_lose_the_lock() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_gateway(), TTL).await;
    let creation = fixture.gateway.catch(&["POST"]);
    let locking = spawn_lock(coordinator.mutex("a"));
    soon(creation).await.answer_with("429 Too Many Requests", "Too many requests, please try again later.\n");
    let refused_at = Instant::now();
    let guard = granted(locking).await;
    assert!(refused_at.elapsed() >= Duration::from_secs(1), "Retry-After is obeyed");
    soon(fixture.gateway.catch(&["PATCH"])).await.answer("404 Not Found");
    assert_held_for(&guard, TTL).await;
    guard.release().await.unwrap();
    assert!(fixture.leases("locks").await.is_empty(), "a 429 needs no tombstone");
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_watch_is_replaced_after_a_410_inside_the_stream() {
    let fixture = Fixture::new().await;
    let holder = fixture.coordinator().await;
    let waiter = fixture.connect(fixture.via_gateway(), HOUR).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    fixture
        .gateway
        .end_watches_with(r#"{"type":"ERROR","object":{"kind":"Status","reason":"Expired","code":410}}"#);
    guard.release().await.unwrap();
    assert!(granted(waiting).await.is_held());
}

/// A watch from a future version behaves in this way.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_watch_that_misses_renewals_is_replaced() {
    let fixture = Fixture::new().await;
    let _coordinator = fixture.connect(fixture.via_gateway(), TTL).await;
    let next_watch = fixture.gateway.catch(&["watch=true"]);
    fixture.gateway.end_watches_with("");
    soon(next_watch).await;
}

/// kubernetes#107457: the API server keeps running, with a cache from the future.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn exclusion_holds_after_restoring_etcd_under_a_running_api_server() {
    let fixture = Fixture::new().await;
    fixture.servers.retire();
    let holder = fixture.connect(fixture.direct(), TTL * 4).await;
    let waiter = fixture.connect(fixture.direct(), TTL * 4).await;

    fixture.servers.1.back_up().await;
    for _ in 0..20 {
        holder.mutex("a").lock().await.unwrap().release().await.unwrap();
    }
    let forgotten = holder.mutex("a").lock().await.unwrap();

    fixture.servers.1.restore().await;
    fixture.servers.1.restart().await;
    soon(forgotten.lost()).await;
    until(async || waiter.register("r").read().await.is_ok()).await;

    // The revisions pass the cache's revision during these rounds.
    for _ in 0..12 {
        let guard = soon(holder.mutex("a").lock()).await.unwrap();
        let mut waiting = spawn_lock(waiter.mutex("a"));
        assert!(timeout(TTL / 3, &mut waiting).await.is_err() && guard.is_held(), "two holders");
        drop(guard);
        drop(granted(waiting).await);
    }
}

/// The server replays the forgotten events up to its cache's revision and skips the new ones up to
/// that point. As a result, the watch misses the holder's creation, and possibly its stamp too,
/// without ever going silent.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn exclusion_holds_when_a_watch_skips_events_after_a_restore() {
    join_all([1, 2].map(async |skipped_writes: u64| {
        let fixture = Fixture::new().await;
        fixture.servers.retire();
        let holder = fixture.coordinator().await;
        let waiter = fixture.coordinator().await;
        let write = async || {
            let lease = fixture.send("POST", "", json!({"metadata": {"generateName": "filler-"}})).await;
            lease["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap()
        };

        fixture.servers.1.back_up().await;
        let mut forgotten = 0;
        for _ in 0..20 {
            forgotten = holder.register("r").write("").await.unwrap();
        }

        fixture.servers.1.restore().await;
        fixture.servers.1.restart().await;
        until(async || fixture.api().try_send("GET", "/api/v1/namespaces", Value::Null).await.is_ok()).await;
        until(async || waiter.register("r").read().await.is_ok()).await;

        while write().await < forgotten - skipped_writes {}
        waiter.admin().names(Recipe::Mutex, "").await.unwrap();
        sleep(Duration::from_millis(50)).await;

        let guard = soon(holder.mutex("a").lock()).await.unwrap();
        assert!(timeout(TTL / 2, waiter.mutex("a").lock()).await.is_err(), "two holders: {skipped_writes}");
        assert!(guard.is_held());
    }))
    .await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_slow_auth_plugin_is_not_rerun_on_reconnect() {
    let fixture = Fixture::new().await;
    let runs = fixture.api().dir().join(&fixture.namespace);
    let expiry = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(55));
    let output = json!({"status": {"token": "app", "expirationTimestamp": expiry.to_string()}});
    // The authentication service fails after the first run.
    let script = r#"echo >>"$0"; sleep 2; [ "$(wc -l <"$0")" = 1 ] && echo "$1""#;
    let user = json!({"exec": {"command": "sh", "args": ["-c", script, runs, output.to_string()]}});
    let kubeconfig = fixture.api().kubeconfig_with(&format!("https://{}", fixture.proxy.endpoint()), user);
    let guard = fixture.connect(kubeconfig, TTL).await.mutex("a").lock().await.unwrap();
    fixture.proxy.cut();
    sleep(Duration::from_secs(1)).await;
    fixture.proxy.heal();
    assert_held_for(&guard, TTL * 3 / 2).await;
    assert_eq!(std::fs::read(runs).unwrap().len(), 1);
}
