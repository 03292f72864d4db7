//! Killed or paused holders and leaders.

use std::time::Duration;

use leasehold_fixtures::interop::record_interop;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::EtcdServer;
use leasehold_testkit::is_busy;
use tokio::time::{sleep, timeout};

use super::fixture::*;

const SOON: Duration = Duration::from_secs(30);
/// The fixed TTL of `etcdctl elect`.
const ETCDCTL_TTL: Duration = Duration::from_secs(60);

#[tokio::test]
#[ignore = "the process that the tests start"]
async fn worker() -> Result<(), Box<dyn std::error::Error>> {
    leasehold_fixtures::foreign_path_worker::run(async |url| leasehold::connect(url).await).await
}

/// Starts a leasehold process and waits until it holds the lock.
async fn holder(server: &EtcdServer, recipe: &str) -> Worker {
    let url = format!("etcd://{}/leasehold?ttl={}ms", server.endpoint(), TTL.as_millis());
    let mut ours = Worker::start_test("interop::crashes::worker", &[&url, "etcd-v3", PATH, recipe]);
    ours.expect("held").await;
    ours
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn lock_passes_from_killed_go_client_to_leasehold() {
    let (mut interop, server, mut go) = start_sharing_with_go("mutex").await;
    go.request(&format!("lock {PATH}"), "locked ").await;
    let mutex = foreign_path(&server).await.mutex().unwrap();
    let waiting = tokio::spawn(async move { mutex.lock().await.unwrap() });
    go.kill().await;
    let guard = timeout(SOON, waiting).await.unwrap().unwrap();
    guard.release().await.unwrap();
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn lock_passes_from_killed_leasehold_to_go_client() {
    let (mut interop, server, mut go) = start_sharing_with_go("mutex").await;
    let mut ours = holder(&server, "mutex").await;
    assert_eq!(request(&mut go, &format!("try {PATH}")).await, "busy");
    go.send(&format!("lock {PATH}")).await;
    ours.kill().await;
    let answer = timeout(SOON, go.line()).await.unwrap().unwrap();
    assert!(answer.starts_with("locked "), "{answer}");
    interop.add_acquisitions(2);
}

/// After the pause, the process sends requests for an expired session.
#[tokio::test]
#[ignore = "needs the Go client"]
async fn a_paused_holder_loses_its_lock_to_the_other_client() {
    let (mut interop, server, mut go) = start_sharing_with_go("mutex").await;
    let mut stopped = holder(&server, "mutex").await;
    go.send(&format!("lock {PATH}")).await;
    stopped.pause();
    let answer = timeout(SOON, go.line()).await.unwrap().unwrap();
    assert!(answer.starts_with("locked "), "{answer}");
    // The resumed process notices the loss and does not affect the new holder.
    stopped.resume();
    stopped.close_input();
    assert!(!stopped.wait().await.success(), "its release fails");
    let mutex = foreign_path(&server).await.mutex().unwrap();
    assert!(is_busy(mutex.try_lock().await));
    assert_eq!(request(&mut go, &format!("owner {PATH}")).await, "true");

    // The reverse: Go is paused, and leasehold takes over.
    let waiting = tokio::spawn(async move { mutex.lock().await.unwrap() });
    sleep(Duration::from_millis(200)).await;
    go.pause();
    let guard = timeout(SOON, waiting).await.unwrap().unwrap();
    go.resume();
    assert_eq!(request(&mut go, &format!("owner {PATH}")).await, "false");
    assert!(guard.is_held());
    guard.release().await.unwrap();
    interop.add_acquisitions(3);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn leadership_passes_from_killed_go_client_to_leasehold() {
    let (mut interop, server, mut go) = start_sharing_with_go("election").await;
    let election = foreign_path(&server).await.election().unwrap();
    let revision: u64 = go.request(&format!("campaign {PATH} theirs"), "leading ").await.parse().unwrap();
    let campaigning = tokio::spawn({
        let election = election.clone().value("ours");
        async move { election.campaign().await.unwrap() }
    });
    go.kill().await;
    let leadership = timeout(SOON, campaigning).await.unwrap().unwrap();
    assert!(leadership.fencing_token().order() > revision);
    assert_eq!(election.leader().await.unwrap().expect("there is a leader").value(), "ours");
    leadership.release().await.unwrap();
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn leadership_passes_from_killed_leasehold_to_go_client() {
    let (mut interop, server, mut go) = start_sharing_with_go("election").await;
    let mut ours = holder(&server, "election").await;
    let leader = request(&mut go, &format!("leader {PATH}")).await;
    assert!(leader.starts_with("leader ours "), "{leader}");
    go.send(&format!("campaign {PATH} theirs")).await;
    ours.kill().await;
    go.expect("leading ").await;
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn lock_passes_from_killed_etcdctl_to_leasehold() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "mutex");
    let server = server().await;
    let mutex = foreign_path(&server).await.mutex().unwrap();
    let ttl = TTL.as_secs().to_string();
    let mut holds = Worker::spawn(etcdctl(&server, &["lock", "--ttl", &ttl, PATH]));
    holds.expect(&format!("{PATH}/")).await;
    let waiting = tokio::spawn(async move { mutex.lock().await.unwrap() });
    holds.kill().await;
    timeout(SOON, waiting).await.unwrap().unwrap().release().await.unwrap();
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn lock_passes_from_killed_leasehold_to_etcdctl() {
    let version = etcdctl_version().await;
    let mut interop = record_interop("etcdctl", &version, "mutex");
    let mut election_interop = record_interop("etcdctl", &version, "election");
    let locked = server().await;
    let led = server().await;
    let mut holds = holder(&locked, "mutex").await;
    let mut leads = holder(&led, "election").await;
    let mut locks = Worker::spawn(etcdctl(&locked, &["lock", PATH]));
    let mut campaigns = Worker::spawn(etcdctl(&led, &["elect", PATH, "theirs"]));
    assert!(timeout(Duration::from_millis(300), locks.line()).await.is_err(), "etcdctl must wait");
    assert!(timeout(Duration::from_millis(1), campaigns.line()).await.is_err(), "etcdctl must wait");
    holds.kill().await;
    leads.kill().await;
    locks.expect(&format!("{PATH}/")).await;
    campaigns.expect("theirs").await;
    interop.add_acquisitions(2);
    election_interop.add_acquisitions(2);
}

/// Slow: waits for the lease of `etcdctl elect` to expire.
#[tokio::test]
#[ignore = "needs etcdctl"]
async fn leadership_passes_from_killed_etcdctl_to_leasehold() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "election");
    let server = server().await;
    let election = foreign_path(&server).await.election().unwrap().value("ours");
    let mut leads = Worker::spawn(etcdctl(&server, &["elect", PATH, "theirs"]));
    leads.expect("theirs").await;
    let theirs = election.leader().await.unwrap().expect("there is a leader").fencing_token();
    leads.kill().await;
    let leadership = timeout(ETCDCTL_TTL * 2, election.campaign()).await.unwrap().unwrap();
    assert!(leadership.fencing_token() > theirs);
    leadership.release().await.unwrap();
    interop.add_acquisitions(2);
}
