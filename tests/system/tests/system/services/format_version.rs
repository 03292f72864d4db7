//! The format version of a namespace, on every service.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    Clock, KeyPath, LockBackend, RegisterWrite, Scheme, ServiceUrl, Session, SessionOptions, check_format,
};
use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, ErrorKind};
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_memory::{Fault, MemoryService, Operation};

const LONG: Duration = Duration::from_secs(60);

async fn open(backend: &dyn LockBackend) -> Arc<dyn Session> {
    let namespace = Namespace::default();
    let clock = Clock::system();
    let options = SessionOptions {
        namespace,
        clock,
        ttl: LONG,
        connect_timeout: LONG,
        request_timeout: LONG,
        include_children: false,
    };
    backend.open_session(options).await.unwrap()
}

async fn only_one_format_is_accepted(scheme: impl Scheme, url: String, format: u32) {
    let backend = scheme.backend(&mut ServiceUrl::parse(&url).unwrap()).unwrap();
    let (admin, first, second) = tokio::join!(open(&backend), open(&backend), open(&backend));
    let path = KeyPath::format_version(&Namespace::default());
    let stored = admin.read(&path).await.unwrap().unwrap();
    assert_eq!(stored.value, format!("{format} leasehold {}", env!("CARGO_PKG_VERSION")));

    // Two builds with different formats race for a new namespace.
    let new = Namespace::parse("new").unwrap();
    let (a, b) =
        tokio::join!(check_format(first.clone(), &new, 1, LONG), check_format(second.clone(), &new, 2, LONG));
    assert_ne!(a.is_ok(), b.is_ok());
    assert_eq!((first.liveness().is_alive(), second.liveness().is_alive()), (a.is_ok(), b.is_ok()));

    let connect_with = async |stored: &str| {
        admin
            .write(&path, RegisterWrite { value: stored.to_owned().into(), if_version: None, if_held: None })
            .await
            .unwrap();
        let connected = Coordinator::builder(backend.clone()).connect_timeout(LONG).connect().await;
        assert_eq!(admin.read(&path).await.unwrap().unwrap().value, stored, "a session never overwrites it");
        connected
    };

    let refused = connect_with("99 leasehold 9.0.0").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    for part in ["has format 99, written by leasehold 9.0.0", &format!("supports only format {format}")] {
        assert!(refused.to_string().contains(part), "{refused}");
    }

    assert_eq!(connect_with("garbage").await.unwrap_err().kind(), ErrorKind::Corrupt);
    connect_with(&format!("{format} leasehold 9.0.0"))
        .await
        .expect("a newer build with the same format is compatible");
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_to_the_first_write_is_resolved_by_a_read() {
    let service = MemoryService::new();
    let new = Namespace::parse("new").unwrap();
    service.on_call(|call| if call.operation == Operation::Write { Fault::LoseReply } else { Fault::None });
    let session = check_format(open(&service.backend()).await, &new, 1, 3 * LONG).await.unwrap();
    assert!(session.read(&KeyPath::format_version(&new)).await.unwrap().unwrap().value.starts_with(b"1 "));
}

#[tokio::test]
async fn mismatched_format_version_is_rejected_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    only_one_format_is_accepted(leasehold_etcd::EtcdScheme, format!("etcd://{}", server.endpoint()), 4).await;
}

#[tokio::test]
async fn mismatched_format_version_is_rejected_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}", server.endpoint());
    only_one_format_is_accepted(leasehold_zookeeper::ZooKeeperScheme, url, 2).await;
}

#[tokio::test]
async fn mismatched_format_version_is_rejected_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    only_one_format_is_accepted(leasehold_redis::RedisScheme, format!("redis://{}", server.endpoint()), 3)
        .await;
}

#[tokio::test]
async fn mismatched_format_version_is_rejected_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    only_one_format_is_accepted(leasehold_postgres::PostgresScheme, server.url("leasehold"), 2).await;
}
