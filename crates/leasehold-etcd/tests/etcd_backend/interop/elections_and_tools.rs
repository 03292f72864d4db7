//! Elections shared with the Go client, `etcdctl`, and the server's own lock and election calls.

use std::time::Duration;

use etcd_client::{Client, LockOptions, ProclaimOptions, ResignOptions};
use leasehold_core::admin::Recipe;
use leasehold_fixtures::interop::{handoff_rounds, record_interop};
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::until_within;
use leasehold_testkit::is_busy;
use tokio::time::timeout;

use super::fixture::*;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test]
#[ignore = "needs the Go client"]
async fn go_and_leasehold_see_the_same_leader() {
    let (mut interop, server, mut go) = start_sharing_with_go("election").await;
    let election = foreign_path(&server).await.election().unwrap();
    assert_eq!(request(&mut go, &format!("leader {PATH}")).await, "nobody");

    let leadership = election.clone().value("ours").campaign().await.unwrap();
    let order = leadership.fencing_token().order();
    assert_eq!(request(&mut go, &format!("leader {PATH}")).await, format!("leader ours {order}"));
    leadership.set_value("ours-2").await.unwrap();
    go.request(&format!("observe {PATH} ours-2"), "observed ").await;

    // Go waits behind leasehold.
    go.send(&format!("campaign {PATH} theirs")).await;
    leadership.release().await.unwrap();
    let revision: u64 = go.expect("leading ").await.parse().unwrap();
    let leader = election.leader().await.unwrap().expect("Go leads");
    assert_eq!(leader.value(), "theirs");
    assert_eq!(leader.fencing_token().order(), revision);

    assert_eq!(request(&mut go, &format!("proclaim {PATH} theirs-2")).await, "proclaimed");
    let mut leaders = election.watch().unwrap();
    let seen =
        async { while leaders.next().await.unwrap().is_none_or(|leader| leader.value() != "theirs-2") {} };
    timeout(SOON, seen).await.unwrap();

    let campaigning = tokio::spawn(async move { election.clone().value("ours-3").campaign().await.unwrap() });
    assert_eq!(request(&mut go, &format!("resign {PATH}")).await, "resigned");
    let leadership = timeout(SOON, campaigning).await.unwrap().unwrap();
    assert!(leadership.fencing_token().order() > revision);
    interop.add_acquisitions(3);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn leadership_alternates_with_go() {
    let (mut interop, server, mut go) = start_sharing_with_go("election").await;
    let election = foreign_path(&server).await.election().unwrap().value("ours");

    let mut leadership = election.campaign().await.unwrap();
    for _ in 0..handoff_rounds() {
        let last = leadership.fencing_token().order();
        go.send(&format!("campaign {PATH} theirs")).await;
        wait_for_two_contenders(async || election.candidates().await.unwrap().len()).await;
        leadership.release().await.unwrap();
        let revision: u64 = go.expect("leading ").await.parse().unwrap();
        assert!(last < revision);

        let campaigning = tokio::spawn({
            let election = election.clone().value("ours");
            async move { election.campaign().await.unwrap() }
        });
        wait_for_two_contenders(async || election.candidates().await.unwrap().len()).await;
        assert!(!campaigning.is_finished());

        assert_eq!(request(&mut go, &format!("resign {PATH}")).await, "resigned");
        leadership = timeout(SOON, campaigning).await.unwrap().unwrap();
        assert!(revision < leadership.fencing_token().order());
        interop.add_acquisitions(2);
    }
}

/// Waits until the second contender has enqueued.
async fn wait_for_two_contenders(mut count: impl AsyncFnMut() -> usize) {
    until_within(SOON, async || count().await >= 2).await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_and_leasehold_wait_for_each_other() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "mutex");
    let server = server().await;
    let mutex = foreign_path(&server).await.mutex().unwrap();
    let guard = mutex.lock().await.unwrap();
    let mut etcdctl = Worker::spawn(etcdctl(&server, &["lock", "--ttl", "2", PATH]));
    assert!(timeout(Duration::from_millis(300), etcdctl.line()).await.is_err(), "etcdctl must wait");
    guard.release().await.unwrap();
    // `etcdctl` prints its key once granted.
    etcdctl.expect(&format!("{PATH}/")).await;
    assert!(is_busy(mutex.try_lock().await));
    etcdctl.terminate();
    timeout(SOON, mutex.lock()).await.unwrap().unwrap().release().await.unwrap();
    interop.add_acquisitions(3);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn lock_alternates_with_etcdctl() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "mutex");
    let server = server().await;
    let (mutex, admin) = foreign_mutex_with_admin(&server).await;
    for _ in 0..handoff_rounds() {
        let guard = mutex.try_lock().await.expect("etcdctl has released the lock");
        let mut command = etcdctl(&server, &["lock", PATH, "true"]);
        let theirs = tokio::spawn(async move { command.output().await.unwrap() });
        wait_for_two_contenders(async || admin.contenders(Recipe::Mutex, PATH).await.unwrap().len()).await;
        assert!(!theirs.is_finished());
        guard.release().await.unwrap();
        let output = timeout(SOON, theirs).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        interop.add_acquisitions(2);
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn leadership_alternates_with_etcdctl() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "election");
    let server = server().await;
    let election = foreign_path(&server).await.election().unwrap().value("ours");
    for _ in 0..handoff_rounds() {
        let leadership = election.try_campaign().await.expect("etcdctl has resigned");
        let mut theirs = Worker::spawn(etcdctl(&server, &["elect", PATH, "theirs"]));
        wait_for_two_contenders(async || election.candidates().await.unwrap().len()).await;
        leadership.release().await.unwrap();
        theirs.expect("theirs").await;
        assert!(is_busy(election.try_campaign().await));
        // `etcdctl` resigns on SIGTERM.
        theirs.terminate();
        assert!(theirs.wait().await.success());
        interop.add_acquisitions(2);
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_observes_and_takes_over_from_a_leasehold_leader() {
    let mut interop = record_interop("etcdctl", &etcdctl_version().await, "election");
    let server = server().await;
    let election = foreign_path(&server).await.election().unwrap().value("ours");
    let leadership = election.campaign().await.unwrap();
    let mut listener = Worker::spawn(etcdctl(&server, &["elect", "--listen", PATH]));
    listener.expect("ours").await;
    let mut candidate = Worker::spawn(etcdctl(&server, &["elect", PATH, "theirs"]));
    assert!(timeout(Duration::from_millis(300), candidate.line()).await.is_err(), "etcdctl must wait");
    leadership.release().await.unwrap();
    candidate.expect("theirs").await;
    assert_eq!(election.leader().await.unwrap().expect("there is a leader").value(), "theirs");
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn lock_alternates_with_the_etcd_lock_api() {
    let version = etcdctl_version().await;
    let mut interop = record_interop("etcd's lock call", &version, "mutex");
    let server = server().await;
    let (mutex, admin) = foreign_mutex_with_admin(&server).await;
    let mut client = Client::connect([server.endpoint()], None).await.unwrap();
    let lease = client.lease_grant(600, None).await.unwrap().id();

    for _ in 0..handoff_rounds() {
        let guard = mutex.lock().await.unwrap();
        let mut locking = client.clone();
        let theirs = tokio::spawn(async move {
            locking.lock(PATH, Some(LockOptions::new().with_lease(lease))).await.unwrap()
        });
        wait_for_two_contenders(async || admin.contenders(Recipe::Mutex, PATH).await.unwrap().len()).await;
        assert!(!theirs.is_finished());

        guard.release().await.unwrap();
        let theirs = timeout(SOON, theirs).await.unwrap().unwrap();
        assert!(is_busy(mutex.try_lock().await));
        client.unlock(theirs.key()).await.unwrap();
        interop.add_acquisitions(2);
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn leadership_alternates_with_the_etcd_election_api() {
    let version = etcdctl_version().await;
    let mut interop = record_interop("etcd's election call", &version, "election");
    let server = server().await;
    let election = foreign_path(&server).await.election().unwrap();
    let client = Client::connect([server.endpoint()], None).await.unwrap();
    let lease = client.lease_client().grant(600, None).await.unwrap().id();
    let mut calls = client.election_client();

    for turn in 0..handoff_rounds() {
        let value = format!("ours-{turn}");
        let leadership = election.clone().value(value.clone()).campaign().await.unwrap();
        let seen = calls.leader(PATH).await.unwrap();
        let seen = seen.kv().expect("leasehold is the leader");
        assert_eq!(seen.value(), value.as_bytes());
        assert_eq!(seen.create_revision().cast_unsigned(), leadership.fencing_token().order());

        let mut campaigning = client.election_client();
        let theirs = tokio::spawn(async move { campaigning.campaign(PATH, "theirs", lease).await.unwrap() });
        wait_for_two_contenders(async || election.candidates().await.unwrap().len()).await;
        assert!(!theirs.is_finished());

        leadership.release().await.unwrap();
        let theirs = timeout(SOON, theirs).await.unwrap().unwrap();
        let key = theirs.leader().expect("there is a leader");
        let leader = election.leader().await.unwrap().expect("there is a leader");
        assert_eq!(
            (&leader.value()[..], leader.fencing_token().order()),
            (&b"theirs"[..], key.rev().cast_unsigned())
        );

        let proclaims = ProclaimOptions::new().with_leader(key.clone());
        calls.proclaim("theirs-2", Some(proclaims)).await.unwrap();
        assert_eq!(election.leader().await.unwrap().expect("there is a leader").value(), "theirs-2");
        assert!(is_busy(election.clone().value("ours").try_campaign().await));

        calls.resign(Some(ResignOptions::new().with_leader(key.clone()))).await.unwrap();
        interop.add_acquisitions(2);
    }
}
