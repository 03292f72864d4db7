//! Listing and deletion of registers.

use leasehold_core::backend::{DeleteOutcome, Fingerprint, KeyKind, KeyPath};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};

use crate::fixture::*;

async fn sent_bytes(server: &EtcdServer) -> f64 {
    server.metrics().await.sum("etcd_network_client_grpc_sent_bytes_total")
}

#[tokio::test]
async fn registers_can_be_listed_and_deleted_on_a_full_server() {
    let server = EtcdServer::start(ServerOptions::default().arg("--quota-backend-bytes=2097152")).await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let version = written(session.write(&register("r"), write("v")).await);
    let mut admin = admin(&server).await;
    while admin.put("elsewhere", vec![b'x'; 500_000], None).await.is_ok() {}
    let refused = session.write(&register("new"), write("v")).await.unwrap_err();
    assert!(refused.to_string().contains("space exceeded"), "{refused}");
    assert!(session.registers(KeyKind::Register, "", "", 10).await.unwrap().contains(&register("r")));
    assert_eq!(session.delete(&register("r"), version).await.unwrap(), DeleteOutcome::Deleted);
    assert_eq!(session.read(&register("r")).await.unwrap(), None);
}

#[tokio::test]
async fn listing_skips_values_and_nested_namespaces() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let own = [register("a"), register("nested"), register("nested0"), register("z")];
    put_all(&server, own.iter().map(|path| path.as_str().into()), &[b'x'; 100_000]).await;
    let nested = (0..2000).map(|number| format!("{}/registers/{number}", own[1]).into_bytes());
    let foreign = (0..20).map(|byte| [own[1].as_str().as_bytes(), &[b'/', 0xff, byte]].concat());
    put_all(&server, nested.chain(foreign), b"").await;
    let before = sent_bytes(&server).await;
    assert_eq!(session.registers(KeyKind::Register, "", "", 10).await.unwrap(), own);
    let sent = sent_bytes(&server).await - before;
    assert!(sent < 10_000.0, "{sent} bytes");
}

#[tokio::test]
async fn once_records_are_listed_across_hash_ranges() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let mut all: Vec<KeyPath> =
        (0..1000).map(|number| path(KeyKind::Once, &format!("job/{number}"))).collect();
    all.sort();
    put_all(&server, all.iter().map(|path| path.as_str().into()), b"").await;

    for after in ["", "!", "7", "7F", "efffffff", "ff", "g", all[500].last_segment()] {
        for count in [1, 20, 200, 2000] {
            let later = all.iter().filter(|path| path.last_segment() > after);
            let expected: Vec<_> = later.take(count).cloned().collect();
            let before = handled_requests(&server, "Range").await;
            assert_eq!(
                session.registers(KeyKind::Once, "", after, count).await.unwrap(),
                expected,
                "{after}"
            );

            let requests = handled_requests(&server, "Range").await - before;
            // The session's watch also reads its key once.
            assert!(count > 1000 || requests <= 4, "{requests} requests for {count} after {after}");
        }
    }
}

/// Behind a proxy, a restore can reuse a version without the session noticing anything.
#[tokio::test]
async fn the_server_compares_a_fingerprint_without_sending_the_value() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let path = register("r");
    put_all(&server, [path.as_str().into()], &[b'b'; 100_000]).await;
    let version = session.read(&path).await.unwrap().unwrap().version;

    let before = sent_bytes(&server).await;
    for (prefix, expected) in [("bbb", true), ("bba", false), ("bbc", false), ("a", false), ("c", false)] {
        let seen = Fingerprint { version, prefix: prefix.into() };
        assert_eq!(session.register_matches(&path, &seen).await.unwrap(), expected, "{prefix}");
    }

    let sent = sent_bytes(&server).await - before;
    assert!(sent < 10_000.0, "{sent} bytes");
}
