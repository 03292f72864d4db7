//! TLS with valid and invalid certificates.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::{AttemptIds, BackendErrorKind, EnqueueStatus, LockBackend, SessionOptions};
use leasehold_redis::{RedisBackend, RedisConfig, Tls};
use leasehold_testkit::servers::RedisServer;
use leasehold_tests::certificates::{Authority, Flaw, Identity, LOCAL_HOSTS};
use tempfile::TempDir;

use crate::fixture::*;

fn trusts(authority: &Authority) -> Tls {
    Tls::new().authorities(&*authority.pem)
}

/// A server with a TLS port, and a plain port for the test's own queries.
struct TlsServer {
    server: RedisServer,
    port: u16,
    dir: TempDir,
}

impl TlsServer {
    /// Starts the server. If `clients` is `yes`, clients need a certificate from `authority`.
    async fn start(identity: &Identity, authority: &Authority, clients: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, pem: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, pem).unwrap();
            path.into_os_string().into_string().unwrap()
        };
        let (certificate, key) = (file("cert.pem", &identity.certificate), file("key.pem", &identity.key));
        let authorities = file("ca.pem", &authority.pem);
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let server = server_with(&[
            "--tls-port",
            &port.to_string(),
            "--tls-cert-file",
            &certificate,
            "--tls-key-file",
            &key,
            "--tls-ca-cert-file",
            &authorities,
            "--tls-auth-clients",
            clients,
        ])
        .await;
        Self { server, port, dir }
    }

    fn config(&self, tls: Tls) -> RedisConfig {
        RedisConfig::new(format!("127.0.0.1:{}", self.port)).tls(tls)
    }

    fn file(&self, name: &str, pem: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, pem).unwrap();
        path
    }

    /// Returns the error of connecting with `tls`, and asserts that the password was not sent.
    async fn refuses(&self, tls: Tls) -> (BackendErrorKind, String) {
        let error = try_open(self.config(tls).password("hunter2")).await.map(drop).unwrap_err();
        assert!(error.to_string().contains(&format!("127.0.0.1:{}", self.port)), "{error}");
        assert!(!format!("{error:?}").contains("hunter2"));
        assert_eq!(self.server.command_calls("auth").await, 0, "the password must not be sent");
        assert_eq!(self.server.keys("*").await, [""; 0]);
        (error.kind(), error.to_string())
    }
}

#[tokio::test]
async fn a_server_with_the_right_certificate_is_used_for_everything() {
    let authority = Authority::new("ours");
    let secured = TlsServer::start(&authority.sign_for(&LOCAL_HOSTS), &authority, "no").await;
    let (session, other) = (
        try_open(secured.config(trusts(&authority))).await.unwrap(),
        try_open(secured.config(trusts(&authority))).await.unwrap(),
    );
    let ids = AttemptIds::new().unwrap();
    let (queue, theirs) = (session.queue(&lock("a")), other.queue(&lock("a")));
    let (first, second) = (enqueue(&*queue, &ids).await, enqueue(&*theirs, &ids).await);
    assert_eq!(contenders(&*theirs).await, [first, second], "subscriptions are secured too");
    queue.withdraw(first, EnqueueStatus::Confirmed).await.unwrap();
    soon(theirs.changed(entry_interest(first))).await.unwrap();
    // All connections except this query's use TLS.
    let clients = secured.server.command(&["CLIENT", "LIST"]).await.text();
    let by_tls = clients.lines().filter(|line| line.contains(&format!("laddr=127.0.0.1:{}", secured.port)));
    assert_eq!((by_tls.count(), clients.lines().count()), (4 - 1, 4), "{clients}");
    session.close().await;
    other.close().await;
    let file = secured.file("trusted.pem", &authority.pem);
    let url = format!("rediss://localhost:{}/?tls_ca={}", secured.port, file.display());
    let coordinator = leasehold::connect(&url).await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn untrusted_server_receives_no_data() {
    let (authority, other) = (Authority::new("ours"), Authority::new("another"));
    for (identity, trusted, why) in [
        (authority.sign_for(&LOCAL_HOSTS), trusts(&other), "by an authority that is not trusted"),
        (authority.sign_for(&LOCAL_HOSTS), Tls::new(), "by an authority that is not trusted"),
        (authority.sign_flawed(Flaw::OtherHost), trusts(&authority), "for another host"),
        (authority.sign_flawed(Flaw::Expired), trusts(&authority), "has expired"),
        (authority.sign_flawed(Flaw::NotYetValid), trusts(&authority), "is not valid yet"),
    ] {
        let secured = TlsServer::start(&identity, &authority, "no").await;
        let (kind, message) = secured.refuses(trusted).await;
        assert_eq!(kind, BackendErrorKind::Untrusted, "{message}");
        assert!(message.contains(why), "{why}: {message}");
    }
}

#[tokio::test]
async fn server_requires_a_client_certificate() {
    let (authority, other) = (Authority::new("ours"), Authority::new("another"));
    let secured = TlsServer::start(&authority.sign_for(&LOCAL_HOSTS), &authority, "yes").await;
    let (kind, message) = secured.refuses(trusts(&authority)).await;
    assert_eq!(kind, BackendErrorKind::Unauthenticated, "{message}");
    assert!(message.contains("asks for a client certificate"), "{message}");
    let stranger = other.sign_client("app");
    let shown = trusts(&authority).identity(stranger.certificate, stranger.key);
    let (kind, message) = secured.refuses(shown).await;
    assert_eq!(kind, BackendErrorKind::Unauthenticated, "{message}");
    assert!(message.contains("does not accept the client certificate"), "{message}");

    let ours = authority.sign_client("app");
    let [ca, certificate, key] = [
        secured.file("trusted.pem", &authority.pem),
        secured.file("ours.pem", &ours.certificate),
        secured.file("ours-key.pem", &ours.key),
    ];
    let tls = Tls::new().authorities_file(&ca).unwrap().identity_files(&certificate, &key).unwrap();
    try_open(secured.config(tls)).await.unwrap().close().await;
    let url = format!(
        "rediss://127.0.0.1:{}?tls_ca={}&tls_cert={}&tls_key={}",
        secured.port,
        ca.display(),
        certificate.display(),
        key.display()
    );
    leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn one_side_only_speaks_tls() {
    let authority = Authority::new("ours");
    let secured = TlsServer::start(&authority.sign_for(&LOCAL_HOSTS), &authority, "no").await;
    // The plain port treats the handshake as an incomplete command and waits for the rest.
    let plain = RedisConfig::new(secured.server.endpoint()).tls(trusts(&authority));
    let options = SessionOptions { connect_timeout: Duration::from_secs(1), ..options(TTL) };
    let opened = soon(RedisBackend::new(plain).unwrap().open_session(options)).await;
    assert_eq!(kind(opened), BackendErrorKind::Unavailable);
    let unsecured = RedisConfig::new(format!("127.0.0.1:{}", secured.port));
    let error = try_open(unsecured).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Unavailable, "{error:?}");
}

#[tokio::test]
async fn invalid_tls_option_is_named_in_the_error() {
    for (options, named) in [
        ("tls_ca=/nowhere/ca.pem", "/nowhere/ca.pem"),
        ("tls_cert=a.pem", "tls_key"),
        ("tls_key=a.pem", "tls_cert"),
    ] {
        let error = leasehold::builder(&format!("rediss://a:1?{options}")).map(drop).unwrap_err();
        assert_eq!(error.kind(), leasehold::ErrorKind::InvalidConfig, "{options}");
        assert!(error.to_string().contains(named), "{error}");
    }
    let error = leasehold::builder("redis://a:1?tls_ca=/x").map(drop).unwrap_err();
    assert!(error.to_string().contains("tls_ca"), "the option requires TLS: {error}");
}
