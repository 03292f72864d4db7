//! A read/write lock shared with Curator or kazoo.

use std::time::Duration;

use leasehold::ErrorKind;
use leasehold::interop::ClientLayout;
use leasehold_fixtures::interop::handoff_rounds;
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fixture::*;
use super::peer::{Peer, start_sharing};

test_with_curator_and_kazoo!(
    readers_share_and_writers_do_not,
    readers_queue_behind_a_waiting_writer,
    lock_alternates_between_clients,
    no_reader_sees_a_partial_write,
    downgrade_is_unsupported
);

async fn readers_share_and_writers_do_not(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "read/write lock").await;
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let lock = ours.at(layout, &path).rw_lock().unwrap();
    let (read, write) = match layout {
        ClientLayout::Curator => ("-__READ__", "-__WRIT__"),
        _ => ("__rlock__", "__lock__"),
    };

    let reader = lock.read().await.unwrap();
    let nodes = children(&outside, &path).await;
    assert!(nodes.len() == 1 && matches_layout(layout, &nodes[0], read), "{nodes:?}");
    assert_eq!(peer.request(&format!("acquire read {path} 0")).await, "got");
    assert_eq!(peer.request(&format!("release read {path}")).await, "released");
    assert_eq!(peer.request(&format!("acquire write {path} 200")).await, "busy");
    reader.release().await.unwrap();

    let writer = lock.write().await.unwrap();
    let nodes = children(&outside, &path).await;
    assert!(nodes.len() == 1 && matches_layout(layout, &nodes[0], write), "{nodes:?}");
    assert_eq!(peer.request(&format!("acquire read {path} 200")).await, "busy");
    assert_eq!(peer.request(&format!("acquire write {path} 200")).await, "busy");
    writer.release().await.unwrap();

    assert_eq!(peer.request(&format!("acquire read {path} 0")).await, "got");
    lock.read().await.unwrap().release().await.unwrap();
    assert!(is_busy(lock.try_write().await));
    assert_eq!(peer.request(&format!("release read {path}")).await, "released");

    assert_eq!(peer.request(&format!("acquire write {path} 0")).await, "got");
    assert!(is_busy(lock.try_read().await));
    assert!(is_busy(lock.try_write().await));
    assert_eq!(peer.request(&format!("release write {path}")).await, "released");
    lock.try_write().await.expect("the lock is free").release().await.unwrap();
    interop.add_acquisitions(7);
}

async fn readers_queue_behind_a_waiting_writer(layout: ClientLayout) {
    let (endpoint, path, mut writes, mut interop) = start_sharing(layout, "read/write lock").await;
    let mut reads = Peer::start(layout, &endpoint).await;
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let lock = ours.at(layout, &path).rw_lock().unwrap();

    // The peer's writer waits for a reader. A later leasehold reader does not overtake the writer.
    let reader = lock.read().await.unwrap();
    writes.send(&format!("acquire write {path} 10000")).await;
    wait_for_children(&outside, &path, 2).await;
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.read().await.unwrap() }
    });
    sleep(Duration::from_millis(200)).await;
    assert!(!waiting.is_finished());
    reader.release().await.unwrap();
    assert_eq!(writes.line().await, "got");
    sleep(Duration::from_millis(200)).await;
    assert!(!waiting.is_finished());
    assert_eq!(writes.request(&format!("release write {path}")).await, "released");
    let reader = soon(waiting).await.unwrap();

    // The reverse: the peer's reader does not overtake a waiting leasehold writer.
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.write().await.unwrap() }
    });
    wait_for_children(&outside, &path, 2).await;
    assert_eq!(reads.request(&format!("acquire read {path} 200")).await, "busy");
    reads.send(&format!("acquire read {path} 10000")).await;
    reader.release().await.unwrap();
    let writer = soon(waiting).await.unwrap();
    sleep(Duration::from_millis(200)).await;
    assert!(writer.is_held());
    writer.release().await.unwrap();
    assert_eq!(reads.line().await, "got");
    interop.add_acquisitions(5);
}

async fn lock_alternates_between_clients(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "read/write lock").await;
    let lock = coordinator(&endpoint).await.at(layout, &path).rw_lock().unwrap();
    let [read, write] = ["read", "write"].map(|kind| format!("acquire {kind} {path} 0"));
    let [release_read, release_write] = ["read", "write"].map(|kind| format!("release {kind} {path}"));

    let mut last = None;
    for _ in 0..handoff_rounds() / 2 {
        let writer = lock.try_write().await.expect("the peer has released the lock");
        assert!(last < Some(writer.fencing_token()));
        assert_eq!(peer.request(&read).await, "busy");
        writer.release().await.unwrap();

        assert_eq!(peer.request(&read).await, "got");
        assert!(is_busy(lock.try_write().await));
        let reader = lock.try_read().await.expect("readers share the lock");
        last = Some(reader.fencing_token());
        assert_eq!(peer.request(&release_read).await, "released");
        reader.release().await.unwrap();

        assert_eq!(peer.request(&write).await, "got");
        assert!(is_busy(lock.try_read().await));
        assert_eq!(peer.request(&release_write).await, "released");
        interop.add_acquisitions(4);
    }
}

/// Both clients write under the write lock, and leasehold also reads.
async fn no_reader_sees_a_partial_write(layout: ClientLayout) {
    const TIMES: usize = 60;
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "read/write lock").await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("number");
    std::fs::write(&file, "0").unwrap();
    peer.send(&format!("increment write {path} {} {TIMES}", file.display())).await;

    let lock = coordinator(&endpoint).await.at(layout, &path).rw_lock().unwrap();
    let mut tasks = JoinSet::new();
    for writes in [true, false, false] {
        let lock = lock.clone();
        let file = file.clone();
        tasks.spawn(async move {
            for _ in 0..TIMES {
                let read = || std::fs::read_to_string(&file).unwrap();
                if writes {
                    let guard = soon(lock.write()).await.unwrap();
                    let number: usize = read().parse().unwrap();
                    // Simulate a partial write.
                    std::fs::write(&file, "").unwrap();
                    tokio::task::yield_now().await;
                    std::fs::write(&file, (number + 1).to_string()).unwrap();
                    soon(guard.release()).await.unwrap();
                } else {
                    let guard = soon(lock.read()).await.unwrap();
                    let before = read();
                    sleep(Duration::from_millis(1)).await;
                    assert!(!before.is_empty() && before == read(), "the file changed under a read lock");
                    soon(guard.release()).await.unwrap();
                }
            }
        });
    }

    tasks.join_all().await;
    assert_eq!(peer.line().await, "incremented");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), (2 * TIMES).to_string());
    interop.add_acquisitions(4 * TIMES as u64);
}

async fn downgrade_is_unsupported(layout: ClientLayout) {
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let path = path();
    let writer = ours.at(layout, &path).rw_lock().unwrap().write().await.unwrap();
    let error = writer.downgrade().await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error:?}");
    assert!(error.to_string().contains(&path), "{error}");
}

/// Newer Curator versions downgrade: they create a read node at the writer's position, then delete
/// the write node. Debian's version is too old, so the test simulates this.
#[tokio::test]
async fn a_writer_keeps_waiting_when_a_curator_writer_downgrades() {
    const WRITER: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-__WRIT__0000000000";
    const READER: &str = "_c_7c9e6679-7425-40de-944b-e07fc1f90ae7-__READ__0000000000";
    let endpoint = server().await.endpoint();
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;

    // A queue listing is cached briefly. Try pauses both shorter and longer than this time.
    for pause in [0, 5, 10, 20, 30, 40, 80] {
        let path = path();
        directory(&outside, &path).await;
        create_foreign_node(&outside, &path, WRITER).await;
        let lock = ours.at(ClientLayout::Curator, &path).rw_lock().unwrap();
        let waiting = tokio::spawn(async move { lock.write().await.unwrap() });

        let ours_is_there = async {
            while children(&outside, &path).await.len() < 2 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        soon(ours_is_there).await;

        sleep(Duration::from_millis(pause)).await;
        create_foreign_node(&outside, &path, READER).await;
        outside.delete(&format!("{path}/{WRITER}"), None).await.unwrap();
        sleep(Duration::from_millis(150)).await;
        assert!(!waiting.is_finished(), "after {pause} ms: a writer and a reader both hold the lock");

        outside.delete(&format!("{path}/{READER}"), None).await.unwrap();
        soon(waiting).await.unwrap().release().await.unwrap();
    }
}
