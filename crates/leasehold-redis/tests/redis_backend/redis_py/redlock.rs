//! A key shared with Redlock clients that use a single server.

use std::time::Duration;

use leasehold_fixtures::interop::{self, handoff_rounds};
use leasehold_fixtures::process::Worker;
use leasehold_testkit::is_busy;

use super::fixture::{KEY, build_peer, lock, request, server};

#[tokio::test]
#[ignore = "needs node-redlock"]
async fn the_single_key_lock_interoperates_with_node_redlock() {
    let (_, pinned) =
        include_str!("../../../../../tests/peers/node/package.json").split_once(r#""redlock": ""#).unwrap();
    share_with("node-redlock", pinned.split('"').next().unwrap(), &build_peer("node-peer.sh", &[]).await)
        .await;
}

#[tokio::test]
#[ignore = "needs redsync"]
async fn the_single_key_lock_interoperates_with_redsync() {
    let (_, pinned) =
        include_str!("../../../../../tests/peers/go/go.mod").split_once("redsync/v4 v").unwrap();
    share_with("redsync (Go)", pinned.lines().next().unwrap(), &build_peer("go-peer.sh", &["redsync"]).await)
        .await;
}

async fn share_with(client: &str, version: &str, program: &str) {
    let mut record = interop::record_interop(client, version, "lock on one key");
    let server = server().await;
    let lock = lock(&server.endpoint()).await.ttl(Duration::from_secs(60));
    let mut peer = Worker::start(program, [server.endpoint(), KEY.to_owned()]);
    peer.expect("ready").await;
    for _ in 0..handoff_rounds() {
        let guard = lock.try_lock().await.expect("the peer has released the lock");
        assert_eq!(request(&mut peer, "acquire").await, "refused");
        guard.release().await.unwrap();
        for command in ["acquire", "extend"] {
            assert_eq!(request(&mut peer, command).await, "ok", "{command}");
            assert!(is_busy(lock.try_lock().await));
        }
        assert_eq!(request(&mut peer, "release").await, "ok");
    }

    // On both sides, a former holder leaves the key of its successor alone.
    let stale = lock.lock().await.unwrap();
    server.command(&["DEL", KEY]).await;
    assert_eq!(request(&mut peer, "acquire").await, "ok");
    assert!(stale.release().await.unwrap_err().loss_reason().is_some());
    assert_eq!(request(&mut peer, "extend").await, "ok");

    let holder = lock.holder().await.unwrap().unwrap();
    assert!(lock.force_release(&holder).await.unwrap());
    let guard = lock.lock().await.unwrap();
    for command in ["extend", "release"] {
        assert_eq!(request(&mut peer, command).await, "refused", "{command}");
    }
    guard.release().await.unwrap();
    record.add_acquisitions(2 * handoff_rounds() + 3);
}
