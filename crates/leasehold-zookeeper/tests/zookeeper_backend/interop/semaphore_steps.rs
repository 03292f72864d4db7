//! Interruptions of the two steps of Curator's semaphore: the gate lock and the permit.

use std::time::Duration;

use leasehold::{ErrorKind, LossReason};
use leasehold_fixtures::services::end_zookeeper_session;
use leasehold_testkit::is_busy;
use tokio::time::sleep;

use super::fixture::*;
use super::semaphores::{CURATOR, SharedSemaphore, waiting};

#[tokio::test]
#[ignore = "needs Curator"]
async fn cancelling_between_the_gate_lock_and_the_permit_leaks_no_nodes() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, outside } = SharedSemaphore::new(1).await;
    assert_eq!(peer.request(&format!("acquire semaphore-1 {path} 0")).await, "got");

    // Cancel the holder of the gate lock and its successor, in both orders.
    for first in [0, 1] {
        let mut both = [waiting(&semaphore), waiting(&semaphore)];
        wait_for_semaphore_nodes(&outside, &path, 2, 1).await;
        both[first].abort();
        wait_for_semaphore_nodes(&outside, &path, 1, 1).await;
        both[1 - first].abort();
        wait_for_semaphore_nodes(&outside, &path, 0, 1).await;
        for dropped in &mut both {
            assert!(dropped.await.unwrap_err().is_cancelled());
        }
    }

    assert!(is_busy(semaphore.try_acquire_for(Duration::from_secs(2)).await));
    wait_for_semaphore_nodes(&outside, &path, 0, 1).await;

    assert_eq!(peer.request(&format!("release semaphore-1 {path}")).await, "released");
    semaphore.try_acquire().await.expect("the permit is free").release().await.unwrap();
    wait_for_semaphore_nodes(&outside, &path, 0, 0).await;
    interop.add_acquisitions(2);
}

#[tokio::test]
async fn cancellation_at_any_moment_leaves_no_node() {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let path = path();
    let semaphore = ours.at(CURATOR, &path).semaphore(1).unwrap();
    semaphore.acquire().await.unwrap().release().await.unwrap();
    let mut cancelled = 0;
    for pause in 0..40 {
        let mut acquiring = Box::pin(semaphore.acquire());
        let granted = tokio::time::timeout(Duration::from_micros(pause * 100), &mut acquiring).await;
        cancelled += u32::from(granted.is_err());
        drop((granted, acquiring));
        wait_for_semaphore_nodes(&outside, &path, 0, 0).await;
    }
    assert!(cancelled > 0);
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn a_peer_that_silently_loses_the_gate_lock_causes_no_deadlock() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, outside } = SharedSemaphore::new(1).await;
    let held = semaphore.acquire().await.unwrap();

    // The peer holds the gate lock and waits with a permit node. Delete its gate lock node, as if
    // its session had expired in a pause before the permit node was created.
    peer.send(&format!("acquire semaphore-1 {path} 20000")).await;
    wait_for_semaphore_nodes(&outside, &path, 1, 2).await;
    let place = children(&outside, &format!("{path}/locks")).await.remove(0);
    outside.delete(&format!("{path}/locks/{place}"), None).await.unwrap();

    let behind = waiting(&semaphore);
    wait_for_semaphore_nodes(&outside, &path, 1, 2).await;

    // If leasehold's waiter had a permit node too, the two waiters would deadlock.
    held.release().await.unwrap();
    assert_eq!(peer.line().await, "got");
    sleep(Duration::from_millis(200)).await;
    assert!(!behind.is_finished());

    assert_eq!(peer.request(&format!("release semaphore-1 {path}")).await, "released");
    soon(behind).await.unwrap().release().await.unwrap();
    interop.add_acquisitions(3);
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn removed_waiter_enqueues_again() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, outside } = SharedSemaphore::new(1).await;
    let held = semaphore.acquire().await.unwrap();
    let first = waiting(&semaphore);
    wait_for_semaphore_nodes(&outside, &path, 1, 1).await;

    let place = children(&outside, &format!("{path}/locks")).await.remove(0);
    peer.send(&format!("acquire semaphore-1 {path} 20000")).await;
    wait_for_semaphore_nodes(&outside, &path, 2, 1).await;
    outside.delete(&format!("{path}/locks/{place}"), None).await.unwrap();
    // The waiter re-enqueues behind the peer, which gets the gate lock and creates a permit node.
    wait_for_semaphore_nodes(&outside, &path, 2, 2).await;

    held.release().await.unwrap();
    assert_eq!(peer.line().await, "got");
    assert!(!first.is_finished());
    assert_eq!(peer.request(&format!("release semaphore-1 {path}")).await, "released");
    let permit = soon(first).await.unwrap();

    // A permit is lost when its node is deleted.
    let node = children(&outside, &format!("{path}/leases")).await.remove(0);
    outside.delete(&format!("{path}/leases/{node}"), None).await.unwrap();
    assert_eq!(soon(permit.lost()).await, LossReason::EntryRemoved);
    interop.add_acquisitions(3);
}

#[tokio::test]
async fn session_expiry_in_either_step_never_grants_an_extra_permit() {
    let endpoint = server().await.endpoint();
    let holder = coordinator(&endpoint).await;
    let path = path();
    let outside = raw_client(&endpoint).await;
    let semaphore = |ours: &leasehold::Coordinator| ours.at(CURATOR, &path).semaphore(1).unwrap();

    let held = semaphore(&holder).acquire().await.unwrap();
    let first = coordinator(&endpoint).await;
    let second = coordinator(&endpoint).await;
    let waits = waiting(&semaphore(&first));
    wait_for_semaphore_nodes(&outside, &path, 1, 1).await;
    let in_line = waiting(&semaphore(&second));
    wait_for_semaphore_nodes(&outside, &path, 2, 1).await;

    let owner = async |directory: &str| {
        let mut nodes = children(&outside, &format!("{path}/{directory}")).await;
        nodes.sort_by(|a, b| a[a.len() - 10..].cmp(&b[b.len() - 10..]));
        let stat = outside.check_stat(&format!("{path}/{directory}/{}", nodes[0])).await.unwrap().unwrap();
        format!("{:#x}", stat.ephemeral_owner)
    };

    // Expire the gate lock holder's session twice. Each waiter re-enqueues with a new session.
    for _ in 0..2 {
        end_zookeeper_session(&endpoint, &owner("locks").await).await.unwrap();
        wait_for_semaphore_nodes(&outside, &path, 2, 1).await;
        assert!(held.is_held() && !waits.is_finished() && !in_line.is_finished());
    }

    // The permit's holder also loses its session, and is notified.
    end_zookeeper_session(&endpoint, &owner("leases").await).await.unwrap();
    assert_eq!(soon(held.lost()).await, LossReason::SessionEnded);
    let permit = soon(waits).await.unwrap();
    assert!(!in_line.is_finished());

    permit.release().await.unwrap();
    soon(in_line).await.unwrap().release().await.unwrap();
    wait_for_semaphore_nodes(&outside, &path, 0, 0).await;
}

#[tokio::test]
async fn foreign_node_in_either_directory_is_named_in_the_error() {
    const CURATOR_LOCK_NODE: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000000";
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;

    for (directory, foreign_node) in [
        ("locks", "0f8fad5bd9cb469fa16570867728950e__lock__0000000000"),
        ("locks", "settings"),
        ("leases", CURATOR_LOCK_NODE),
        ("leases", "settings"),
    ] {
        let path = path();
        let at = format!("{path}/{directory}");
        self::directory(&outside, &at).await;
        create_foreign_node(&outside, &at, foreign_node).await;

        let semaphore = ours.at(CURATOR, &path).semaphore(3).unwrap();
        for error in [
            semaphore.acquire().await.map(drop).unwrap_err(),
            semaphore.try_acquire().await.map(drop).unwrap_err(),
        ] {
            assert_error(&error, ErrorKind::Corrupt, &path, foreign_node);
        }
        assert_eq!(children(&outside, &at).await, [foreign_node]);

        outside.delete(&format!("{at}/{foreign_node}"), None).await.unwrap();
        semaphore.acquire().await.unwrap().release().await.unwrap();
    }
}
