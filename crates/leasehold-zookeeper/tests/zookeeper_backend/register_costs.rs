//! The costs of registers and their listings, in requests, bytes and nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_core::backend::{DeleteOutcome, KeyKind, KeyPath};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use zookeeper_client::{Acls, CreateMode};

use crate::costs::received;
use crate::fixture::*;
use crate::registers::write;

const ROUNDS: u64 = 100;

/// Returns the requests per call. Rounding down removes the renewals and pings.
async fn requests_per_call(server: &ZooKeeperServer, mut call: impl AsyncFnMut()) -> u64 {
    let before = received(server).await;
    for _ in 0..ROUNDS {
        call().await;
    }
    (received(server).await - before) / ROUNDS
}

/// Creates the nodes of many registers in large transactions, without markers.
pub(crate) async fn fill(server: &ZooKeeperServer, registers: &[KeyPath]) {
    let client = raw_client(&server.endpoint()).await;
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let nodes: Vec<_> = registers.iter().map(node_of).collect();
    let parents: BTreeSet<_> = nodes.iter().map(|node| node.rsplit_once('/').unwrap().0).collect();
    for parent in parents {
        client.mkdir(parent, &options).await.unwrap();
    }
    for nodes in nodes.chunks(500) {
        let mut writer = client.new_multi_writer();
        for node in nodes {
            writer.add_create(node, b"", &options).unwrap();
        }
        writer.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_conditional_write_with_a_cached_version_takes_one_request() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let other = open(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();

    let mut version = written(session.write(&register, write("v", Some(0))).await);
    let chained = async || version = written(session.write(&register, write("v", Some(version))).await);
    assert_eq!(requests_per_call(&server, chained).await, 1);

    let foreign = async || {
        let version = written(other.write(&register, write("v", None)).await);
        written(session.write(&register, write("v", Some(version))).await);
    };
    assert_eq!(requests_per_call(&server, foreign).await, 1 + 2 + 1);

    let read_first = async || {
        let version = session.read(&register).await.unwrap().unwrap().version;
        assert_eq!(session.delete(&register, version).await.unwrap(), DeleteOutcome::Deleted);
        written(other.write(&register, write("v", Some(0))).await);
    };
    assert_eq!(requests_per_call(&server, read_first).await, 3 + 1 + 1);
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn listing_a_page_of_once_records_reads_only_a_few_shards() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;

    // A `sync` and the list of shards, then a shard per record, or a single shard.
    for (count, max_requests, max_bytes) in [(20, 2 + 1 + 8, 2_000), (25_600, 2 + 1, 8_000)] {
        let ns = namespace();
        let record = |number| KeyPath::new(&ns, KeyKind::Once, &format!("job/{number}")).unwrap();
        let records: Vec<_> = (0..count).map(record).collect();
        fill(&server, &records).await;
        let session = open(&proxy.endpoint(), &ns).await;

        let mut starts = records.iter().cycle();
        let before = proxy.counts().reply_bytes;
        let requests = requests_per_call(&server, async || {
            session.registers(KeyKind::Once, "", starts.next().unwrap().last_segment(), 8).await.unwrap();
        });
        let requests = requests.await;
        let bytes = (proxy.counts().reply_bytes - before) as u64 / ROUNDS;

        assert!(
            requests <= max_requests && bytes <= max_bytes,
            "{count}: {requests} requests, {bytes} bytes"
        );
        assert_eq!(session.registers(KeyKind::Once, "", "", usize::MAX).await.unwrap().len(), count);
        session.close().await;
    }
}

#[tokio::test]
async fn a_listing_over_a_megabyte_does_not_drop_the_connection() {
    let server = server().await;
    let ns = namespace();
    let register = |number| KeyPath::new(&ns, KeyKind::Register, &format!("{number:04}{}", " ".repeat(250)));
    let registers: Vec<_> = (0..3000).map(|number| register(number).unwrap()).collect();
    fill(server, &registers).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let session = open(&proxy.endpoint(), &ns).await;
    let before = proxy.counts();
    assert!(session.registers(KeyKind::Register, "", "", 8).await.unwrap() == registers);
    assert_eq!(session.registers(KeyKind::Latch, "", "", 8).await.unwrap(), []);
    assert!(proxy.counts().reply_bytes - before.reply_bytes > 2 << 20);
    assert_eq!(proxy.counts().accepted, before.accepted);
}

/// Some server versions lose the records of a shard that is recreated during a snapshot.
#[tokio::test]
async fn empty_shards_are_kept() {
    let options = ServerOptions::default().container_check_interval(Duration::from_millis(10));
    let server = ZooKeeperServer::start(options).await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let client = raw_client(&server.endpoint()).await;
    let record = KeyPath::new(&ns, KeyKind::Once, "job").unwrap();
    let version = written(session.write(&record, write("v", Some(0))).await);

    assert_eq!(session.delete(&record, version).await.unwrap(), DeleteOutcome::Deleted);

    // The server needs two passes to remove nested containers, so the first one has finished.
    let container = CreateMode::Container.with_acls(Acls::anyone_all());
    client.mkdir("/outer/inner/child", &container).await.unwrap();
    client.delete("/outer/inner/child", None).await.unwrap();
    until(async || client.check_stat("/outer").await.unwrap().is_none()).await;

    assert_eq!(client.list_children(&format!("/{}/!once", ns.as_str())).await.unwrap().len(), 1);
    assert_eq!(session.registers(KeyKind::Once, "", "", 8).await.unwrap(), []);
}
