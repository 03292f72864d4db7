//! ZooKeeper: TLS, client certificates, digest and SASL users, and node ACLs.

use std::assert_matches;
use std::time::Duration;

use leasehold::backend::Severity;
use leasehold::tls::Tls;
use leasehold::{ErrorKind, LossCause};
use leasehold_core::backend::BackendErrorKind;
use leasehold_fixtures::certificates::{Authority, Flaw};
use leasehold_fixtures::servers::{ServerOptions, ServerTls, ZooKeeperServer};
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
use leasehold_tls::TlsClient;
use tempfile::TempDir;
use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, Permission};

use crate::fixture::*;

async fn tls_server(tls: ServerTls) -> ZooKeeperServer {
    start(ServerOptions::default(), Some(tls)).await
}

async fn start(options: ServerOptions, tls: Option<ServerTls>) -> ZooKeeperServer {
    let Some(tls) = tls else { return ZooKeeperServer::start(options).await };
    let server = ZooKeeperServer::start(options.tls(tls)).await;
    warm_up_tls(&server).await;
    server
}

/// Makes the JVM's first handshake, which on a busy machine is too slow for short sessions.
async fn warm_up_tls(server: &ZooKeeperServer) {
    let nobody = Tls::new().authorities(Authority::new("nobody").pem);
    let endpoint: std::net::SocketAddr = server.tls_endpoint().parse().unwrap();
    let host = endpoint.ip().to_string();
    let socket = tokio::net::TcpStream::connect(endpoint).await.unwrap();
    let refused = soon(TlsClient::new(&nobody, &[]).unwrap().connect("ZooKeeper", &host, socket)).await;
    let refused = refused.map(drop).expect_err("the server's issuer is not trusted");
    assert_eq!(refused.kind(), BackendErrorKind::Untrusted);
}

/// Returns the options for a server that refuses clients unless they authenticate with `scheme`.
fn enforcing(scheme: &str) -> ServerOptions {
    ServerOptions::default()
        .arg("-Dzookeeper.enforce.auth.enabled=true")
        .arg(format!("-Dzookeeper.enforce.auth.schemes={scheme}"))
}

/// Starts a server with the SASL users `app` and `eve`.
async fn with_sasl(options: ServerOptions, tls: Option<ServerTls>) -> (ZooKeeperServer, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let jaas = dir.path().join("jaas.conf");
    let users = "user_app=\"app-hunter2\" user_eve=\"eve-hunter2\"";
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
    std::fs::write(&jaas, format!("Server {{ {module} required {users}; }};\n")).unwrap();
    let options = options
        .arg(format!("-Djava.security.auth.login.config={}", jaas.display()))
        .arg("-Dzookeeper.authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
        // Since 3.9, FIPS mode is the default and refuses DIGEST-MD5.
        .arg("-Dzookeeper.fips-mode=false");
    (start(options, tls).await, dir)
}

/// The TTL of observing clients, long enough to survive [`expire_sessions`].
const OBSERVER_TTL: Duration = Duration::from_secs(60);

/// Returns a client that logs in as `user` and bypasses the backend.
async fn digest_user(server: &ZooKeeperServer, user: &str) -> Client {
    let connector =
        Client::connector().with_session_timeout(OBSERVER_TTL).with_auth("digest", user.as_bytes());
    connector.connect(&server.endpoint()).await.unwrap()
}

/// Expires all sessions with a TTL of 15 s by pausing the server for longer than the TTL.
async fn expire_sessions(server: &ZooKeeperServer) {
    server.pause();
    tokio::time::sleep(Duration::from_secs(17)).await;
    server.resume();
}

/// Waits until the server has at least `count` watches.
async fn wait_for_watches(server: &ZooKeeperServer, count: usize) {
    let has_watches = async || {
        let summary = server.four_letter("wchs").await;
        let (_, total) = summary.rsplit_once("Total watches:").expect("the summary has a total");
        total.trim().parse::<usize>().unwrap() >= count
    };
    soon(async {
        while !has_watches().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

/// Asserts that a holder and a waiter can both authenticate again after the server restarts.
async fn assert_lock_survives_a_restart(server: &ZooKeeperServer, url: &str) {
    let ours = connect(url).await;
    let theirs = connect(url).await;
    let guard = soon(ours.mutex("a").lock()).await.unwrap();
    let waiting = spawn_lock(theirs.mutex("a"));
    let their_session = theirs.status().borrow().session.clone();

    wait_for_watches(server, 2).await;
    server.kill().await;
    server.restart().await;

    // The service only accepts this write while the holder's node exists.
    soon(ours.register("r").compare_and_set_held(&guard, 0, "v")).await.unwrap();
    assert!(!waiting.is_finished());

    let token = guard.fencing_token();
    soon(guard.release()).await.unwrap();
    let next = soon(waiting).await.unwrap().unwrap();
    assert!(next.fencing_token() > token);
    assert_eq!(theirs.status().borrow().session, their_session, "the waiter keeps its session");
}

async fn children(client: &Client, path: &str) -> Vec<String> {
    let mut children = client.list_children(path).await.unwrap_or_default();
    children.sort();
    children
}

/// Asserts that only this user has access to the tree at `path`. Returns the number of nodes.
async fn assert_owned_by(client: &Client, path: &str, scheme: &str, id: &str) -> usize {
    let mut unread = vec![path.to_owned()];
    let mut seen = 0;
    while let Some(node) = unread.pop() {
        let (mut acls, _) = client.get_acl(&node).await.unwrap();
        acls.retain(|acl| !(node.ends_with("/!format") && acl.permission() == Permission::READ));
        let own = |acl: &Acl| {
            acl.scheme() == scheme && acl.id().starts_with(id) && acl.permission() == Permission::ALL
        };
        assert!(!acls.is_empty() && acls.iter().all(own), "{node}: {acls:?}");
        seen += 1;
        unread.extend(children(client, &node).await.into_iter().map(|child| format!("{node}/{child}")));
    }
    seen
}

#[tokio::test]
async fn digest_acls_deny_access_to_other_users() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url =
        |user: &str, path: &str| format!("zookeeper://{user}{}/{path}?tick=500ms&ttl=15s", server.endpoint());
    let ours = url("app:app-hunter2@", "team/prod");
    run_lock_lifecycle(&ours, async |_| expire_sessions(&server).await).await;

    let coordinator = connect(&ours).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    coordinator.register("r").write("v").await.unwrap();
    let app = digest_user(&server, "app:app-hunter2").await;
    assert!(assert_owned_by(&app, "/team/prod", "digest", "app:").await >= 7);

    // Other users may create siblings of the namespace, but may not modify its parent.
    let eve = digest_user(&server, "eve:eve-hunter2").await;
    let theirs = connect(&url("eve:eve-hunter2@", "team/test")).await;
    theirs.mutex("a").lock().await.unwrap().release().await.unwrap();
    assert_eq!(children(&eve, "/team").await, ["prod", "test"]);
    assert_eq!(eve.set_data("/team", b"x", None).await.unwrap_err(), Error::NoAuth);
    assert_eq!(eve.set_acl("/team", &Acls::anyone_all(), None).await.unwrap_err(), Error::NoAuth);

    // A client with a different password, or with no credentials, counts as a different user.
    for stranger in ["app:wrong-hunter2@", "eve:eve-hunter2@", ""] {
        assert_refused(&url(stranger, "team/prod"), ErrorKind::PermissionDenied, "denied permission").await;
    }

    let queue = "/team/prod/locks/a";
    for outcome in [
        eve.list_children(queue).await.map(drop),
        eve.create(&format!("{queue}/forged"), b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all()))
            .await
            .map(drop),
        eve.get_data("/team/prod/!registers/r").await.map(drop),
        eve.set_data("/team/prod/!registers/r", b"x", None).await.map(drop),
        eve.delete("/team/prod/!registers/r", None).await,
        eve.list_children("/team/prod/!registers").await.map(drop),
        eve.list_children("/team/prod/!sessions").await.map(drop),
        eve.delete("/team/prod", None).await,
    ] {
        assert_eq!(outcome.unwrap_err(), Error::NoAuth);
    }

    for entry in children(&app, queue).await {
        assert_eq!(eve.delete(&format!("{queue}/{entry}"), None).await.unwrap_err(), Error::NoAuth);
    }

    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn lock_acl_is_not_applied_to_parent_nodes_in_a_foreign_layout() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ours = connect(&format!(
        "zookeeper://app:app-hunter2@{}?tick=500ms&share=digest:ops:hash",
        server.endpoint()
    ))
    .await;
    let at = ours.at(leasehold::interop::ClientLayout::Curator, "/shared/deep/lock").mutex().unwrap();
    let guard = at.lock().await.unwrap();
    let eve = digest_user(&server, "eve:x").await;
    let open = CreateMode::Persistent.with_acls(Acls::creator_all());
    eve.create("/shared/theirs", b"", &open).await.unwrap();
    eve.create("/shared/deep/theirs", b"", &open).await.unwrap();
    assert_eq!(eve.list_children("/shared/deep/lock").await.unwrap_err(), Error::NoAuth);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn nodes_are_shared_with_users_named_in_the_url() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let eve = digest_user(&server, "eve:eve-hunter2").await;
    let eves_name = {
        let open = CreateMode::Ephemeral.with_acls(Acls::creator_all());
        eve.create("/who", b"", &open).await.unwrap();
        eve.get_acl("/who").await.unwrap().0[0].id().to_owned()
    };

    let url = |user: &str, share: &str| {
        format!("zookeeper://{user}:{user}-hunter2@{}/both?tick=500ms&share={share}", server.endpoint())
    };
    let id = |text: &str| text.replace('+', "%2B").replace('=', "%3D").replace('/', "%2F");

    let ours = connect(&url("app", &format!("digest:{}", id(&eves_name)))).await;
    let guard = ours.mutex("a").lock().await.unwrap();
    let theirs = connect(&url("eve", "digest:app:x")).await;
    assert!(is_busy(theirs.mutex("a").try_lock().await));
    guard.release().await.unwrap();
    theirs.mutex("a").lock().await.unwrap().release().await.unwrap();

    let anonymous = refused(&format!("zookeeper://{}/both?tick=500ms", server.endpoint())).await;
    assert_eq!(anonymous.kind(), ErrorKind::PermissionDenied, "{anonymous:?}");

    let open = format!("zookeeper://app:app-hunter2@{}/open?tick=500ms&share=everybody", server.endpoint());
    connect(&open).await.mutex("a").lock().await.unwrap().release().await.unwrap();
    let anybody = connect(&format!("zookeeper://{}/open?tick=500ms", server.endpoint())).await;
    anybody.mutex("a").lock().await.unwrap().release().await.unwrap();

    for wrong in ["share=nobody", "share=x509:", "auth=unknown"] {
        let error = leasehold::builder(format!("zookeeper://a:b@c?{wrong}")).map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{wrong}: {error}");
    }
}

#[test]
fn kerberos_in_a_url_is_rejected_with_a_pointer_to_the_guide() {
    for url in
        ["zookeeper://c?auth=kerberos", "zookeeper://a:b@c?auth=kerberos", "zookeeper://a@c?auth=gssapi"]
    {
        let error = leasehold::builder(url).map(drop).unwrap_err();

        let message = error.to_string();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{url}: {message}");
        assert!(message.contains("don't support Kerberos") && message.contains("guide"), "{url}: {message}");
    }
}

#[tokio::test]
async fn lock_survives_a_restart_with_enforced_digest_authentication() {
    let server = ZooKeeperServer::start(enforcing("digest")).await;
    let url = format!("zookeeper://app:app-hunter2@{}/prod?tick=500ms&ttl=60s", server.endpoint());
    assert_lock_survives_a_restart(&server, &url).await;
}

#[tokio::test]
async fn lock_survives_a_restart_with_sasl() {
    let (server, _jaas) = with_sasl(ServerOptions::default(), None).await;
    let url = format!("zookeeper://app:app-hunter2@{}/prod?tick=500ms&auth=sasl&ttl=60s", server.endpoint());
    assert_lock_survives_a_restart(&server, &url).await;
}

#[tokio::test]
async fn lock_survives_a_restart_with_enforced_sasl() {
    let (server, _jaas) = with_sasl(enforcing("sasl"), None).await;
    let url = format!("zookeeper://app:app-hunter2@{}/prod?tick=500ms&auth=sasl&ttl=60s", server.endpoint());
    assert_lock_survives_a_restart(&server, &url).await;
}

#[tokio::test]
async fn enforced_sasl_refuses_other_clients() {
    let (server, _jaas) = with_sasl(enforcing("sasl"), None).await;
    for (user, options) in [
        ("", ""),
        ("app:app-hunter2@", ""),
        ("app:wrong-hunter2@", "?auth=sasl"),
        ("nobody:nobody-hunter2@", "?auth=sasl"),
    ] {
        let url = format!("zookeeper://{user}{}/prod{options}", server.endpoint());
        assert_refused(&url, ErrorKind::Unauthenticated, "rejected the credentials").await;
    }
}

/// The session survives the restart, but fails to authenticate again.
#[tokio::test]
async fn changed_sasl_password_is_reported_as_the_loss_cause() {
    let (server, jaas) = with_sasl(ServerOptions::default(), None).await;
    let url = format!("zookeeper://app:app-hunter2@{}/prod?tick=500ms&auth=sasl&ttl=60s", server.endpoint());
    let guard = connect(&url).await.mutex("a").lock().await.unwrap();
    let file = jaas.path().join("jaas.conf");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("app-", "new-")).unwrap();
    server.kill().await;
    server.restart().await;
    let loss = soon(guard.lost()).await;
    assert_eq!(loss.cause(), Some(LossCause::LoginRefused), "{loss}");
}

#[tokio::test]
async fn sasl_authenticates_and_isolates_users() {
    let (server, _jaas) = with_sasl(ServerOptions::default(), None).await;
    let url =
        |user: &str| format!("zookeeper://{user}{}/prod?tick=500ms&ttl=15s&auth=sasl", server.endpoint());

    for wrong in [url("app:wrong-hunter2@"), url("nobody:nobody-hunter2@")] {
        assert_refused(&wrong, ErrorKind::Unauthenticated, "rejected the credentials").await;
    }

    let app = Client::connector()
        .with_session_timeout(OBSERVER_TTL)
        .with_sasl(zookeeper_client::SaslOptions::digest_md5("app", "app-hunter2"))
        .connect(&server.endpoint())
        .await
        .unwrap();
    assert_eq!(children(&app, "/").await, ["zookeeper"], "nothing is left");

    let ours = url("app:app-hunter2@");
    run_lock_lifecycle(&ours, async |_| expire_sessions(&server).await).await;

    let coordinator = connect(&ours).await;
    let held = coordinator.mutex("a").lock().await.unwrap();
    assert!(assert_owned_by(&app, "/prod", "sasl", "app").await >= 5);
    assert_refused(&url("eve:eve-hunter2@"), ErrorKind::PermissionDenied, "denied permission").await;

    // ZooKeeper 3.8 accepts an unknown name as a different user if it comes with the password last
    // used to authenticate. 3.9 refuses the name.
    let more = format!("zookeeper://app:app-hunter2@{}/more?tick=500ms&auth=sasl", server.endpoint());
    drop(connect(&more).await);
    let unknown = refused(&url("nobody:app-hunter2@")).await.kind();
    assert_matches!(unknown, ErrorKind::PermissionDenied | ErrorKind::Unauthenticated);
    assert!(held.is_held());
}

#[tokio::test]
async fn sasl_login_fails_on_a_server_without_sasl() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://app:app-hunter2@{}/prod?tick=500ms&ttl=15s&auth=sasl", server.endpoint());
    assert_refused(&url, ErrorKind::InvalidConfig, "the session is not authenticated").await;
    assert_eq!(children(&digest_user(&server, "x:y").await, "/").await, ["zookeeper"]);
}

#[tokio::test]
async fn lock_works_over_tls() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server()).await;
    let url = format!("zookeepers://{}/prod?tick=500ms&ttl=15s&{}", server.tls_endpoint(), files.ca_option());
    run_lock_lifecycle(&url, async |_| expire_sessions(&server).await).await;
    let reports = connect(&url).await.server_reports().await.unwrap();
    assert!(reports[0].version.is_some() && reports[0].findings.is_empty(), "{reports:?}");
}

#[tokio::test]
async fn untrusted_server_receives_no_data() {
    let files = CertificateFiles::new();
    for (tls, options, words, _) in files.untrusted_servers() {
        let server = tls_server(tls).await;
        let url = format!("zookeepers://app:hunter2@{}?{options}", server.tls_endpoint());
        let error = assert_refused(&url, ErrorKind::Untrusted, words).await;
        assert_error(&error, ErrorKind::Untrusted, &server.tls_endpoint());
        assert_refused(&format!("{url}&auth=sasl&read_only=true"), ErrorKind::Untrusted, words).await;
        assert_eq!(children(&digest_user(&server, "x:y").await, "/").await, ["zookeeper"]);
    }
}

#[tokio::test]
async fn server_with_an_expired_certificate_is_flagged_in_its_report() {
    let files = CertificateFiles::new();
    let valid = tls_server(files.server()).await;
    let other = tls_server(files.of(&files.authority.sign_flawed(Flaw::Expired))).await;
    let hosts = format!("{},{}", valid.tls_endpoint(), other.tls_endpoint());
    let coordinator = connect(&format!("zookeepers://{hosts}?{}", files.ca_option())).await;
    let reports = coordinator.server_reports().await.unwrap();
    assert!(reports[0].version.is_some() && reports[0].findings.is_empty(), "{reports:?}");
    let found = &reports[1].findings;
    assert!(found.len() == 1 && found[0].severity == Severity::Problem, "{reports:?}");
    assert!(
        found[0].description.contains("has expired") && found[0].remedy.contains("tls_ca"),
        "{reports:?}"
    );
}

#[tokio::test]
async fn each_client_certificate_is_a_separate_user() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server().require_client_certificate()).await;
    let url = |more: &str| format!("zookeepers://{}/prod?tick=500ms&ttl=15s&{more}", server.tls_endpoint());

    // Java versions differ in the alert that they send for a missing certificate.
    let remedy = "set the tls_cert and tls_key URL options";
    assert_refused(&url(&files.ca_option()), ErrorKind::Unauthenticated, remedy).await;

    let stranger = files.client_cert_options("stranger", &files.other_authority.sign_client("app"));
    assert_refused(&url(&stranger), ErrorKind::Unauthenticated, "does not accept the client certificate")
        .await;

    let old = files.client_cert_options("old", &files.authority.sign_version_1("app"));
    assert_refused(&url(&old), ErrorKind::InvalidConfig, "openssl x509 -req").await;
    let outside = digest_user(&server, "x:y").await;
    assert_eq!(children(&outside, "/").await, ["zookeeper"]);

    let app = files.client_cert_options("app", &files.authority.sign_client("app"));
    let right = url(&app);
    run_lock_lifecycle(&right, async |_| expire_sessions(&server).await).await;

    let coordinator = connect(&right).await;
    let held = coordinator.mutex("a").lock().await.unwrap();
    assert_eq!(outside.list_children("/prod").await.unwrap_err(), Error::NoAuth);
    assert_eq!(outside.list_children("/prod/locks/a").await.unwrap_err(), Error::NoAuth);

    let eve = url(&files.client_cert_options("eve", &files.authority.sign_client("eve")));
    assert_refused(&eve, ErrorKind::PermissionDenied, "denied permission").await;
    assert!(held.is_held());

    // Clients with different certificates share nodes by naming each other in `share`.
    let both = |name: &str, other: &str| {
        format!(
            "zookeepers://{}/both?tick=500ms&share=x509:CN%3D{other}&{}",
            server.tls_endpoint(),
            files.client_cert_options(name, &files.authority.sign_client(name))
        )
    };
    let one = connect(&both("one", "two")).await;
    let two = connect(&both("two", "one")).await;

    let first = one.mutex("a").lock().await.unwrap();
    let waiting = tokio::spawn(async move { two.mutex("a").lock().await.map(|guard| (guard, two)) });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());

    first.release().await.unwrap();
    let (guard, _two) = soon(waiting).await.unwrap().unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn sasl_works_over_tls() {
    let files = CertificateFiles::new();
    let (server, _jaas) = with_sasl(ServerOptions::default(), Some(files.server())).await;
    let url = |user: &str| {
        let at = server.tls_endpoint();
        format!("zookeepers://{user}@{at}/prod?tick=500ms&auth=sasl&{}", files.ca_option())
    };
    assert_refused(&url("app:wrong-hunter2"), ErrorKind::Unauthenticated, "rejected the credentials").await;
    let coordinator = connect(&url("app:app-hunter2")).await;
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    coordinator.shutdown(Duration::from_secs(5)).await.unwrap();
}

#[tokio::test]
async fn one_sided_tls_and_invalid_server_names_fail() {
    let files = CertificateFiles::new();
    let server = tls_server(files.server()).await;
    let url = format!("zookeepers://{}?connect_timeout=2s&{}", server.endpoint(), files.ca_option());
    let error = unanswered(&url).await;
    assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::InvalidConfig), "{error:?}");
    let plain = unanswered(&format!("zookeeper://{}?connect_timeout=2s", server.tls_endpoint())).await;
    assert_eq!(plain.kind(), ErrorKind::Unavailable, "{plain:?}");
    for (host, option) in [("a", "&tls_server_name=b"), ("a..b", "")] {
        let url = format!("zookeepers://{host}?{}{option}", files.ca_option());
        let error = leasehold::builder(&url).map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    }
}
