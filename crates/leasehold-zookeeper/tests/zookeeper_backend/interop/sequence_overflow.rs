//! Overflow of a directory's sequence counter. The counter stops at `i32::MAX`, and concurrently
//! pipelined requests get negative numbers. Other clients compare the numbers as text.

use std::time::Duration;

use leasehold::interop::ClientLayout;
use leasehold::{Error, ErrorKind};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::{PLAIN_SNAPSHOTS, set_counter, spawn_lock};
use leasehold_testkit::is_busy;
use tokio::time::sleep;

use super::fixture::*;
use super::peer::Peer;

test_with_curator_and_kazoo!(
    node_with_overflowed_sequence_blocks_the_lock,
    acquiring_fails_when_the_sequence_is_about_to_overflow,
    only_other_clients_can_acquire_after_the_sequence_overflows
);

/// The highest sequence number that leasehold accepts for its own entries.
const MAX_SEQUENCE: i32 = i32::MAX - (1 << 24);

/// Starts a server on which the next sequence number of `path` is `counter`.
async fn server_at(path: &str, counter: i32) -> ZooKeeperServer {
    let plain = PLAIN_SNAPSHOTS.iter().fold(ServerOptions::default(), |options, arg| options.arg(arg));
    let server = ZooKeeperServer::start(plain).await;
    directory(&raw_client(&server.endpoint()).await, path).await;
    server.restart().await; // writes a snapshot at startup
    server.kill().await;
    set_counter(&server.dir().join("data"), path, counter);
    server.restart().await;
    server
}

fn assert_refused(error: Error, path: &str) {
    assert_error(&error, ErrorKind::Unsupported, path, "sequence");
}

async fn node_with_overflowed_sequence_blocks_the_lock(layout: ClientLayout) {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let path = path();
    directory(&outside, &path).await;
    let mutex = ours.at(layout, &path).mutex().unwrap();

    // Kazoo itself does not see the last two.
    for number in ["2147483647", "-2147483648", "-1000000000", "-999999999", "-000000001"] {
        let name = match layout {
            ClientLayout::Curator => format!("_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-{number}"),
            _ => format!("0f8fad5bd9cb469fa16570867728950e__lock__{number}"),
        };
        create_foreign_node(&outside, &path, &name).await;
        assert!(is_busy(mutex.try_lock().await), "{name}");

        let waiting = spawn_lock(mutex.clone());
        sleep(Duration::from_millis(200)).await;
        assert!(!waiting.is_finished(), "{name}");
        outside.delete(&format!("{path}/{name}"), None).await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    }
}

async fn acquiring_fails_when_the_sequence_is_about_to_overflow(layout: ClientLayout) {
    let path = path();
    let server = server_at(&path, MAX_SEQUENCE).await;
    let endpoint = server.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let mut peer = Peer::start(layout, &endpoint).await;
    let mut interop = peer.record_interop("mutex");
    let at = ours.at(layout, &path);
    let mutex = at.mutex().unwrap();

    let guard = mutex.lock().await.unwrap();
    let nodes = children(&outside, &path).await;
    assert!(nodes.len() == 1 && nodes[0].ends_with(&format!("{MAX_SEQUENCE:010}")), "{nodes:?}");
    assert_eq!(peer.request(&format!("acquire mutex {path} 0")).await, "busy");

    peer.send(&format!("acquire mutex {path} 10000")).await;
    wait_for_children(&outside, &path, 2).await;
    guard.release().await.unwrap();
    assert_eq!(peer.line().await, "got");
    assert!(is_busy(mutex.try_lock().await));
    assert_eq!(peer.request(&format!("release mutex {path}")).await, "released");
    interop.add_acquisitions(2);

    let election = at.election().unwrap().value("ours");
    for error in [
        mutex.lock().await.map(drop).unwrap_err(),
        mutex.try_lock().await.map(drop).unwrap_err(),
        election.campaign().await.map(drop).unwrap_err(),
    ] {
        assert_refused(error, &path);
    }
    assert_eq!(children(&outside, &path).await, [""; 0]);

    // Another directory still works.
    let next = ours.at(layout, format!("{path}-2")).mutex().unwrap();
    next.lock().await.unwrap().release().await.unwrap();
}

async fn only_other_clients_can_acquire_after_the_sequence_overflows(layout: ClientLayout) {
    let path = path();
    let server = server_at(&path, i32::MAX - 1).await;
    let endpoint = server.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let mut first = Peer::start(layout, &endpoint).await;
    let mut second = Peer::start(layout, &endpoint).await;
    let at = ours.at(layout, &path);
    let mutex = at.mutex().unwrap();
    let acquire = format!("acquire mutex {path} 0");
    let release = format!("release mutex {path}");

    // These nodes get `i32::MAX - 1` and `i32::MAX`, where the counter stops.
    assert_eq!(first.request(&acquire).await, "got");
    assert_eq!(second.request(&acquire).await, "busy");
    for holder in [1, 2] {
        assert!(is_busy(mutex.try_lock().await), "{holder}");
        assert_refused(mutex.lock().await.map(drop).unwrap_err(), &path);
        assert_eq!(children(&outside, &path).await.len(), 1, "leasehold left a node");
        if holder == 1 {
            assert_eq!(first.request(&release).await, "released");
            assert_eq!(second.request(&acquire).await, "got");
        }
    }

    // All subsequent numbers are equal. Kazoo finds no predecessor, so both peers hold the lock,
    // whereas Curator goes by the listing order.
    let both = first.request(&acquire).await == "got";
    assert!(both || layout == ClientLayout::Curator);
    assert_refused(mutex.lock().await.map(drop).unwrap_err(), &path);
    assert!(is_busy(mutex.try_lock().await));

    assert_eq!(second.request(&release).await, "released");
    if both {
        assert_eq!(first.request(&release).await, "released");
    }

    if layout == ClientLayout::Kazoo {
        for peer in [&mut first, &mut second] {
            assert_eq!(peer.request(&format!("stand {path} theirs")).await, "standing");
            assert_eq!(peer.request("lead 10000").await, "leading", "both peers lead at once");
        }
        let election = at.election().unwrap().value("ours");
        assert!(is_busy(election.try_campaign().await));
        for peer in [&mut first, &mut second] {
            assert_eq!(peer.request("resign").await, "resigned");
        }
    }

    wait_for_children(&outside, &path, 0).await;
    assert_refused(at.election().unwrap().value("ours").campaign().await.map(drop).unwrap_err(), &path);
}
