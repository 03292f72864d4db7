//! Permissions, unsupported servers, and failures to open a session.

use std::assert_matches;
use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendErrorKind, LockBackend, QueueScope, SessionOptions};
use leasehold_fixtures::servers::RedisServer;
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::conformance::record_behaviours;
use tokio::time::timeout;

use crate::fixture::*;

/// The documented ACL permissions.
pub(crate) const PERMISSIONS: [&str; 10] = [
    "~{leasehold}:*",
    "&{leasehold}:*",
    "+@read",
    "+@write",
    "+@scripting",
    "+@pubsub",
    "+@connection",
    "-@dangerous",
    "+time",
    "+info",
];

/// Creates a user with `permissions` and returns its configuration.
async fn user(server: &RedisServer, name: &str, permissions: &[&str]) -> RedisConfig {
    server.command(&[&["ACL", "SETUSER", name, "reset", "on", ">secret"], permissions].concat()).await;
    RedisConfig::new(server.endpoint()).user(name, "secret")
}

fn without(permission: &str) -> Vec<&str> {
    PERMISSIONS.into_iter().filter(|known| *known != permission).collect()
}

#[tokio::test]
async fn refused_connection_is_reported() {
    let opened = timeout(options(TTL).connect_timeout / 2, try_open(RedisConfig::new("127.0.0.1:1")));
    let opened = opened.await.expect("fails before the timeout");
    assert_fails(opened, BackendErrorKind::Unavailable, "127.0.0.1:1");
}

#[tokio::test]
async fn connecting_to_an_unresponsive_server_times_out() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    for config in [RedisConfig::new(&endpoint), RedisConfig::new(&endpoint).password("secret")] {
        let options = SessionOptions { connect_timeout: Duration::from_millis(500), ..options(TTL) };
        let opened = soon(RedisBackend::new(config).unwrap().open_session(options)).await;
        assert_eq!(kind(opened), BackendErrorKind::Unavailable);
    }
}

#[tokio::test]
async fn only_the_correct_password_authenticates() {
    let _cited = record_behaviours("redis", &[29]);
    let server = server_with(&["--requirepass", "pass word"]).await;
    let config = RedisConfig::new(server.endpoint());

    assert_eq!(kind(try_open(config.clone()).await), BackendErrorKind::Unauthenticated);
    for wrong in [config.clone().password("hunter2"), config.clone().user("me", "hunter2")] {
        let error = assert_fails(try_open(wrong).await, BackendErrorKind::Unauthenticated, "WRONGPASS");
        assert!(!format!("{error:?}").contains("hunter2"));
    }

    for correct in [config.clone().password("pass word"), config.user("default", "pass word")] {
        let session = try_open(correct).await.unwrap();
        let queue = session.queue(&lock("a"));
        let ids = AttemptIds::new().unwrap();
        let attempt = enqueue(&*queue, &ids).await;
        assert_eq!(contenders(&*queue).await, [attempt], "the subscription's connection authenticates too");
        session.close().await;
    }

    let url = format!("redis://:pass%20word@{}", server.endpoint());
    let coordinator = leasehold::connect(&url).await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_password_is_rejected_if_the_server_has_none_configured() {
    let server = server().await;
    // A default user without a password accepts any password, but only if the user name is sent
    // too.
    let error = try_open(RedisConfig::new(server.endpoint()).password("x")).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Unauthenticated, "{error:?}");
}

#[tokio::test]
async fn the_documented_permissions_are_sufficient() {
    let server = server().await;
    let config = user(&server, "app", &PERMISSIONS).await;
    let session = try_open(config.clone()).await.unwrap();
    let other = try_open(config).await.unwrap();
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    let theirs = other.queue(&lock("a"));

    let first = enqueue(&*queue, &ids).await;
    let second = enqueue(&*theirs, &ids).await;
    assert_eq!(contenders(&*theirs).await, [first, second]);

    let withdrawal = queue.withdraw(first, leasehold_core::backend::EnqueueStatus::Unknown);
    soon(async { tokio::try_join!(theirs.wait(QueueScope::Whole, entry_target(first)), withdrawal) })
        .await
        .unwrap();

    session.write(&register("r"), write("v")).await.unwrap();
    assert_eq!(other.read(&register("r")).await.unwrap().unwrap().value, "v");
    assert_eq!(other.queues(leasehold_core::backend::KeyKind::Mutex, "").await.unwrap(), [lock("a")]);

    session.close().await;
    other.close().await;
}

#[tokio::test]
async fn missing_permission_is_reported_and_leaves_no_keys() {
    let _cited = record_behaviours("redis", &[29]);
    let server = server().await;
    for missing in ["~{leasehold}:*", "+@scripting", "+@write", "+info", "+time"] {
        let config = user(&server, "app", &without(missing)).await;
        let error = try_open(config).await.map(drop).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::PermissionDenied, "without {missing}: {error:?}");
        assert_eq!(server.keys("*").await, [""; 0], "without {missing}");
    }
}

#[tokio::test]
async fn waiting_fails_without_the_subscribe_permission() {
    let server = server().await;
    let permissions =
        PERMISSIONS.map(|permission| if permission == "+@pubsub" { "+publish" } else { permission });
    let session = try_open(user(&server, "app", &permissions).await).await.unwrap();
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let attempt = enqueue(&*queue, &ids).await;

    assert_eq!(
        kind(soon(queue.view(QueueScope::Whole, &mut |_| {})).await),
        BackendErrorKind::PermissionDenied
    );
    assert_eq!(
        kind(soon(queue.wait(QueueScope::Whole, entry_target(attempt))).await),
        BackendErrorKind::PermissionDenied
    );
    let wait = soon(session.register_changed(&register("r"), 0)).await;
    assert_eq!(kind(wait), BackendErrorKind::PermissionDenied);

    // Reading works once the permission is granted.
    let _same = user(&server, "app", &PERMISSIONS).await;
    assert_eq!(contenders(&*queue).await, [attempt]);
}

#[tokio::test]
async fn a_disabled_command_is_reported_with_a_suggested_fix() {
    for command in ["TIME", "ZADD", "PUBLISH", "INFO", "SCRIPT", "EVALSHA", "AUTH"] {
        let server = server_with(&["--rename-command", command, ""]).await;
        let opened = try_open(RedisConfig::new(server.endpoint()).user("default", "hunter2")).await;
        let error = assert_fails(opened, BackendErrorKind::Unsupported, command);
        assert!(error.remedy().unwrap().contains("rename-command"), "{error}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}

#[tokio::test]
async fn standalone_mode_rejects_cluster_nodes_and_replicas() {
    // The default cluster bus port, the client port plus 10,000, may be out of range.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let node = server_with(&["--cluster-enabled", "yes", "--cluster-port", &free]).await;
    assert_eq!(kind(try_open(RedisConfig::new(node.endpoint())).await), BackendErrorKind::Unsupported);

    let primary = server().await;
    let replica = replica_of(&primary).await;
    let error = try_open(RedisConfig::new(replica.endpoint())).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Unavailable, "a Redis replica may be promoted: {error:?}");
    assert!(error.to_string().contains("is a replica"), "{error}");
}

#[tokio::test]
async fn an_evicting_server_is_rejected_unless_accept_eviction_is_set() {
    let server = server_with(&["--maxmemory", "100mb"]).await;
    let config = RedisConfig::new(server.endpoint());
    for policy in ["volatile-lru", "allkeys-lru", "volatile-ttl", "allkeys-random"] {
        server.command(&["CONFIG", "SET", "maxmemory-policy", policy]).await;
        assert_fails(try_open(config.clone()).await, BackendErrorKind::InvalidConfig, policy);
        try_open(config.clone().accept_eviction(true)).await.unwrap().close().await;
    }
    let url = format!("redis://{}?accept_eviction=true", server.endpoint());
    leasehold::connect(&url).await.unwrap();
    server.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]).await;
    try_open(config).await.unwrap().close().await;
}

#[tokio::test]
async fn server_settings_are_reported() {
    let server = server().await;
    let findings = async |config| {
        let reports =
            RedisBackend::new(config).unwrap().server_reports(Duration::from_secs(60)).await.unwrap();
        let [report] = reports.as_slice() else { panic!("{reports:?}") };
        assert_eq!((&report.endpoint, report.role.as_deref()), (&server.endpoint(), Some("primary")));
        report.findings.iter().map(|finding| finding.description.clone()).collect::<Vec<_>>()
    };
    let durable = findings(RedisConfig::new(server.endpoint())).await;
    assert_matches!(&durable[..], [only] if only.contains("no replica"));
    server.command(&["CONFIG", "SET", "appendfsync", "everysec"]).await;
    assert!(findings(RedisConfig::new(server.endpoint())).await[0].contains("appendfsync everysec"));
    // A user without access to `CONFIG` still gets the remaining settings.
    assert!(
        findings(user(&server, "app", &PERMISSIONS).await).await[0]
            .contains("cannot read the appendfsync setting")
    );
}

#[tokio::test]
async fn out_of_range_ttls_are_rejected() {
    let server = server().await;
    let backend = RedisBackend::new(RedisConfig::new(server.endpoint())).unwrap();
    for ttl in [Duration::ZERO, Duration::from_micros(99_999), Duration::MAX] {
        let opened = backend.open_session(options(ttl)).await;
        assert_eq!(kind(opened), BackendErrorKind::InvalidConfig, "{ttl:?}");
    }
    // The minimum TTL. On a busy machine, the session expires while opening.
    match backend.open_session(options(Duration::from_millis(100))).await {
        Ok(session) => assert_eq!(session.ttl(), Duration::from_millis(100)),
        Err(error) => assert_eq!(error.kind(), BackendErrorKind::SessionLost, "{error}"),
    }
}
