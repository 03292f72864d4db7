//! Server restarts with many held locks, and restricted ACLs.

use std::time::Duration;

use futures::future::join_all;
use leasehold::admin::Recipe;
use leasehold::{Coordinator, Error, ErrorKind, MutexGuard};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use tokio::time::sleep;
use zookeeper_client::{Acls, Client, CreateMode};

use crate::fixture::soon;

async fn connect(server: &ZooKeeperServer) -> Coordinator {
    let url = format!(
        "zookeeper://{}/prod?tick=500ms&ttl=30s&request_timeout=60s&connect_timeout=60s",
        server.endpoint()
    );
    leasehold::connect(&url).await.unwrap()
}

/// Concurrently acquires `count` locks with 250-byte names.
async fn lock_many(coordinator: &Coordinator, count: usize) -> Vec<Result<MutexGuard, Error>> {
    let lock = |number| async move { coordinator.mutex(format!("{number:0>250}")).lock().await };
    join_all((0..count).map(lock)).await
}

/// On reconnect, the client sends at most 128 KiB of watched paths.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn a_session_with_many_locks_survives_a_server_restart() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let coordinator = connect(&server).await;
    let other = connect(&server).await;
    let mut guards: Vec<_> = lock_many(&coordinator, 600).await.into_iter().map(Result::unwrap).collect();

    // Let the holders start watching their entries, as far as the limit allows.
    sleep(Duration::from_secs(2)).await;
    server.restart().await;
    let again = async { while coordinator.mutex("again").try_lock().await.is_err() {} };
    soon(again).await;
    assert!(guards.iter().all(|guard| guard.held().is_held()));

    // The last lock's holder and waiter are still notified.
    let last = guards.pop().unwrap();
    let mutex = other.mutex(last.name());
    assert_eq!(other.admin().ask_to_release(Recipe::Mutex, last.name(), "a test").await.unwrap(), 1);
    assert_eq!(soon(last.asked_to_release()).await, "a test");

    let (next, released) = soon(async { tokio::join!(mutex.lock(), last.release()) }).await;
    released.unwrap();
    next.unwrap().release().await.unwrap();
}

/// A server cannot restart if its log records the end of a session with too many entries.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn locks_per_session_are_capped_so_the_server_can_still_restart() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let coordinator = connect(&server).await;

    let taken = lock_many(&coordinator, 1_000).await;
    let refused: Vec<_> = taken.iter().filter_map(|taken| taken.as_ref().err()).collect();
    assert!((100..400).contains(&refused.len()), "{} refused", refused.len());
    let error = refused[0];
    assert!(refused.iter().all(|error| error.kind() == ErrorKind::TooLarge), "{error}");
    assert!(error.to_string().contains("coordinator.to_builder().connect()"), "{error}");

    let more = coordinator.to_builder().connect().await.unwrap();
    more.mutex("more").lock().await.unwrap().release().await.unwrap();

    // The locks are still held, so the session expires one TTL later, in a single log record that
    // contains all its entries.
    coordinator.shutdown(Duration::ZERO).await.unwrap_err();
    soon(async {
        while !more.admin().names(leasehold::admin::Recipe::Mutex, "").await.unwrap().is_empty() {
            sleep(Duration::from_millis(500)).await;
        }
    })
    .await;

    drop(taken);
    server.kill().await;
    soon(server.restart()).await;
}

#[tokio::test]
async fn namespace_under_a_writable_node_needs_no_write_access_to_the_root() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let connector = Client::connector().with_auth("digest", b"app:pw");
    let client = connector.connect(&server.endpoint()).await.unwrap();
    client.create("/team", b"", &CreateMode::Persistent.with_acls(Acls::creator_all())).await.unwrap();
    client.set_acl("/", &Acls::anyone_read(), None).await.unwrap();
    let refused = Some(ErrorKind::PermissionDenied);
    for (path, expected) in [("team", None), ("team/a/b", None), ("team/prod", None), ("mine", refused)] {
        let url = format!("zookeeper://app:pw@{}/{path}?tick=500ms", server.endpoint());
        let builder = leasehold::builder(&url).unwrap().connect_timeout(leasehold_testkit::TEST_TIMEOUT);
        assert_eq!(builder.connect().await.err().map(|error| error.kind()), expected, "/{path}");
    }
}

/// An application takes a lock per order. Each name leaves a directory until the server removes it.
#[tokio::test]
async fn empty_lock_directories_are_not_listed_and_get_reaped() {
    let options = ServerOptions::default().container_check_interval(Duration::from_secs(1));
    let server = ZooKeeperServer::start(options).await;
    let coordinator = connect(&server).await;
    let guards = lock_many(&coordinator, 500).await;
    for released in join_all(guards.into_iter().map(|guard| guard.unwrap().release())).await {
        released.unwrap();
    }
    assert!(coordinator.admin().names(leasehold::admin::Recipe::Mutex, "").await.unwrap().is_empty());
    let client = Client::connect(&server.endpoint()).await.unwrap();
    leasehold_fixtures::until(async || match client.list_children("/prod/locks").await {
        Err(zookeeper_client::Error::NoNode) => true,
        listed => listed.unwrap().is_empty(),
    })
    .await;
}
