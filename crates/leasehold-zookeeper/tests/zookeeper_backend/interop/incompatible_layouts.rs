//! Directories in which the clients would not exclude each other.

use std::time::Duration;

use leasehold::ErrorKind;
use leasehold::admin::Recipe;
use leasehold::interop::ClientLayout;
use leasehold_fixtures::{spawn_lock, until};
use leasehold_testkit::is_busy;
use tokio::time::sleep;

use super::fixture::*;
use super::peer::Peer;

const CURATOR_NODE: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000000";
const KAZOO_NODE: &str = "0f8fad5bd9cb469fa16570867728950e__lock__0000000000";
const NATIVE_NODE: &str = "00000000000000070000000000000001-x-0000000000";

#[tokio::test]
async fn a_foreign_node_is_named_in_the_error_and_no_entry_leaks() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;

    for (layout, foreign_node) in [
        (ClientLayout::Curator, KAZOO_NODE),
        (ClientLayout::Curator, NATIVE_NODE),
        (ClientLayout::Curator, "settings"),
        (ClientLayout::Curator, "_c_0f8fad5b-d9cb-469f-a165-70867728950e-__READ__0000000000"),
        (ClientLayout::Kazoo, CURATOR_NODE),
        (ClientLayout::Kazoo, NATIVE_NODE),
        (ClientLayout::Kazoo, "0f8fad5bd9cb469fa16570867728950e__rlock__0000000000"),
        (ClientLayout::Kazoo, "somebody__lock__0000000000"),
    ] {
        let path = path();
        directory(&outside, &path).await;
        create_foreign_node(&outside, &path, foreign_node).await;

        let mutex = ours.at(layout, &path).mutex().unwrap();
        for error in
            [mutex.lock().await.map(drop).unwrap_err(), mutex.try_lock().await.map(drop).unwrap_err()]
        {
            assert_error(&error, ErrorKind::Corrupt, &path, foreign_node);
        }
        assert_eq!(children(&outside, &path).await, [foreign_node]);

        // The lock works once the foreign node is deleted.
        outside.delete(&format!("{path}/{foreign_node}"), None).await.unwrap();
        mutex.lock().await.unwrap().release().await.unwrap();
    }
}

/// The leases of kazoo's semaphore are ephemeral nodes that its other recipes ignore.
#[tokio::test]
async fn an_ignored_leaf_only_keeps_a_lock_from_being_called_free_if_it_is_ephemeral() {
    const LEASE: &str = "0f8fad5bd9cb469fa16570867728950e";
    let endpoint = server().await.endpoint();
    let admin = coordinator(&endpoint).await.admin().layout(ClientLayout::Kazoo);
    let outside = raw_client(&endpoint).await;
    let path = path();
    directory(&outside, &format!("{path}/settings")).await;
    assert!(admin.contenders(Recipe::Mutex, &path).await.unwrap().is_empty());

    create_foreign_node(&outside, &path, LEASE).await;

    let listed = admin.contenders(Recipe::Mutex, &path).await.unwrap_err();
    let released = admin.force_release(Recipe::Mutex, &path, "me").await.unwrap_err();
    for error in [listed, released] {
        assert_error(&error, ErrorKind::Corrupt, &path, LEASE);
    }
}

#[tokio::test]
async fn a_held_curator_semaphore_is_not_called_free_in_the_kazoo_layout() {
    let ours = coordinator(&server().await.endpoint()).await;
    let admin = ours.admin().layout(ClientLayout::Kazoo);
    let path = path();
    let permit = ours.at(ClientLayout::Curator, &path).semaphore(2).unwrap().acquire().await.unwrap();

    let error = admin.contenders(Recipe::Mutex, &path).await.unwrap_err();
    assert_error(&error, ErrorKind::Corrupt, &path, "does not fit this recipe");

    permit.release().await.unwrap();
    until(async || admin.contenders(Recipe::Mutex, &path).await.is_ok_and(|found| found.is_empty())).await;
}

#[tokio::test]
async fn an_entry_is_only_taken_for_the_holder_if_no_foreign_contender_precedes_it() {
    const READER: &str = "0f8fad5bd9cb469fa16570867728950e__rlock__0000000000";
    const WRITER: &str = "1f8fad5bd9cb469fa16570867728950e__lock__0000000001";
    const LATE_READER: &str = "2f8fad5bd9cb469fa16570867728950e__rlock__0000000002";
    let endpoint = server().await.endpoint();
    let admin = coordinator(&endpoint).await.admin().layout(ClientLayout::Kazoo);
    let outside = raw_client(&endpoint).await;
    let path = path();
    directory(&outside, &path).await;
    for node in ["settings", READER, WRITER, LATE_READER] {
        create_foreign_node(&outside, &path, node).await;
    }

    let listed = admin.contenders(Recipe::Mutex, &path).await.unwrap_err();
    let released = admin.force_release(Recipe::Mutex, &path, "me").await.unwrap_err();
    for error in [listed, released] {
        assert_error(&error, ErrorKind::Corrupt, &path, READER);
    }
    assert_eq!(children(&outside, &path).await.len(), 4);

    outside.delete(&format!("{path}/{READER}"), None).await.unwrap();
    assert_eq!(admin.contenders(Recipe::Mutex, &path).await.unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "needs Curator or kazoo"]
async fn nodes_that_kazoo_ignores_are_ignored() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let path = path();
    directory(&outside, &path).await;
    create_foreign_node(&outside, &path, "settings").await;
    let mutex = ours.at(ClientLayout::Kazoo, &path).mutex().unwrap();
    let mut kazoo = Peer::start(ClientLayout::Kazoo, &endpoint).await;
    let guard = mutex.lock().await.unwrap();
    assert_eq!(kazoo.request(&format!("acquire mutex {path} 0")).await, "busy");
    guard.release().await.unwrap();
    assert_eq!(kazoo.request(&format!("acquire mutex {path} 0")).await, "got");
}

#[tokio::test]
#[ignore = "needs Curator or kazoo"]
async fn mixing_curator_and_kazoo_on_one_path_is_rejected() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;

    for (layout, other) in
        [(ClientLayout::Curator, ClientLayout::Kazoo), (ClientLayout::Kazoo, ClientLayout::Curator)]
    {
        let path = path();
        let mut peer = Peer::start(other, &endpoint).await;
        assert_eq!(peer.request(&format!("acquire mutex {path} 0")).await, "got");
        let error = ours.at(layout, &path).mutex().unwrap().lock().await.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error:?}");

        // Different recipes cannot share a path either, if the library names their nodes
        // differently.
        let election = ours.at(other, &path).election().unwrap().value("ours");
        let campaigned = election.try_campaign().await.map(drop);
        match other {
            ClientLayout::Curator => assert_eq!(campaigned.unwrap_err().kind(), ErrorKind::Corrupt),
            _ => assert!(is_busy(campaigned), "kazoo implements an election as a lock"),
        }
    }
}

/// The late client ignores the existing nodes. The holder keeps its lock, but leasehold stops
/// granting it to anyone else.
#[tokio::test]
#[ignore = "needs Curator or kazoo"]
async fn waiters_fail_when_an_incompatible_client_joins_the_queue() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;

    for (layout, other) in
        [(ClientLayout::Curator, ClientLayout::Kazoo), (ClientLayout::Kazoo, ClientLayout::Curator)]
    {
        let path = path();
        let mutex = ours.at(layout, &path).mutex().unwrap();
        let guard = mutex.lock().await.unwrap();
        let waiting = spawn_lock(mutex.clone());
        wait_for_children(&outside, &path, 2).await;

        let mut peer = Peer::start(other, &endpoint).await;
        assert_eq!(
            peer.request(&format!("acquire mutex {path} 0")).await,
            "got",
            "the peer ignores leasehold's node"
        );
        let error = mutex.try_lock().await.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error:?}");

        guard.release().await.unwrap();
        let error = soon(waiting).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error:?}");

        assert_eq!(peer.request(&format!("release mutex {path}")).await, "released");
        soon(mutex.lock()).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs Curator or kazoo"]
async fn a_waiter_fails_if_a_foreign_node_appears() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let path = path();
    let mut curator = Peer::start(ClientLayout::Curator, &endpoint).await;
    assert_eq!(curator.request(&format!("acquire mutex {path} 0")).await, "got");
    let mutex = ours.at(ClientLayout::Curator, &path).mutex().unwrap();
    let waiting = spawn_lock(mutex.clone());
    sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());
    create_foreign_node(&outside, &path, KAZOO_NODE).await;
    assert_eq!(curator.request(&format!("release mutex {path}")).await, "released");
    assert_eq!(soon(waiting).await.unwrap().unwrap_err().kind(), ErrorKind::Corrupt);
    until(async || children(&outside, &path).await == [KAZOO_NODE]).await;
}

#[tokio::test]
async fn unsupported_layout_or_recipe_is_rejected() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let path = path();
    let mutex = ours.at(ClientLayout::EtcdV3, &path).mutex().map(drop);
    let semaphore = ours.at(ClientLayout::Kazoo, &path).semaphore(3).map(drop);
    for refused in [mutex, semaphore] {
        let error = refused.unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Unsupported, Some(path.as_str())), "{error:?}");
    }
}
