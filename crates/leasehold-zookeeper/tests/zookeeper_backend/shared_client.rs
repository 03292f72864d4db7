//! Sessions over a ZooKeeper client supplied by the application.

use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendErrorKind, Liveness, LockBackend, QueueScope};
use leasehold_core::interop::ClientLayout;
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::{spawn_lock, until, until_listed, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::ZooKeeperBackend;
use zookeeper_client::{Acls, Client, CreateMode, SessionState};

use crate::fixture::*;
use leasehold_testkit::conformance::record_behaviours;

#[tokio::test]
async fn closing_removes_only_nodes_created_by_leasehold() {
    let _cited = record_behaviours("zookeeper", &[71]);
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let client = Client::connector().with_session_timeout(TTL).connect(&endpoint).await.unwrap();
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    let own_node = format!("/own-{}", ids.next());
    client.create(&own_node, b"", &ephemeral).await.unwrap();

    let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
    let session = backend.open_session(options(&ns)).await.unwrap();
    assert_eq!(session.ttl(), TTL);
    assert_eq!(session.id(), client.session_id().to_string());

    let path = lock(&ns, "a");
    let queue = session.queue(&path);
    let x = ids.next();
    let y = ids.next();
    enqueue_exclusive(&*queue, x).await;
    enqueue_exclusive(&*queue, y).await;
    withdraw(&*queue, y).await;

    session.close().await;
    assert_eq!(session.liveness().current(), Liveness::Lost(LossReason::ShutDown));
    assert_eq!(client.list_children(&format!("/{path}")).await.unwrap(), Vec::<String>::new());
    assert!(client.check_stat(&own_node).await.unwrap().is_some());
    assert_eq!(client.state(), SessionState::SyncConnected);

    // Dropping a session does the same in the background.
    let session = backend.open_session(options(&ns)).await.unwrap();
    enqueue(&*session.queue(&path), &ids).await;
    drop(session);
    soon(async { while !client.list_children(&format!("/{path}")).await.unwrap().is_empty() {} }).await;
    assert!(client.check_stat(&own_node).await.unwrap().is_some());
}

/// On the server, a single session owns the nodes of both coordinators and of the application.
#[tokio::test]
async fn coordinators_sharing_a_client_do_not_remove_each_others_entries() {
    const TTL: Duration = Duration::from_secs(15);
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let client = Client::connector().with_session_timeout(TTL).connect(&endpoint).await.unwrap();

    let directory = |layout| format!("/app-{}/{layout}", ns.as_str());
    let mutexes_of_a_new_coordinator = async || {
        let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
        let coordinator = Coordinator::builder(backend).namespace(ns.clone()).connect().await.unwrap();
        let foreign = |layout| {
            (coordinator.at(layout, directory(layout)).mutex().unwrap(), coordinator.admin().layout(layout))
        };
        [
            (coordinator.mutex("a"), coordinator.admin()),
            foreign(ClientLayout::Curator),
            foreign(ClientLayout::Kazoo),
        ]
    };

    let first = mutexes_of_a_new_coordinator().await;
    let second = mutexes_of_a_new_coordinator().await;
    let mut queues = Vec::new();
    for ((first, admin), (second, _)) in first.iter().zip(second) {
        let guard = first.lock().await.unwrap();
        let waiting = spawn_lock(second);
        until_listed(admin.clone(), first.name(), 2).await;
        queues.push((guard, waiting));
    }

    // The application also contends by itself, with a node in kazoo's format.
    let kazoo = directory(ClientLayout::Kazoo);
    let own_node = format!("{kazoo}/0f8fad5bd9cb469fa16570867728950e__lock__");
    client
        .create(&own_node, b"", &CreateMode::EphemeralSequential.with_acls(Acls::anyone_all()))
        .await
        .unwrap();

    let last_changes = async || {
        let mut zxids = Vec::new();
        for path in [&format!("/{}", lock(&ns, "a")), &directory(ClientLayout::Curator), &kazoo] {
            zxids.push(client.check_stat(path).await.unwrap().unwrap().pzxid);
        }
        zxids
    };
    let before = last_changes().await;
    // An entry without an owner would be removed within this time.
    tokio::time::sleep(TTL).await;
    assert_eq!(last_changes().await, before, "no node is removed or created");

    for (guard, waiting) in queues {
        guard.release().await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_zero_tick_is_rejected() {
    let client = Client::connector().connect(&server().await.endpoint()).await.unwrap();
    let backend = ZooKeeperBackend::from_client(client).tick(Duration::ZERO);
    let opened = backend.open_session(options(&namespace())).await;
    assert_eq!(kind(opened.map(drop)), BackendErrorKind::InvalidConfig);
}

#[tokio::test]
async fn nodes_created_through_an_authenticated_client_are_private() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let client = Client::connector().with_auth("digest", b"app:secret").connect(&endpoint).await.unwrap();
    let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
    let session = backend.open_session(options(&ns)).await.unwrap();
    let path = lock(&ns, "a");
    enqueue_exclusive(&*session.queue(&path), ids.next()).await;

    // A session over a supplied client creates only queue nodes, so opening may succeed.
    let stranger = Client::connector().connect(&endpoint).await.unwrap();
    let stranger = ZooKeeperBackend::from_client(stranger).tick(TICK);
    let stranger = match stranger.open_session(options(&ns)).await {
        Ok(stranger) => stranger,
        // Since 3.8.4, `exists` requires read permission on the node.
        Err(error) => return assert_eq!(error.kind(), BackendErrorKind::PermissionDenied, "{error}"),
    };

    let elsewhere = stranger.queue(&lock(&ns, "b"));
    let theirs = stranger.queue(&path);
    assert_eq!(kind(theirs.view(QueueScope::Whole, &mut |_| {}).await), BackendErrorKind::PermissionDenied);
    for queue in [theirs, elsewhere] {
        let entered = queue.enqueue(entry(ids.next())).await;
        assert_eq!(kind(entered), BackendErrorKind::PermissionDenied);
    }
}

/// With the default tick of 2 s, the deadline must not lag by two ticks at the start.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_healthy_session_gets_no_expiry_warning() {
    let endpoint = server().await.endpoint();
    let holds = [6, 8].map(Duration::from_secs).map(async |ttl| {
        let client = Client::connector().with_session_timeout(ttl).connect(&endpoint).await.unwrap();
        let backend = ZooKeeperBackend::from_client(client);
        let coordinator = Coordinator::builder(backend).namespace(namespace()).connect().await.unwrap();
        let guard = coordinator.mutex("a").lock().await.unwrap();
        assert!(tokio::time::timeout(ttl, guard.expiring(ttl)).await.is_err(), "warned with TTL {ttl:?}");
    });
    futures::future::join_all(holds).await;
}

/// The client's task is cancelled when its runtime shuts down, so every request fails immediately.
#[tokio::test]
async fn shutting_down_the_client_runtime_does_not_block_the_driver() {
    let endpoint = server().await.endpoint();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let client = runtime.spawn(async move { Client::connector().connect(&endpoint).await });
    let backend = ZooKeeperBackend::from_client(client.await.unwrap().unwrap()).tick(TICK);
    let coordinator = Coordinator::builder(backend).namespace(namespace()).connect().await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let waiting = spawn_lock(coordinator.mutex("a"));
    until_queued(&coordinator, "a", 2).await;
    tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    soon(guard.lost()).await;
    let _ = soon(coordinator.shutdown(Duration::ZERO)).await;
    assert!(soon(waiting).await.unwrap().is_err());
    let memory = soon(leasehold::connect("memory://")).await.unwrap();
    soon(memory.mutex("a").with(async |_| ())).await.unwrap();
}

/// Each session alone is within the budget. Together they would keep the client from reconnecting.
#[tokio::test]
async fn sessions_on_the_same_client_share_one_watch_budget() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let proxy = Proxy::start(&endpoint).await;
    let client = Client::connector().with_session_timeout(TTL).connect(&proxy.endpoint()).await.unwrap();

    let mut sessions = Vec::new();
    let mut waits = tokio::task::JoinSet::new();
    for _ in 0..2 {
        let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
        let session = backend.open_session(options(&ns)).await.unwrap();
        for name in 0..230 {
            let queue = session.queue(&lock(&ns, &format!("{name:0>250}")));
            let attempt = enqueue(&*queue, &ids).await;
            waits.spawn(async move { queue.wait(QueueScope::Whole, entry_target(attempt)).await });
        }
        sessions.push(session);
    }

    proxy.cut();
    proxy.heal();
    let queue = sessions[0].queue(&lock(&ns, "other"));
    assert_eq!(soon(retry_transient(|| queue.entries())).await, []);
    assert!(waits.try_join_next().is_none(), "all waiters are still waiting");
}

/// The application's session stays open, so an entry that we failed to delete would never expire.
#[tokio::test]
async fn closing_retries_a_deletion_after_a_disconnection() {
    let endpoint = server().await.endpoint();
    let proxy = Proxy::start(&endpoint).await;
    let ns = namespace();
    let path = lock(&ns, "a");
    let client = raw_client(&proxy.endpoint()).await;
    let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
    let session = backend.open_session(options(&ns)).await.unwrap();
    enqueue(&*session.queue(&path), &AttemptIds::new().unwrap()).await;

    proxy.hold_requests();
    assert!(stays_pending(&mut session.close()).await);
    proxy.reset();
    proxy.heal();

    let other = open(&endpoint, &ns).await;
    until(async || attempts(&*other.queue(&path)).await.is_empty()).await;
    assert!(!client.state().is_terminated());
}
