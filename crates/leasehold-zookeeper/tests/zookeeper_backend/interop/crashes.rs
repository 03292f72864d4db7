//! Killed or paused holders.

use std::time::Duration;

use leasehold::interop::ClientLayout;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
use tokio::time::sleep;

use super::fixture::*;
use super::peer::{Peer, start_sharing};

test_with_curator_and_kazoo!(
    lock_passes_from_killed_peer_to_leasehold,
    lock_passes_from_killed_leasehold_to_peer,
    leadership_passes_from_killed_peer_to_leasehold,
    leadership_passes_from_killed_leasehold_to_peer,
    a_paused_holder_loses_its_lock_to_the_other_client,
);

/// The peers' acquisition timeout, in milliseconds.
const PEER_TIMEOUT_MS: u32 = 30_000;

#[tokio::test]
#[ignore = "the process that the tests start"]
async fn worker() -> Result<(), Box<dyn std::error::Error>> {
    leasehold_fixtures::foreign_path_worker::run(async |url| leasehold::connect(url).await).await
}

/// Starts a leasehold process that acquires the lock.
fn contender(endpoint: &str, layout: ClientLayout, path: &str, recipe: &str) -> Worker {
    let url = format!("zookeeper://{endpoint}?ttl={}ms", TTL.as_millis());
    Worker::start_test("interop::crashes::worker", &[&url, &layout.to_string(), path, recipe])
}

/// Starts a leasehold process and waits until it holds the lock.
async fn holder(endpoint: &str, layout: ClientLayout, path: &str, recipe: &str) -> Worker {
    let mut ours = contender(endpoint, layout, path, recipe);
    ours.expect("held").await;
    ours
}

async fn lock_passes_from_killed_peer_to_leasehold(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "mutex").await;
    let ours = coordinator(&endpoint).await;
    let mutex = ours.at(layout, &path).mutex().unwrap();
    assert_eq!(peer.request(&format!("acquire mutex {path} 0")).await, "got");
    let waiting = spawn_lock(mutex);
    peer.worker.kill().await;
    let guard = soon(waiting).await.unwrap().unwrap();
    interop.add_acquisitions(2);
    guard.release().await.unwrap();
}

async fn lock_passes_from_killed_leasehold_to_peer(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "mutex").await;
    let mut ours = holder(&endpoint, layout, &path, "mutex").await;
    assert_eq!(peer.request(&format!("acquire mutex {path} 200")).await, "busy");
    peer.send(&format!("acquire mutex {path} {}", PEER_TIMEOUT_MS)).await;
    ours.kill().await;
    assert_eq!(peer.line().await, "got");
    interop.add_acquisitions(2);
}

async fn leadership_passes_from_killed_peer_to_leasehold(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "election").await;
    let ours = coordinator(&endpoint).await;
    let election = ours.at(layout, &path).election().unwrap().value("ours");
    assert_eq!(peer.request(&format!("stand {path} theirs")).await, "standing");
    assert_eq!(peer.request("lead 10000").await, "leading");
    let theirs = election.leader().await.unwrap().expect("there is a leader").fencing_token();
    let campaigning = tokio::spawn(async move { election.campaign().await.unwrap() });
    peer.worker.kill().await;
    let leadership = soon(campaigning).await.unwrap();
    assert!(leadership.fencing_token() > theirs);
    leadership.release().await.unwrap();
    interop.add_acquisitions(2);
}

async fn leadership_passes_from_killed_leasehold_to_peer(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "election").await;
    let mut ours = holder(&endpoint, layout, &path, "election").await;
    assert_eq!(peer.request(&format!("stand {path} theirs")).await, "standing");
    assert_eq!(peer.request("lead 200").await, "waiting");
    peer.send(&format!("lead {}", PEER_TIMEOUT_MS)).await;
    ours.kill().await;
    assert_eq!(peer.line().await, "leading");
    interop.add_acquisitions(2);
}

/// After the pause, the process sends requests for an expired session.
async fn a_paused_holder_loses_its_lock_to_the_other_client(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "mutex").await;
    let mut stopped = holder(&endpoint, layout, &path, "mutex").await;
    peer.send(&format!("acquire mutex {path} {}", PEER_TIMEOUT_MS)).await;
    stopped.pause();
    assert_eq!(peer.line().await, "got");
    // The resumed process notices the loss and does not affect the new holder.
    stopped.resume();
    stopped.close_input();
    assert!(!stopped.wait().await.success(), "its release fails");
    let ours = coordinator(&endpoint).await;
    let mutex = ours.at(layout, &path).mutex().unwrap();
    assert!(is_busy(mutex.try_lock().await));

    // The reverse: the peer is paused, and leasehold takes over.
    let waiting = spawn_lock(mutex.clone());
    sleep(Duration::from_millis(200)).await;
    peer.worker.pause();
    let guard = soon(waiting).await.unwrap().unwrap();
    peer.worker.resume();
    sleep(Duration::from_millis(300)).await;
    assert!(guard.is_held());
    guard.release().await.unwrap();
    interop.add_acquisitions(3);
}

mod semaphore {
    use super::*;
    use crate::interop::semaphores::{CURATOR, waiting};

    #[tokio::test]
    #[ignore = "needs Curator"]
    async fn permit_passes_from_killed_peers_to_leasehold() {
        let (endpoint, path, mut holds, mut interop) = start_sharing(CURATOR, "semaphore").await;
        let mut waits = Peer::start(CURATOR, &endpoint).await;
        let ours = coordinator(&endpoint).await;
        let outside = raw_client(&endpoint).await;
        let semaphore = ours.at(CURATOR, &path).semaphore(1).unwrap();
        assert_eq!(holds.request(&format!("acquire semaphore-1 {path} 0")).await, "got");
        // The waiting peer is between the two steps: it holds the gate lock and has a permit node.
        waits.send(&format!("acquire semaphore-1 {path} 20000")).await;
        wait_for_semaphore_nodes(&outside, &path, 1, 2).await;
        let waiting = waiting(&semaphore);
        waits.worker.kill().await;
        holds.worker.kill().await;
        let permit = soon(waiting).await.unwrap();
        permit.release().await.unwrap();
        interop.add_acquisitions(2);
    }

    #[tokio::test]
    #[ignore = "needs Curator"]
    async fn permit_passes_from_killed_leasehold_to_peer() {
        let (endpoint, path, mut peer, mut interop) = start_sharing(CURATOR, "semaphore").await;
        let outside = raw_client(&endpoint).await;
        let mut holds = holder(&endpoint, CURATOR, &path, "semaphore").await;
        let mut waits = contender(&endpoint, CURATOR, &path, "semaphore");
        // The waiter holds the gate lock but has no permit node.
        wait_for_semaphore_nodes(&outside, &path, 1, 1).await;
        assert_eq!(peer.request(&format!("acquire semaphore-1 {path} 200")).await, "busy");
        peer.send(&format!("acquire semaphore-1 {path} {}", PEER_TIMEOUT_MS)).await;
        waits.kill().await;
        holds.kill().await;
        assert_eq!(peer.line().await, "got");
        interop.add_acquisitions(2);
    }
}
