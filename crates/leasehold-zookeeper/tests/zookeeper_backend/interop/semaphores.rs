//! A semaphore shared with Curator's `InterProcessSemaphoreV2`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold::interop::ClientLayout;
use leasehold::{ErrorKind, Semaphore, SemaphorePermit};
use leasehold_fixtures::interop::{InteropRecorder, handoff_rounds};
use leasehold_testkit::is_busy;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;
use zookeeper_client::Client;

use super::fixture::*;
use super::peer::{Peer, start_sharing};

pub(crate) const CURATOR: ClientLayout = ClientLayout::Curator;
const RECIPE: &str = "semaphore";

/// A semaphore at a new path, and a Curator process.
pub(crate) struct SharedSemaphore {
    pub(crate) semaphore: Semaphore,
    pub(crate) path: String,
    pub(crate) peer: Peer,
    pub(crate) interop: InteropRecorder,
    pub(crate) outside: Client,
}

impl SharedSemaphore {
    pub(crate) async fn new(limit: u32) -> Self {
        let (endpoint, path, peer, interop) = start_sharing(CURATOR, RECIPE).await;
        let outside = raw_client(&endpoint).await;
        let semaphore = coordinator(&endpoint).await.at(CURATOR, &path).semaphore(limit).unwrap();
        Self { semaphore, path, peer, interop, outside }
    }
}

pub(crate) fn waiting(semaphore: &Semaphore) -> JoinHandle<SemaphorePermit> {
    let semaphore = semaphore.clone();
    tokio::spawn(async move { semaphore.acquire().await.unwrap() })
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn leasehold_and_curator_cannot_both_hold_the_only_permit() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, outside } = SharedSemaphore::new(1).await;

    let permit = semaphore.acquire().await.unwrap();
    let nodes = children(&outside, &format!("{path}/leases")).await;
    assert!(nodes.len() == 1 && matches_layout(CURATOR, &nodes[0], "-lease-"), "{nodes:?}");
    let stat = outside.check_stat(&format!("{path}/leases/{}", nodes[0])).await.unwrap().unwrap();
    assert_eq!(permit.fencing_token().order(), stat.czxid.cast_unsigned());
    assert_eq!(children(&outside, &format!("{path}/locks")).await, [""; 0], "the gate lock is free");
    assert_eq!(peer.request(&format!("acquire semaphore-1 {path} 0")).await, "busy");
    assert_eq!(peer.request(&format!("acquire semaphore-1 {path} 300")).await, "busy");
    // The peer waits until the release.
    peer.send(&format!("acquire semaphore-1 {path} 10000")).await;
    sleep(Duration::from_millis(300)).await;
    assert!(permit.is_held());
    let token = permit.fencing_token();
    permit.release().await.unwrap();
    assert_eq!(peer.line().await, "got");

    assert!(is_busy(semaphore.try_acquire().await));
    assert!(is_busy(semaphore.try_acquire_for(Duration::from_secs(2)).await));
    let waiting = waiting(&semaphore);
    sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());
    assert_eq!(children(&outside, &format!("{path}/leases")).await.len(), 1, "the waiter has no permit node");
    assert_eq!(peer.request(&format!("release semaphore-1 {path}")).await, "released");
    let permit = soon(waiting).await.unwrap();
    assert!(permit.fencing_token() > token);
    permit.release().await.unwrap();
    interop.add_acquisitions(3);
    for directory in ["locks", "leases"] {
        assert_eq!(children(&outside, &format!("{path}/{directory}")).await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn permit_alternates_between_clients() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, .. } = SharedSemaphore::new(1).await;
    let acquire = format!("acquire semaphore-1 {path} 0");
    let release = format!("release semaphore-1 {path}");
    let mut last = None;
    for _ in 0..handoff_rounds() {
        let permit = semaphore.try_acquire().await.expect("the peer has released the permit");
        assert!(last < Some(permit.fencing_token()));
        last = Some(permit.fencing_token());
        assert_eq!(peer.request(&acquire).await, "busy");
        permit.release().await.unwrap();
        assert_eq!(peer.request(&acquire).await, "got");
        assert!(is_busy(semaphore.try_acquire().await));
        assert_eq!(peer.request(&release).await, "released");
        interop.add_acquisitions(2);
    }
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn limit_of_three_is_reached_and_never_exceeded() {
    const TIMES: usize = 60;
    let endpoint = server().await.endpoint();
    let path = path();
    let dir = tempfile::tempdir().unwrap();

    let mut peers = Vec::new();
    for _ in 0..2 {
        let mut peer = Peer::start(CURATOR, &endpoint).await;
        peer.send(&format!("crowd semaphore-3 {path} {} {TIMES}", dir.path().display())).await;
        peers.push(peer);
    }
    let mut interop = peers[0].record_interop(RECIPE);

    // Each peer keeps its first permit until it has seen three in use.
    let two = soon(async {
        loop {
            let held = files(dir.path());
            if held.len() == 2 {
                break held;
            }
            sleep(Duration::from_millis(2)).await;
        }
    })
    .await;

    let semaphore = coordinator(&endpoint).await.at(CURATOR, &path).semaphore(3).unwrap();
    let third = semaphore.acquire().await.unwrap();
    let file = dir.path().join("third");
    std::fs::write(&file, "").unwrap();
    until(async || !two.iter().any(|file| file.exists())).await;
    std::fs::remove_file(&file).unwrap();
    third.release().await.unwrap();

    let mut tasks = JoinSet::new();
    for session in 0..2 {
        // Two tasks of the same session queue like separate clients.
        let semaphore = coordinator(&endpoint).await.at(CURATOR, &path).semaphore(3).unwrap();
        for task in 0..2 {
            let file = dir.path().join(format!("ours-{session}-{task}"));
            tasks.spawn(max_concurrent_holders(semaphore.clone(), dir.path().to_owned(), file, TIMES));
        }
    }

    let mut most = tasks.join_all().await.into_iter().max().unwrap();
    for peer in &mut peers {
        let line = peer.line().await;
        let seen = line.strip_prefix("crowded ").unwrap_or_else(|| panic!("{line}"));
        most = most.max(seen.parse().unwrap());
    }
    assert_eq!(most, 3, "maximum of concurrent holders");
    interop.add_acquisitions(6 * TIMES as u64 + 1);
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect()
}

/// Creates a file during each hold, and returns the highest number of files seen.
async fn max_concurrent_holders(semaphore: Semaphore, dir: PathBuf, file: PathBuf, times: usize) -> usize {
    let mut most = 0;
    for _ in 0..times {
        let permit = soon(semaphore.acquire()).await.unwrap();
        std::fs::write(&file, "").unwrap();
        most = most.max(files(&dir).len());
        sleep(Duration::from_millis(2)).await;
        std::fs::remove_file(&file).unwrap();
        soon(permit.release()).await.unwrap();
    }
    most
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn first_come_first_served_across_clients() {
    let (endpoint, path, mut first, mut interop) = start_sharing(CURATOR, RECIPE).await;
    let mut last = Peer::start(CURATOR, &endpoint).await;
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let semaphore = ours.at(CURATOR, &path).semaphore(1).unwrap();

    let held = semaphore.acquire().await.unwrap();
    first.send(&format!("acquire semaphore-1 {path} 30000")).await;
    wait_for_semaphore_nodes(&outside, &path, 1, 2).await;
    let second = waiting(&semaphore);
    wait_for_semaphore_nodes(&outside, &path, 2, 2).await;
    last.send(&format!("acquire semaphore-1 {path} 30000")).await;
    wait_for_semaphore_nodes(&outside, &path, 3, 2).await;
    assert!(is_busy(semaphore.try_acquire().await));

    held.release().await.unwrap();
    assert_eq!(first.line().await, "got");
    sleep(Duration::from_millis(200)).await;
    assert!(!second.is_finished());

    assert_eq!(first.request(&format!("release semaphore-1 {path}")).await, "released");
    let permit = soon(second).await.unwrap();
    sleep(Duration::from_millis(200)).await;
    assert!(permit.is_held());

    permit.release().await.unwrap();
    assert_eq!(last.line().await, "got");
    interop.add_acquisitions(4);
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn permits_are_shared_with_curator_but_acquire_many_is_unsupported() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, .. } = SharedSemaphore::new(3).await;
    let acquire = format!("acquire semaphore-3 {path} 0");
    assert_eq!(peer.request(&acquire).await, "got");
    let ours = semaphore.try_acquire().await.expect("two are free");
    assert_eq!(peer.request(&acquire).await, "got");
    assert_eq!(peer.request(&acquire).await, "busy");
    assert!(is_busy(semaphore.try_acquire().await));
    assert_eq!(peer.request(&format!("release semaphore-3 {path}")).await, "released");
    let more = semaphore.try_acquire().await.expect("one is free");
    assert_eq!(peer.request(&acquire).await, "busy");
    ours.release().await.unwrap();
    assert_eq!(peer.request(&acquire).await, "got");
    more.release().await.unwrap();
    interop.add_acquisitions(5);

    // Curator acquires several permits singly, and can block while holding some. leasehold refuses.
    for error in [
        semaphore.acquire_many(2).await.map(drop).unwrap_err(),
        semaphore.try_acquire_many(3).await.map(drop).unwrap_err(),
    ] {
        assert_error(&error, ErrorKind::Unsupported, &path, "one by one");
    }
    let error = semaphore.acquire_many(0).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
#[ignore = "needs Curator"]
async fn each_client_applies_only_its_own_limit() {
    let SharedSemaphore { semaphore, path, mut peer, mut interop, .. } = SharedSemaphore::new(2).await;
    assert_eq!(peer.request(&format!("acquire semaphore-1 {path} 0")).await, "got");
    let ours = semaphore.try_acquire().await.expect("the peer's limit is not stored");
    assert!(is_busy(semaphore.try_acquire().await));
    for reply in ["got", "busy"] {
        assert_eq!(peer.request(&format!("acquire semaphore-3 {path} 0")).await, reply);
    }
    ours.release().await.unwrap();
    interop.add_acquisitions(3);
}
