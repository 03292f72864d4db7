//! Server administration and network problems while sessions are open.

use std::time::Duration;

use leasehold::redis::SingleKeyClient;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use leasehold_fixtures::until_queued;
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;
use tokio::time::timeout;

use crate::fixture::{LONG_TTL, soon};

async fn connect(server: &RedisServer, user: &str, ttl: &str) -> Coordinator {
    leasehold::connect(&format!("redis://{user}{}/prod?ttl={ttl}", server.endpoint())).await.unwrap()
}

/// Since Redis 7, `ACL SETUSER` grants no channels by default.
#[tokio::test]
async fn missing_channel_permission_leaves_no_entry() {
    let server = RedisServer::start(ServerOptions::default()).await;
    server.command(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "resetchannels", "+@all"]).await;
    // The first session writes the format version, which needs a channel too.
    let other = connect(&server, "", "60s").await;
    let app = connect(&server, "app:pw@", "60s").await;
    let refused = app.mutex("x").lock().await.map(drop).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::PermissionDenied, "{refused}");
    assert!(!is_busy(other.mutex("x").try_lock().await), "the refused acquisition left an entry");
}

/// The deadline and the first renewal are both timed from the request that opened the session.
#[tokio::test]
async fn a_session_that_was_opened_slowly_is_renewed_in_time() {
    let server = RedisServer::start(ServerOptions::default()).await;
    server.command(&["CLIENT", "PAUSE", "21000", "WRITE"]).await;
    let url = format!("redis://{}/prod?ttl=30s&request_timeout=60s&connect_timeout=60s", server.endpoint());
    let guard = leasehold::connect(&url).await.unwrap().mutex("x").lock().await.unwrap();
    assert!(timeout(Duration::from_secs(12), guard.lost()).await.is_err(), "lock lost on a healthy server");
}

/// Simulates a firewall that drops idle connections.
#[tokio::test]
async fn single_key_lock_survives_a_dropped_idle_connection() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let builder =
        SingleKeyClient::from_url(format!("redis://{}?request_timeout=10s", proxy.endpoint())).unwrap();
    let lock = builder.connect().await.unwrap().lock("k").ttl(LONG_TTL);
    lock.try_lock().await.unwrap().release().await.unwrap();
    proxy.hold_requests();
    let guard = lock.try_lock().await.expect("the key is free");
    guard.release().await.unwrap();
    // The delayed request arrives and sets the key, although no caller is waiting.
    proxy.release();
    soon(lock.lock()).await.unwrap().release().await.unwrap();
}

/// As in the URLs of other clients.
#[tokio::test]
async fn a_leading_number_in_the_url_path_selects_the_database() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let at = async |path: &str| {
        leasehold::connect(&format!("redis://{}/{path}", server.endpoint())).await.unwrap()
    };
    let first = at("prod").await.mutex("one");
    let third = at("3/prod").await;
    let other = at("3/prod").await.mutex("one");
    let _held = first.lock().await.unwrap();
    let guard = third.mutex("one").lock().await.unwrap();
    let keys = server.command(&["INFO", "keyspace"]).await.text();
    assert!(keys.contains("db0:") && keys.contains("db3:"), "{keys}");
    let mut waiting = tokio::spawn(async move { other.lock().await });
    until_queued(&third, "one", 2).await;
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    soon(&mut waiting).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn single_key_lock_handles_duration_max() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let builder = SingleKeyClient::from_url(format!("redis://{}", server.endpoint())).unwrap();
    let client =
        builder.connect_timeout(Duration::MAX).request_timeout(Duration::MAX).connect().await.unwrap();
    let refused = client.lock("k").ttl(Duration::MAX).lock().await.map(drop).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "{refused}");
    server.command(&["SET", "k", "foreign", "PXAT", "9223372036854775807"]).await;
    let lock = client.lock("k").ttl(LONG_TTL).poll_interval(Duration::MAX);
    assert!(is_busy(lock.try_lock().await));
    assert!(lock.holder().await.unwrap().unwrap().expires_in().is_some());
    server.command(&["PEXPIRE", "k", "100"]).await;
    soon(lock.try_lock_for(Duration::MAX)).await.unwrap().release().await.unwrap();
}
