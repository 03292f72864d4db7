//! TLS with valid and invalid certificates.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendErrorKind, LockBackend, QueueScope, SessionOptions};
use leasehold_fixtures::certificates::{Authority, Flaw, Identity, LOCAL_HOSTS};
use leasehold_fixtures::servers::{RedisServer, ServerOptions, ServerTls};
use leasehold_redis::{RedisBackend, RedisConfig, Tls};

use crate::fixture::*;

fn trusts(authority: &Authority) -> Tls {
    Tls::new().authorities(&*authority.pem)
}

/// Starts a server with a TLS port, and a plain port for the test's own queries.
async fn tls_server(tls: ServerTls) -> RedisServer {
    RedisServer::start(ServerOptions::default().tls(tls)).await
}

fn presenting(identity: Identity, authority: &Authority) -> ServerTls {
    ServerTls::new(identity.certificate, identity.key, &*authority.pem)
}

fn config(server: &RedisServer, tls: Tls) -> RedisConfig {
    RedisConfig::new(server.tls_endpoint()).tls(tls)
}

fn authority_file(server: &RedisServer, authority: &Authority) -> PathBuf {
    let path = server.dir().join("trusted.pem");
    std::fs::write(&path, &authority.pem).unwrap();
    path
}

/// Asserts that connecting with `tls` fails, and that the password is not sent.
async fn assert_refused(server: &RedisServer, tls: Tls, kind: BackendErrorKind, words: &str) {
    let error = assert_fails(try_open(config(server, tls).password("hunter2")).await, kind, words);
    assert!(error.to_string().contains(&server.tls_endpoint()), "{error}");
    assert!(!format!("{error:?}").contains("hunter2"));
    assert_eq!(server.command_calls("auth").await, 0, "the password must not be sent");
    assert_eq!(server.keys("*").await, [""; 0]);
}

#[tokio::test]
async fn requests_and_subscriptions_use_tls() {
    let authority = Authority::new("ours");
    let server = tls_server(presenting(authority.sign_for(&LOCAL_HOSTS), &authority)).await;
    let session = open_over(config(&server, trusts(&authority)), TTL).await;
    let other = open_over(config(&server, trusts(&authority)), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    let theirs = other.queue(&lock("a"));

    let first = enqueue(&*queue, &ids).await;
    let second = enqueue(&*theirs, &ids).await;
    assert_eq!(contenders(&*theirs).await, [first, second], "subscriptions are secured too");
    withdraw(&*queue, first).await;
    soon(theirs.wait(QueueScope::Whole, entry_target(first))).await.unwrap();

    // All connections except this query's use TLS.
    let clients = server.command(&["CLIENT", "LIST"]).await.text();
    let by_tls = clients.lines().filter(|line| line.contains(&format!("laddr={}", server.tls_endpoint())));
    assert_eq!((by_tls.count(), clients.lines().count()), (4 - 1, 4), "{clients}");
    session.close().await;
    other.close().await;

    let port = server.tls_endpoint().parse::<std::net::SocketAddr>().unwrap().port();
    let url = format!("rediss://localhost:{port}/?tls_ca={}", authority_file(&server, &authority).display());
    let coordinator = leasehold::connect(&url).await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn untrusted_server_receives_no_data() {
    let authority = Authority::new("ours");
    let other = Authority::new("another");
    for (identity, trusted, why) in [
        (authority.sign_for(&LOCAL_HOSTS), trusts(&other), "by an authority that is not trusted"),
        (authority.sign_for(&LOCAL_HOSTS), Tls::new(), "by an authority that is not trusted"),
        (authority.sign_flawed(Flaw::OtherHost), trusts(&authority), "for another host"),
        (authority.sign_flawed(Flaw::Expired), trusts(&authority), "has expired"),
        (authority.sign_flawed(Flaw::NotYetValid), trusts(&authority), "is not valid yet"),
    ] {
        let server = tls_server(presenting(identity, &authority)).await;
        assert_refused(&server, trusted, BackendErrorKind::Untrusted, why).await;
    }
}

#[tokio::test]
async fn mutual_tls_requires_a_trusted_client_certificate() {
    let authority = Authority::new("ours");
    let other = Authority::new("another");
    let tls = presenting(authority.sign_for(&LOCAL_HOSTS), &authority);
    let server = tls_server(tls.require_client_certificate()).await;
    let refused = |tls, words| assert_refused(&server, tls, BackendErrorKind::Unauthenticated, words);
    refused(trusts(&authority), "asks for a client certificate").await;
    let stranger = other.sign_client("app");
    let shown = trusts(&authority).identity(stranger.certificate, stranger.key);
    refused(shown, "does not accept the client certificate").await;

    let ca = authority_file(&server, &authority);
    let (certificate, key) = authority.sign_client("app").write(server.dir(), "ours");
    let tls = Tls::new().authorities_file(&ca).unwrap().identity_files(&certificate, &key).unwrap();
    try_open(config(&server, tls)).await.unwrap().close().await;
    let ca = ca.display();
    let certificate = certificate.display();
    let key = key.display();
    let url = format!("rediss://{}?tls_ca={ca}&tls_cert={certificate}&tls_key={key}", server.tls_endpoint());
    leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn the_certificate_is_checked_against_the_hostname_not_the_ip() {
    let authority = Authority::new("ours");
    let named = tls_server(presenting(authority.sign_for(&["redis.test"]), &authority)).await;
    let local = tls_server(presenting(authority.sign_for(&LOCAL_HOSTS), &authority)).await;
    let config = |server: &RedisServer| {
        let resolver = resolving_to([server.tls_endpoint()]);
        RedisConfig::new("redis.test:6379").resolver(resolver).tls(trusts(&authority))
    };
    try_open(config(&named)).await.unwrap().close().await;
    assert_fails(try_open(config(&local)).await, BackendErrorKind::Untrusted, "for another host");
}

#[tokio::test]
async fn renewed_certificates_are_picked_up_without_a_restart() {
    let old = Authority::new("old");
    let new = Authority::new("new");
    let server = tls_server(presenting(old.sign_for(&LOCAL_HOSTS), &old).require_client_certificate()).await;
    let ca = authority_file(&server, &old);
    let (certificate, key) = old.sign_client("app").write(server.dir(), "app");
    let tls = Tls::new().authorities_file(&ca).unwrap().identity_files(&certificate, &key).unwrap();

    let coordinator = coordinator_over(config(&server, tls), LONG_TTL).await;
    let guard = coordinator.mutex("kept").lock().await.unwrap();
    let reconnect = async || {
        server.command(&["CLIENT", "KILL", "LADDR", &server.tls_endpoint()]).await;
        soon(coordinator.mutex("other").lock()).await.unwrap().release().await.unwrap();
    };

    // Simulate a half-finished certificate rotation.
    std::fs::write(&ca, &new.pem[..100]).unwrap();
    std::fs::remove_file(&key).unwrap();
    reconnect().await;

    authority_file(&server, &new);
    new.sign_client("app").write(server.dir(), "app");
    let (certificate, key) = new.sign_for(&LOCAL_HOSTS).write(server.dir(), "server");
    let [ca, certificate, key] = [&ca, &certificate, &key].map(|path| path.to_str().unwrap());
    server
        .command(&[
            "CONFIG",
            "SET",
            "tls-ca-cert-file",
            ca,
            "tls-cert-file",
            certificate,
            "tls-key-file",
            key,
        ])
        .await;

    reconnect().await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn connecting_fails_if_only_one_side_uses_tls() {
    let authority = Authority::new("ours");
    let server = tls_server(presenting(authority.sign_for(&LOCAL_HOSTS), &authority)).await;
    // The plain port treats the handshake as an incomplete command and waits for the rest.
    let plain = RedisConfig::new(server.endpoint()).tls(trusts(&authority));
    let options = SessionOptions { connect_timeout: Duration::from_secs(1), ..options(TTL) };
    let opened = soon(RedisBackend::new(plain).unwrap().open_session(options)).await;
    assert_eq!(kind(opened), BackendErrorKind::Unavailable);
    assert_eq!(kind(try_open(RedisConfig::new(server.tls_endpoint())).await), BackendErrorKind::Unavailable);
}

#[tokio::test]
async fn invalid_tls_option_is_named_in_the_error() {
    for (options, named) in [
        ("tls_ca=/nowhere/ca.pem", "/nowhere/ca.pem"),
        ("tls_cert=a.pem", "tls_key"),
        ("tls_key=a.pem", "tls_cert"),
    ] {
        let error = leasehold::builder(format!("rediss://a:1?{options}")).map(drop).unwrap_err();
        assert_eq!(error.kind(), leasehold::ErrorKind::InvalidConfig, "{options}");
        assert!(error.to_string().contains(named), "{error}");
    }
    let error = leasehold::builder("redis://a:1?tls_ca=/x").map(drop).unwrap_err();
    assert!(error.to_string().contains("tls_ca"), "the option requires TLS: {error}");
}
