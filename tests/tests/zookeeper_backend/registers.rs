//! Registers.

use std::time::Duration;

use bytes::Bytes;
use leasehold_core::{
    AttemptIds, BackendErrorKind, HeldEntry, KeyPath, Kind, Mode, RegisterWrite, RegisterWriteOutcome,
    UpdateEntry, VersionedValue,
};
use leasehold_testkit::servers::{ServerOptions, ZooKeeperCluster};

use crate::fixture::*;

fn write(value: &'static str, if_version: Option<u64>) -> RegisterWrite {
    RegisterWrite { value: Bytes::from_static(value.as_bytes()), if_version, if_held: None }
}

#[tokio::test]
async fn compare_and_set() {
    let (server, ns) = (server().await, namespace());
    let (a, b) = (open(&server.endpoint(), &ns).await, open(&server.endpoint(), &ns).await);
    let register = KeyPath::new(&ns, Kind::Register, "r").unwrap();
    assert_eq!(a.read(&register).await.unwrap(), None);
    for wrong in [7, u64::MAX] {
        let refused = a.write(&register, write("x", Some(wrong))).await;
        assert_eq!(refused.unwrap(), RegisterWriteOutcome::VersionDiffers);
    }
    let version = written(a.write(&register, write("x", Some(0))).await);
    assert!(version > 0);
    assert_eq!(b.write(&register, write("y", Some(0))).await.unwrap(), RegisterWriteOutcome::VersionDiffers);
    let second = written(b.write(&register, write("y", Some(version))).await);
    let third = written(a.write(&register, write("z", None)).await);
    assert!(version < second && second < third);
    assert_eq!(a.read(&register).await.unwrap(), Some(VersionedValue { value: "z".into(), version: third }));
    let another = KeyPath::new(&ns, Kind::Barrier, "unconditional").unwrap();
    written(a.write(&another, write("z", None)).await);
    let most = vec![0; 1 << 20];
    let large = RegisterWrite { value: most.into(), if_version: None, if_held: None };
    assert_eq!(kind(a.write(&register, large).await), BackendErrorKind::TooLarge);
}

#[tokio::test]
async fn only_while_held() {
    let (server, ns, ids) = (server().await, namespace(), AttemptIds::new().unwrap());
    let (a, b) = (open(&server.endpoint(), &ns).await, open(&server.endpoint(), &ns).await);
    let register = KeyPath::new(&ns, Kind::Register, "r").unwrap();
    let path = lock(&ns, "l");
    let (qa, qb) = (a.queue(&path), b.queue(&path));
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
    assert_eq!(written(a.write(&register, held("1", None)).await), 1);
    assert_eq!(a.write(&register, held("2", Some(0))).await.unwrap(), RegisterWriteOutcome::VersionDiffers);
    assert_eq!(written(b.write(&register, held("2", Some(1))).await), 2);
    // A mode change replaces the holder's node.
    let change = UpdateEntry { attempt: x, mode: Mode::Shared, value: Bytes::new(), if_version: None };
    qa.update_entry(change).await.unwrap();
    entry.mode = Mode::Shared;
    let held = |value, if_version| under(&entry, value, if_version);
    assert_eq!(written(a.write(&register, held("3", None)).await), 3);
    assert_eq!(written(b.write(&register, held("4", None)).await), 4);
    // `b` withdraws the entry, so only the server can reject `a`'s write.
    withdraw(&*qb, x).await;
    assert_eq!(a.write(&register, held("5", Some(4))).await.unwrap(), RegisterWriteOutcome::NotHeld);
    assert_eq!(a.write(&register, held("5", Some(u64::MAX))).await.unwrap(), RegisterWriteOutcome::NotHeld);
    assert_eq!(a.read(&register).await.unwrap().unwrap().value, "4");
}

#[tokio::test]
async fn register_changes_are_reported() {
    let (server, ns) = (server().await, namespace());
    let (a, b) = (open(&server.endpoint(), &ns).await, open(&server.endpoint(), &ns).await);
    let register = KeyPath::new(&ns, Kind::Barrier, "r").unwrap();
    let mut created = Box::pin(b.register_changed(&register, 0));
    assert!(stays_pending(&mut created).await);
    a.write(&register, write("x", None)).await.unwrap();
    soon(created).await.unwrap();
    soon(b.register_changed(&register, 0)).await.unwrap();
    let mut changed = Box::pin(b.register_changed(&register, 1));
    assert!(stays_pending(&mut changed).await);
    a.write(&register, write("x", None)).await.unwrap();
    soon(changed).await.unwrap();
    let deleted = b.register_changed(&register, 2);
    observer(&server.endpoint()).await.delete(&format!("/{register}"), None).await.unwrap();
    soon(deleted).await.unwrap();
    soon(b.register_changed(&register, 2)).await.unwrap();
}

/// A server is paused during a write, and receives a read before it has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_from_a_lagging_server_sees_confirmed_writes() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let (leader, ns) = (cluster.leader().await, namespace());
    let lagging = cluster.node((leader + 1) % 3);
    let writer = open(&cluster.node(leader).endpoint(), &ns).await;
    let reader = open(&lagging.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, Kind::Register, "r").unwrap();
    for round in 0..30_u8 {
        lagging.pause();
        let write =
            RegisterWrite { value: Bytes::copy_from_slice(&[round]), if_version: None, if_held: None };
        let written = writer.write(&register, write).await.unwrap();
        let reading = tokio::spawn({
            let (reader, register) = (reader.clone(), register.clone());
            async move { reader.read(&register).await }
        });
        // Let the read reach the paused server.
        tokio::time::sleep(Duration::from_millis(20)).await;
        lagging.resume();
        let seen = reading.await.unwrap().unwrap().expect("the register exists");
        assert_eq!(seen.value, [round][..]);
        assert_eq!(written, RegisterWriteOutcome::Written { version: seen.version });
    }
}
