//! etcd: TLS, client certificates, users, roles and expiring auth tokens.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions, GetOptions, Permission, PutOptions};
use futures::FutureExt;
use leasehold::ErrorKind;
use leasehold::tls::TlsErrorKind;
use leasehold_fixtures::certificates::{Flaw, Identity};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ServerTls};
use leasehold_fixtures::spawn_lock;

use crate::fixture::*;

async fn tls_server(tls: ServerTls) -> EtcdServer {
    EtcdServer::start(ServerOptions::default().tls(tls)).await
}

/// Returns a client on the port without TLS.
async fn admin(server: &EtcdServer) -> Client {
    Client::connect([server.endpoint()], None).await.unwrap()
}

/// Enables authentication, gives each user access to its namespace, and returns a `root` client.
async fn with_users(server: &EtcdServer, users: &[(&str, &str)]) -> Client {
    let mut open = admin(server).await;
    open.user_add("root", "root-hunter2", None).await.unwrap();
    open.user_grant_role("root", "root").await.unwrap();
    for (user, namespace) in users {
        let role = format!("role-of-{user}");
        open.role_add(&*role).await.unwrap();
        let all = Permission::read_write(format!("{namespace}/")).with_prefix();
        open.role_grant_permission(&*role, all).await.unwrap();
        open.user_add(*user, "app-hunter2", None).await.unwrap();
        open.user_grant_role(*user, &*role).await.unwrap();
    }
    open.auth_enable().await.unwrap();
    let options = ConnectOptions::new().with_user("root", "root-hunter2").with_auto_token_refresh(true);
    Client::connect([server.endpoint()], Some(options)).await.unwrap()
}

async fn user(server: &EtcdServer, name: &str) -> Client {
    let options = ConnectOptions::new().with_user(name, "app-hunter2").with_auto_token_refresh(true);
    Client::connect([server.endpoint()], Some(options)).await.unwrap()
}

/// Asserts that the server has no keys or leases.
async fn assert_untouched(admin: &mut Client) {
    let all = GetOptions::new().with_all_keys().with_count_only();
    assert_eq!(admin.get("", Some(all)).await.unwrap().count(), 0);
    assert_eq!(admin.leases().await.unwrap().leases().len(), 0);
}

async fn revoke_session(mut admin: Client, session: &str) {
    admin.lease_revoke(i64::from_str_radix(session, 16).unwrap()).await.unwrap();
}

#[tokio::test]
async fn lock_works_over_tls() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server()).await;
    let url = format!("etcds://{}/prod?{}", server.tls_endpoint(), files.ca_option());
    run_lock_lifecycle(&url, async |session| revoke_session(admin(&server).await, session).await).await;
}

#[tokio::test]
async fn untrusted_server_receives_no_data() {
    let files = CertificateFiles::new();
    for (tls, options, words, fault) in files.untrusted_servers() {
        let server = tls_server(tls).await;
        for user in ["", "app:hunter2@"] {
            let error = refused(&format!("etcds://{user}{}?{options}", server.tls_endpoint())).await;
            assert_error(&error, ErrorKind::Untrusted, words);
            assert_error(&error, ErrorKind::Untrusted, &server.tls_endpoint());
            assert_eq!(tls_error_kind(&error), Some(fault));
        }
        assert_untouched(&mut admin(&server).await).await;
    }
}

fn tls_error_kind(error: &leasehold::Error) -> Option<TlsErrorKind> {
    let mut causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes.find_map(|cause| cause.downcast_ref().copied())
}

#[tokio::test]
async fn tls_server_name_overrides_the_expected_hostname() {
    let files = CertificateFiles::new();
    let server = tls_server(files.of(&files.authority.sign_flawed(Flaw::OtherHost))).await;
    let named = |name: &str| {
        format!("etcds://{}?{}&tls_server_name={name}", server.tls_endpoint(), files.ca_option())
    };
    connect(&named("server.example")).await.mutex("a").lock().await.unwrap().release().await.unwrap();
    assert_refused(&named("other.example"), ErrorKind::Untrusted, "for another host").await;
    assert_refused(&named("no%20name"), ErrorKind::InvalidConfig, "no name").await;
}

#[tokio::test]
async fn server_requires_a_client_certificate() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server().require_client_certificate()).await;
    let url = |options: &str| format!("etcds://{}/prod?{options}", server.tls_endpoint());
    let error = refused(&url(&files.ca_option())).await;
    assert_error(&error, ErrorKind::Unauthenticated, "asks for a client certificate");
    assert_eq!(tls_error_kind(&error), Some(TlsErrorKind::ClientCertificateRequired));
    let stranger = files.client_cert_options("stranger", &files.other_authority.sign_client("app"));
    let error = refused(&url(&stranger)).await;
    assert_error(&error, ErrorKind::Unauthenticated, "does not accept the client certificate");
    assert_eq!(tls_error_kind(&error), Some(TlsErrorKind::ClientCertificateRejected));
    assert_untouched(&mut admin(&server).await).await;
    let right = url(&files.client_cert_options("app", &files.authority.sign_client("app")));
    run_lock_lifecycle(&right, async |session| revoke_session(admin(&server).await, session).await).await;
}

#[tokio::test]
async fn x509_v1_client_certificate_works_only_with_a_matching_key() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server().require_client_certificate()).await;
    let url = |identity| {
        format!("etcds://{}?{}", server.tls_endpoint(), files.client_cert_options("app", identity))
    };

    let identity = files.authority.sign_version_1("app");
    connect(&url(&identity)).await.mutex("a").lock().await.unwrap().release().await.unwrap();

    let mismatched = Identity { key: files.authority.sign_client("app").key, ..identity.clone() };
    assert_refused(&url(&mismatched), ErrorKind::InvalidConfig, "KeyMismatch").await;
}

#[tokio::test]
async fn connect_fails_if_only_one_side_uses_tls() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server()).await;
    let secure =
        unanswered(&format!("etcds://{}?connect_timeout=2s&{}", server.endpoint(), files.ca_option())).await;
    assert!(matches!(secure.kind(), ErrorKind::Unavailable | ErrorKind::InvalidConfig), "{secure:?}");
    let plain = unanswered(&format!("etcd://{}?connect_timeout=2s", server.tls_endpoint())).await;
    assert_eq!(plain.kind(), ErrorKind::Unavailable, "{plain:?}");
    assert_untouched(&mut admin(&server).await).await;
}

#[tokio::test]
async fn certificate_common_name_identifies_the_user() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server().require_client_certificate()).await;
    let mut root = with_users(&server, &[("app", "prod")]).await;
    let url = |name: &str, path: &str| {
        let shown = files.client_cert_options(name, &files.authority.sign_client(name));
        format!("etcds://{}/{path}?{shown}", server.tls_endpoint())
    };
    assert_refused(&url("nobody", "prod"), ErrorKind::PermissionDenied, "etcd at").await;
    assert_refused(&url("app", "other"), ErrorKind::PermissionDenied, "permission denied").await;
    assert_untouched(&mut root).await;
    let right = url("app", "prod");
    run_lock_lifecycle(&right, async |session| revoke_session(root, session).await).await;
}

#[tokio::test]
async fn auth_failures_are_classified_and_leave_no_keys_or_leases() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let at = server.endpoint();

    // Clients get their credentials before authentication is enabled.
    let early = connect(&format!("etcd://app:app-hunter2@{at}/prod")).await;
    early.shutdown(Duration::from_secs(5)).await.unwrap();

    let mut root = with_users(&server, &[("app", "prod")]).await;
    root.delete("prod/!format", None).await.unwrap();
    for wrong in ["app:wrong-hunter2@", "nobody:app-hunter2@", ""] {
        let error = refused(&format!("etcd://{wrong}{at}/prod")).await;
        assert_error(&error, ErrorKind::Unauthenticated, "etcd at");
    }

    let elsewhere = refused(&format!("etcd://app:app-hunter2@{at}/other")).await;
    assert_error(&elsewhere, ErrorKind::PermissionDenied, "permission denied");
    let longer = refused(&format!("etcd://app:app-hunter2@{at}/prod2")).await;
    assert_error(&longer, ErrorKind::PermissionDenied, "permission denied");
    assert_untouched(&mut root).await;

    let right = connect(&format!("etcd://app:app-hunter2@{at}/prod")).await;
    right.mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn short_lived_auth_tokens_are_refreshed() {
    let server = EtcdServer::start(ServerOptions::default().arg("--auth-token-ttl=1")).await;
    let root = with_users(&server, &[("app", "prod")]).await;
    // The session renews every 5 s, and an auth token expires after 1 s.
    let url = format!("etcd://app:app-hunter2@{}/prod", server.endpoint());
    run_lock_lifecycle(&url, async |session| revoke_session(root.clone(), session).await).await;

    let ours = connect(&url).await;
    let theirs = connect(&url).await;
    let mutexes = ["b", "c"].map(|name| ours.mutex(name));
    let held = futures::future::try_join_all(mutexes.iter().map(leasehold::Mutex::lock)).await.unwrap();
    // Start waiting on a watch stream whose token has expired since it was opened.
    let first = spawn_lock(theirs.mutex("b"));
    tokio::time::sleep(Duration::from_secs(4)).await;
    let second = spawn_lock(theirs.mutex("c"));
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!first.is_finished() && !second.is_finished());
    for guard in held {
        assert!(guard.is_held(), "{:?}", guard.held().lost().now_or_never());
        guard.release().await.unwrap();
    }
    for waited in [first, second] {
        soon(waited).await.unwrap().unwrap().release().await.unwrap();
    }
}

/// The server repeatedly pauses beyond the token's TTL, so many tokens expire before first use.
#[tokio::test]
async fn locks_survive_early_auth_token_expiry() {
    let server = EtcdServer::start(ServerOptions::default().arg("--auth-token-ttl=1")).await;
    let _root = with_users(&server, &[("app", "prod")]).await;
    let coordinator = connect(&format!("etcd://app:app-hunter2@{}/prod?ttl=60s", server.endpoint())).await;

    let mut locked = Vec::new();
    for runs in [40, 60, 80, 100, 120, 140, 160, 180] {
        let mutex = coordinator.mutex(format!("lock {runs}"));
        locked.push(tokio::spawn(async move { mutex.lock().await }));
        tokio::time::sleep(Duration::from_millis(runs)).await;
        server.pause();
        tokio::time::sleep(Duration::from_millis(2_200)).await;
        server.resume();
    }

    let mut held = Vec::new();
    for locked in locked {
        held.push(soon(locked).await.unwrap().unwrap());
    }

    for guard in held {
        assert!(guard.is_held(), "{:?}", guard.held().lost().now_or_never());
        guard.release().await.unwrap();
    }
}

/// After a change to users or roles, etcd rejects older auth tokens.
#[tokio::test]
async fn lock_survives_role_changes_until_access_is_revoked() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut root = with_users(&server, &[("app", "prod")]).await;
    let coordinator = connect(&format!("etcd://app:app-hunter2@{}/prod", server.endpoint())).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    root.role_add("another").await.unwrap();
    root.user_add("another", "x", None).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(guard.is_held());
    soon(coordinator.mutex("b").lock()).await.unwrap().release().await.unwrap();
    // Revoking access to the namespace loses the lock, and the status reports the reason.
    let prefix = etcd_client::RoleRevokePermissionOptions::new().with_prefix();
    root.role_revoke_permission("role-of-app", "prod/", Some(prefix)).await.unwrap();
    soon(guard.lost()).await;
    let mut status = coordinator.status();
    let refused =
        status.wait_for(|status| status.last_error.as_ref().is_some_and(|e| e.contains("permission denied")));
    soon(refused).await.unwrap();
}

#[tokio::test]
async fn other_users_cannot_read_release_or_forge_locks() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut root = with_users(&server, &[("app", "prod"), ("eve", "eve")]).await;
    let ours = connect(&format!("etcd://app:app-hunter2@{}/prod", server.endpoint())).await;
    let guard = ours.mutex("a").lock().await.unwrap();
    let mut eve = user(&server, "eve").await;

    let all = || GetOptions::new().with_prefix();
    let keys: Vec<_> =
        root.get("prod/", Some(all())).await.unwrap().kvs().iter().map(|kv| kv.key().to_vec()).collect();
    assert_eq!(keys.len(), 3, "the entry, the session's key and the format version");

    let denied = |what: &str, outcome: Result<(), etcd_client::Error>| {
        let error = outcome.map_err(|error| error.to_string()).expect_err(what);
        assert!(error.contains("permission denied"), "{what}: {error}");
    };
    denied("list", eve.get("prod/", Some(all())).await.map(drop));
    for key in keys {
        denied("read", eve.get(key.clone(), None).await.map(drop));
        denied("delete", eve.delete(key.clone(), None).await.map(drop));
        denied("overwrite", eve.put(key, "x", None).await.map(drop));
    }

    let session = i64::from_str_radix(&ours.status().borrow().session.clone().unwrap(), 16).unwrap();
    let their_lease = PutOptions::new().with_lease(session);
    denied("forge", eve.put("prod/locks/a/forged", "", Some(their_lease)).await.map(drop));
    denied("revoke", eve.lease_revoke(session).await.map(drop));

    assert!(guard.is_held());
    guard.release().await.unwrap();
}
