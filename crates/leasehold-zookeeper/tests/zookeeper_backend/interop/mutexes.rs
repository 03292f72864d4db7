//! A mutex shared with Curator or kazoo.

use std::time::Duration;

use leasehold::interop::ClientLayout;
use leasehold_core::admin::Recipe;
use leasehold_fixtures::interop::handoff_rounds;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fixture::*;
use super::peer::{Peer, start_sharing};

test_with_curator_and_kazoo!(
    clients_exclude_each_other,
    lock_alternates_between_clients,
    the_root_option_matches_the_peer_chroot_and_namespace,
    no_increment_is_lost_across_many_clients
);

async fn clients_exclude_each_other(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "mutex").await;
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let mutex = ours.at(layout, &path).mutex().unwrap();

    let guard = mutex.lock().await.unwrap();
    let word = if layout == ClientLayout::Curator { "-lock-" } else { "__lock__" };
    let nodes = children(&outside, &path).await;
    assert!(nodes.len() == 1 && matches_layout(layout, &nodes[0], word), "{nodes:?}");
    let stat = outside.check_stat(&format!("{path}/{}", nodes[0])).await.unwrap().unwrap();
    assert_eq!(guard.fencing_token().order(), stat.czxid.cast_unsigned());
    assert_eq!(peer.request(&format!("acquire mutex {path} 0")).await, "busy");
    assert_eq!(peer.request(&format!("acquire mutex {path} 300")).await, "busy");
    // The peer waits until the release.
    peer.send(&format!("acquire mutex {path} 10000")).await;
    sleep(Duration::from_millis(300)).await;
    assert!(guard.is_held());
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    assert_eq!(peer.line().await, "got");

    assert!(is_busy(mutex.try_lock().await));
    assert!(is_busy(mutex.try_lock_for(Duration::from_secs(2)).await));
    let seen = ours.admin().layout(layout).contenders(Recipe::Mutex, &path).await.unwrap();
    assert!(seen.len() == 1 && seen[0].details.is_none(), "a foreign entry has no details: {seen:?}");
    let waiting = tokio::spawn(async move { mutex.lock().await.unwrap() });
    sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());
    assert_eq!(peer.request(&format!("release mutex {path}")).await, "released");
    let guard = soon(waiting).await.unwrap();
    assert!(guard.fencing_token() > token);
    guard.release().await.unwrap();
    interop.add_acquisitions(3);
    assert_eq!(children(&outside, &path).await, [""; 0]);
}

async fn lock_alternates_between_clients(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "mutex").await;
    let ours = coordinator(&endpoint).await;
    let mutex = ours.at(layout, &path).mutex().unwrap();
    let acquire = format!("acquire mutex {path} 0");
    let release = format!("release mutex {path}");
    let mut last = None;
    for _ in 0..handoff_rounds() {
        let guard = mutex.try_lock().await.expect("the peer has released the lock");
        assert!(last < Some(guard.fencing_token()));
        last = Some(guard.fencing_token());
        assert_eq!(peer.request(&acquire).await, "busy");
        guard.release().await.unwrap();
        assert_eq!(peer.request(&acquire).await, "got");
        assert!(is_busy(mutex.try_lock().await));
        assert_eq!(peer.request(&release).await, "released");
        interop.add_acquisitions(2);
    }
}

async fn no_increment_is_lost_across_many_clients(layout: ClientLayout) {
    const TIMES: usize = 100;
    let endpoint = server().await.endpoint();
    let path = path();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("number");
    std::fs::write(&file, "0").unwrap();

    let mut peers = Vec::new();
    for _ in 0..2 {
        let mut peer = Peer::start(layout, &endpoint).await;
        peer.send(&format!("increment mutex {path} {} {TIMES}", file.display())).await;
        peers.push(peer);
    }

    let mut tasks = JoinSet::new();
    for _ in 0..2 {
        // Two tasks of the same session queue like separate clients.
        let mutex = coordinator(&endpoint).await.at(layout, &path).mutex().unwrap();
        for _ in 0..2 {
            let mutex = mutex.clone();
            let file = file.clone();
            tasks.spawn(async move {
                for _ in 0..TIMES {
                    let guard = soon(mutex.lock()).await.unwrap();
                    let number: usize = std::fs::read_to_string(&file).unwrap().parse().unwrap();
                    tokio::task::yield_now().await;
                    std::fs::write(&file, (number + 1).to_string()).unwrap();
                    soon(guard.release()).await.unwrap();
                }
            });
        }
    }
    tasks.join_all().await;

    let mut interop = peers[0].record_interop("mutex");
    for peer in &mut peers {
        assert_eq!(peer.line().await, "incremented");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), (6 * TIMES).to_string());
    interop.add_acquisitions(6 * TIMES as u64);
}

/// Covers the "Roots" table in the migration guide.
async fn the_root_option_matches_the_peer_chroot_and_namespace(layout: ClientLayout) {
    // Authenticating restricts access to the namespace, so the server cannot be shared.
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let outside = raw_client(&server.endpoint()).await;
    directory(&outside, "/app").await;

    let rows = [("/app", None, "/app"), ("", Some("team"), "/team"), ("/app", Some("team"), "/app/team")];
    for (chroot, namespace, root) in
        rows.into_iter().take(if layout == ClientLayout::Curator { 3 } else { 1 })
    {
        let mut peer = Peer::start_in(layout, &format!("{endpoint}{chroot}"), namespace).await;
        assert_eq!(peer.request("acquire mutex /theirs 10000").await, "got");
        let ours = leasehold::connect(&format!("zookeeper://app:pw@{endpoint}?root={root}")).await.unwrap();
        assert!(is_busy(ours.at(layout, "/theirs").mutex().unwrap().try_lock().await));

        let guard = ours.at(layout, "/locks/ours").mutex().unwrap().lock().await.unwrap();
        assert_eq!(peer.request("acquire mutex /locks/ours 300").await, "busy");
        guard.release().await.unwrap();
        assert_eq!(peer.request("acquire mutex /locks/ours 10000").await, "got");
    }
}
