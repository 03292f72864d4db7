//! Sharing a mutex with the Go client.

use std::time::Duration;

use leasehold::LossReason;
use leasehold::interop::ClientLayout;
use leasehold_core::admin::Recipe;
use leasehold_fixtures::interop::handoff_rounds;
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::fixture::*;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test]
#[ignore = "needs the Go client"]
async fn go_and_leasehold_exclude_each_other_and_agree_on_tokens() {
    let (mut interop, server, mut go) = start_sharing_with_go("mutex").await;
    let (mutex, admin) = foreign_mutex_with_admin(&server).await;

    let mut last = 0;
    for _ in 0..20 {
        let guard = mutex.try_lock().await.expect("Go has released the lock");
        assert!(guard.fencing_token().order() > last);
        last = guard.fencing_token().order();
        assert_eq!(request(&mut go, &format!("try {PATH}")).await, "busy");
        guard.release().await.unwrap();

        let revision: u64 = go.request(&format!("try {PATH}"), "locked ").await.parse().unwrap();
        assert!(revision > last);
        last = revision;
        assert!(is_busy(mutex.try_lock().await));

        let [holder] = &admin.contenders(Recipe::Mutex, PATH).await.unwrap()[..] else {
            panic!("expected a single holder")
        };
        assert!(holder.holds() && holder.details.is_none());
        assert_eq!(holder.fencing_token.order(), revision);

        assert_eq!(request(&mut go, &format!("unlock {PATH}")).await, "unlocked");
        interop.add_acquisitions(2);
    }
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn no_increment_is_lost_when_sharing_a_mutex_with_go() {
    let times = handoff_rounds() / 2;
    let mut interop = record_go_interop("mutex");
    let server = server().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("number");
    std::fs::write(&file, "0").unwrap();

    let mut peers = Vec::new();
    for _ in 0..2 {
        let mut peer = go(&server).await;
        peer.send(&format!("increment {PATH} {} {times}", file.display())).await;
        peers.push(peer);
    }

    let shared = foreign_path(&server).await;
    let mut tasks = JoinSet::new();
    // Two tasks of the same session must also exclude each other.
    for _ in 0..2 {
        let mutex = shared.mutex().unwrap();
        let file = file.clone();
        tasks.spawn(async move {
            for _ in 0..times {
                let guard = mutex.lock().await.unwrap();
                let number: u64 = std::fs::read_to_string(&file).unwrap().parse().unwrap();
                tokio::task::yield_now().await;
                std::fs::write(&file, (number + 1).to_string()).unwrap();
                guard.release().await.unwrap();
            }
        });
    }

    tasks.join_all().await;
    for peer in &mut peers {
        assert_eq!(peer.line().await.as_deref(), Some("done"));
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), (4 * times).to_string());
    interop.add_acquisitions(4 * times);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn locks_held_by_either_client_can_be_force_released() {
    let (mut interop, server, mut go) = start_sharing_with_go("mutex").await;
    let (mutex, admin) = foreign_mutex_with_admin(&server).await;
    go.request(&format!("lock {PATH}"), "locked ").await;
    assert_eq!(request(&mut go, &format!("owner {PATH}")).await, "true");
    admin.force_release(Recipe::Mutex, PATH, "ops").await.unwrap();
    assert_eq!(request(&mut go, &format!("owner {PATH}")).await, "false");
    let guard = mutex.try_lock().await.expect("Go's entry was removed");
    let deleted = etcdctl(&server, &["del", "--prefix", PATH]).output().await.unwrap();
    assert!(deleted.status.success());
    let reason = timeout(SOON, guard.lost()).await.unwrap();
    assert_eq!(reason, LossReason::EntryRemoved);
    interop.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs the Go client"]
async fn the_root_option_matches_the_go_namespace_prefix() {
    let server = server().await;
    for root in ["/app/", "team-"] {
        let mut go = go_with_prefix(&server, Some(root)).await;
        let ours = leasehold::connect(&format!("etcd://{}?root={root}", server.endpoint())).await.unwrap();
        let mutex = ours.at(ClientLayout::EtcdV3, PATH).mutex().unwrap();
        let guard = mutex.lock().await.unwrap();
        assert_eq!(request(&mut go, &format!("try {PATH}")).await, "busy");
        guard.release().await.unwrap();
        go.request(&format!("try {PATH}"), "locked ").await;
        assert!(is_busy(mutex.try_lock().await));
    }
}
