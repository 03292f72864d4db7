//! Registers.

use std::time::Duration;

use bytes::Bytes;
use leasehold_core::Coordinator;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, DeleteOutcome, HeldEntry, KeyKind, KeyPath, Mode, RegisterWrite,
    RegisterWriteOutcome, UpdateEntry,
};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::fixture::*;

pub(crate) fn write(value: &'static str, if_version: Option<u64>) -> RegisterWrite {
    RegisterWrite { value: Bytes::from_static(value.as_bytes()), if_version, if_held: None }
}

#[tokio::test]
async fn a_guarded_write_succeeds_only_while_the_lock_is_held() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();
    let path = lock(&ns, "l");
    let qa = a.queue(&path);
    let qb = b.queue(&path);
    let x = ids.next();

    let under = |entry: &HeldEntry, value, if_version| RegisterWrite {
        if_held: Some(entry.clone()),
        ..write(value, if_version)
    };
    let mut entry = HeldEntry { queue: path.clone(), attempt: x, order: 1, mode: Mode::Exclusive };
    assert_eq!(a.write(&register, under(&entry, "1", None)).await.unwrap(), RegisterWriteOutcome::NotHeld);

    enqueue_exclusive(&*qa, x).await;
    entry.order = qa.entry(x).await.unwrap().unwrap().order;
    let held = |value, if_version| under(&entry, value, if_version);
    let first = written(a.write(&register, held("1", None)).await);
    assert_eq!(a.write(&register, held("2", Some(0))).await.unwrap(), RegisterWriteOutcome::VersionDiffers);
    written(b.write(&register, held("2", Some(first))).await);

    // A mode change replaces the holder's node.
    let change = UpdateEntry { attempt: x, mode: Mode::Shared, value: Bytes::new(), if_version: None };
    qa.update_entry(change).await.unwrap();
    entry.mode = Mode::Shared;
    let held = |value, if_version| under(&entry, value, if_version);
    written(a.write(&register, held("3", None)).await);
    let last = written(b.write(&register, held("4", None)).await);
    a.read(&register).await.unwrap();

    // `b` withdraws the entry, so only the server can reject `a`'s write.
    withdraw(&*qb, x).await;
    assert_eq!(a.write(&register, held("5", Some(last))).await.unwrap(), RegisterWriteOutcome::NotHeld);
    assert_eq!(a.write(&register, held("5", Some(u64::MAX))).await.unwrap(), RegisterWriteOutcome::NotHeld);
    assert_eq!(a.read(&register).await.unwrap().unwrap().value, "4");
}

#[tokio::test]
async fn register_changes_are_reported() {
    let server = server().await;
    let ns = namespace();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Barrier, "r").unwrap();

    let mut created = Box::pin(b.register_changed(&register, 0));
    assert!(stays_pending(&mut created).await);
    let first = written(a.write(&register, write("x", None)).await);
    soon(created).await.unwrap();
    soon(b.register_changed(&register, 0)).await.unwrap();

    let mut changed = Box::pin(b.register_changed(&register, first));
    assert!(stays_pending(&mut changed).await);
    let second = written(a.write(&register, write("x", None)).await);
    soon(changed).await.unwrap();

    let mut deleted = Box::pin(b.register_changed(&register, second));
    assert!(stays_pending(&mut deleted).await);

    // Delete the register like `deleteall`.
    let client = raw_client(&server.endpoint()).await;
    let node = node_of(&register);
    let [marker] = &client.list_children(&node).await.unwrap()[..] else { panic!("a single marker") };
    client.delete(&format!("{node}/{marker}"), None).await.unwrap();
    client.delete(&node, None).await.unwrap();
    soon(deleted).await.unwrap();
    soon(b.register_changed(&register, second)).await.unwrap();
}

/// A server is paused during a write, and receives a read before it has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_from_a_lagging_server_sees_confirmed_writes() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let ns = namespace();
    let lagging = cluster.node((leader + 1) % 3);
    let writer = open(&cluster.node(leader).endpoint(), &ns).await;
    let reader = open(&lagging.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();

    for round in 0..30_u8 {
        lagging.pause();
        let write =
            RegisterWrite { value: Bytes::copy_from_slice(&[round]), if_version: None, if_held: None };
        let written = writer.write(&register, write).await.unwrap();

        let reading = tokio::spawn({
            let reader = reader.clone();
            let register = register.clone();
            async move { reader.read(&register).await }
        });

        // Let the read reach the paused server.
        tokio::time::sleep(Duration::from_millis(20)).await;
        lagging.resume();
        let seen = reading.await.unwrap().unwrap().expect("the register exists");
        assert_eq!(seen.value, [round][..]);
        assert_eq!(written, RegisterWriteOutcome::Written { version: seen.version });
    }

    // The reader has no stamp of these versions, and must not trust its server either.
    let record = KeyPath::new(&ns, KeyKind::Once, "r").unwrap();
    for _ in 0..10 {
        lagging.pause();
        let version = written(writer.write(&record, write("v", None)).await);
        let resume = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            lagging.resume();
        };
        let (deleted, ()) = tokio::join!(reader.delete(&record, version), resume);
        assert_eq!(deleted.unwrap(), DeleteOutcome::Deleted);
    }
}

#[tokio::test]
async fn manually_created_nodes_can_be_written_and_deleted() {
    let server = server().await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let client = raw_client(&server.endpoint()).await;
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let register = KeyPath::new(&ns, KeyKind::Once, "r").unwrap();
    let node = node_of(&register);
    client.mkdir(&node, &options).await.unwrap();
    let by_hand = session.read(&register).await.unwrap().unwrap().version;
    // The next node has the same data version.
    let other = open(&server.endpoint(), &ns).await;
    assert_eq!(other.delete(&register, by_hand).await.unwrap(), DeleteOutcome::Deleted);
    let version = written(other.write(&register, write("v", Some(0))).await);
    let stale = session.write(&register, write("stale", Some(by_hand))).await;
    assert_eq!(stale.unwrap(), RegisterWriteOutcome::VersionDiffers);

    client.set_data(&node, b"edited", None).await.unwrap();
    assert_eq!(other.delete(&register, version).await.unwrap(), DeleteOutcome::VersionDiffers);
    let edited = session.read(&register).await.unwrap().unwrap();
    assert_eq!(edited.value, "edited");
    client.mkdir(&format!("{node}/foreign"), &options).await.unwrap();
    let version = written(session.write(&register, write("v", Some(edited.version))).await);
    assert_fails(session.delete(&register, version).await, BackendErrorKind::Corrupt, "foreign children");
    client.delete(&format!("{node}/foreign"), None).await.unwrap();
    assert_eq!(session.delete(&register, version).await.unwrap(), DeleteOutcome::Deleted);
}

#[tokio::test]
async fn foreign_nodes_are_not_listed() {
    let server = server().await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let client = raw_client(&server.endpoint()).await;
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());

    for kind in [KeyKind::Register, KeyKind::Once] {
        let register = KeyPath::new(&ns, kind, "r").unwrap();
        written(session.write(&register, write("v", None)).await);

        let misplaced = KeyPath::new(&ns, KeyKind::Once, "misplaced").unwrap();
        let misplaced = misplaced.last_segment();
        let shard = if misplaced.starts_with("00") { "01" } else { "00" };
        let in_shard = format!("{shard}/{misplaced}");
        let outside = format!("x y/{misplaced}");
        let in_shard = (kind == KeyKind::Once).then_some(in_shard.as_str());
        for node in ["a b", "%zz", "锁", misplaced, &outside].into_iter().chain(in_shard) {
            client.mkdir(&format!("/{}/!{}/{node}", ns.as_str(), kind.segment()), &options).await.unwrap();
        }

        assert_eq!(session.registers(kind, "", "", 100).await.unwrap(), [register]);
    }
}

/// After a restore, another write gets the marker and the data version of a forgotten write.
#[tokio::test]
async fn a_version_rolled_back_by_a_restore_is_rejected() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();
    let saved = written(session.write(&register, write("saved", Some(0))).await);
    server.back_up().await;
    let forgotten = written(session.write(&register, write("forgotten", Some(saved))).await);
    server.restore().await;
    server.restart().await;
    // The new session raises the zxid, so the server accepts the first session again.
    let other = open(&server.endpoint(), &ns).await;
    assert!(written(other.write(&register, write("new", Some(saved))).await) > forgotten);
    let late = soon(retry_transient(async || session.write(&register, write("late", Some(forgotten))).await));
    assert_eq!(late.await, RegisterWriteOutcome::VersionDiffers);
}

/// Writes to the root node until the server has reached `zxid`.
async fn advance_to(client: &Client, zxid: i64) {
    while client.set_data("/", &[], None).await.unwrap().mzxid < zxid {}
}

/// The value is too large to be compared as a whole, and the watcher is only let back in after the
/// new value has taken the zxid of the forgotten one.
#[tokio::test]
async fn a_read_only_watcher_sees_a_large_value_despite_a_reused_zxid() {
    const REUSED_ZXID: i64 = 100;
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let node = node_of(&KeyPath::new(&ns, KeyKind::Register, "r").unwrap());
    let write_large = async |client: &Client, nonce: u64, text: &str| {
        advance_to(client, REUSED_ZXID - 1).await;
        let value = format!("leasehold/1 -:{nonce:016x}\n{text:50000}");
        client.set_data(&node, value.as_bytes(), None).await.unwrap();
    };

    let writer = coordinator([server.endpoint()], &ns).await;
    writer.register("r").write("saved").await.unwrap();
    writer.shutdown(TTL).await.unwrap();
    let builder = Coordinator::builder(backend(&server.endpoint())).namespace(ns.clone());
    let watcher = builder.read_only(true).ttl(TTL).connect_timeout(TTL).connect().await.unwrap();
    let client = raw_client(&server.endpoint()).await;
    server.back_up().await;

    write_large(&client, 1, "forgotten").await;
    let mut values = watcher.register("r").watch().unwrap();
    let mut next_value = async || soon(values.next()).await.unwrap().unwrap().unwrap().value;
    assert!(next_value().await.starts_with(b"forgotten"));

    server.restore().await;
    server.restart().await;
    let client = raw_client(&server.endpoint()).await;
    write_large(&client, 2, "new").await;
    advance_to(&client, 2 * REUSED_ZXID).await;

    assert!(next_value().await.starts_with(b"new"));
}
