//! A mutex shared with the locks of the `zookeeper-client` crate, as the migration guide describes.

use std::pin::pin;

use leasehold::ErrorKind;
use leasehold::interop::ClientLayout;
use leasehold_testkit::is_busy;
use zookeeper_client::{Acls, Client, LockClient, LockPrefix};

use super::fixture::*;

/// Acquires the lock that `zookeeper-client` shares with Curator's mutex.
async fn curator_lock<'a>(client: &'a Client, path: &str) -> LockClient<'a> {
    let prefix = LockPrefix::new_curator(path, "lock-").unwrap();
    client.lock(prefix, b"", Acls::anyone_all()).await.unwrap()
}

/// Returns `true` if `client` watches `node`, which is how a waiter waits for its predecessor.
async fn is_watching(client: &Client, node: &str) -> bool {
    let session = format!("0x{:x}", client.session_id().0);
    // Each path is followed by the sessions that watch it, indented.
    let watches = server().await.four_letter("wchp").await;
    let after_node = watches.lines().skip_while(|line| *line != node).skip(1);
    after_node.take_while(|line| line.starts_with('\t')).any(|line| line.trim() == session)
}

#[tokio::test]
async fn a_lock_with_the_curator_prefix_excludes_leasehold() {
    let endpoint = server().await.endpoint();
    let path = path();
    let ours = coordinator(&endpoint).await;
    let theirs = raw_client(&endpoint).await;
    directory(&theirs, &path).await;
    let mutex = ours.at(ClientLayout::Curator, &path).mutex().unwrap();

    let lock = soon(curator_lock(&theirs, &path)).await;
    assert!(is_busy(soon(mutex.try_lock()).await));

    drop(lock);
    let guard = soon(mutex.lock()).await.unwrap();
    soon(guard.release()).await.unwrap();
}

#[tokio::test]
async fn leasehold_excludes_a_lock_with_the_curator_prefix() {
    let endpoint = server().await.endpoint();
    let path = path();
    let ours = coordinator(&endpoint).await;
    let theirs = raw_client(&endpoint).await;
    directory(&theirs, &path).await;
    let mutex = ours.at(ClientLayout::Curator, &path).mutex().unwrap();

    let guard = soon(mutex.lock()).await.unwrap();
    let nodes = children(&theirs, &path).await;
    assert_eq!(nodes.len(), 1, "{nodes:?}");
    let our_node = format!("{path}/{}", nodes[0]);

    // The watch proves that the client has read the queue and decided to wait for our node.
    let mut waiting = pin!(curator_lock(&theirs, &path));
    tokio::select! {
        biased;
        _ = &mut waiting => panic!("both clients hold the lock"),
        () = until(async || is_watching(&theirs, &our_node).await) => {}
    }

    soon(guard.release()).await.unwrap();
    let _lock = soon(waiting).await;
    assert!(is_busy(soon(mutex.try_lock()).await));
}

/// The client only counts nodes that match its prefix, so it overlooks ours. leasehold can't
/// prevent that, but it doesn't grant the lock while the client's node exists.
#[tokio::test]
async fn a_lock_with_another_prefix_ignores_leasehold_and_is_reported() {
    let endpoint = server().await.endpoint();
    let path = path();
    let ours = coordinator(&endpoint).await;
    let theirs = raw_client(&endpoint).await;
    directory(&theirs, &path).await;
    let mutex = ours.at(ClientLayout::Curator, &path).mutex().unwrap();

    let guard = soon(mutex.lock()).await.unwrap();
    let shared_prefix = format!("{path}/n-");
    let prefix = LockPrefix::new_shared(&shared_prefix).unwrap();
    let lock = soon(theirs.lock(prefix, b"", Acls::anyone_all())).await.unwrap();
    soon(guard.release()).await.unwrap();

    let (_, their_node) = lock.lock_path().rsplit_once('/').unwrap();
    let error = soon(mutex.try_lock()).await.map(drop).unwrap_err();
    assert_error(&error, ErrorKind::Corrupt, &path, their_node);
}
