//! Redis: TLS, and isolation between ACL users.

use leasehold::ErrorKind;
use leasehold_fixtures::servers::{RedisClient, RedisReply, RedisServer, ServerOptions};

use crate::fixture::*;

/// Starts a server that requires client certificates. The users `app` and `eve` each have a
/// namespace of the same name.
async fn with_users(files: &CertificateFiles) -> RedisServer {
    let server =
        RedisServer::start(ServerOptions::default().tls(files.server().require_client_certificate())).await;
    for user in ["app", "eve"] {
        let password = format!(">{user}-hunter2");
        let keys = format!("~{{{user}}}:*");
        let channels = format!("&{{{user}}}:*");
        let permissions =
            ["+@read", "+@write", "+@scripting", "+@pubsub", "+@connection", "-@dangerous", "+time", "+info"];
        let words = [&["ACL", "SETUSER", user, "reset", "on", &password, &keys, &channels], &permissions[..]]
            .concat();
        server.command(&words).await;
    }
    server
}

#[tokio::test]
async fn acl_users_are_confined_to_their_namespaces_over_mutual_tls() {
    let files = CertificateFiles::new();
    let server = with_users(&files).await;
    let shown = files.client_cert_options("client", &files.authority.sign_client("client"));
    let url = |user: &str, path: &str| format!("rediss://{user}@{}/{path}?{shown}", server.tls_endpoint());

    for (user, path, kind) in [
        ("app:wrong-hunter2", "app", ErrorKind::Unauthenticated),
        ("nobody:app-hunter2", "app", ErrorKind::Unauthenticated),
        ("app:app-hunter2", "eve", ErrorKind::PermissionDenied),
        ("app:app-hunter2", "app2", ErrorKind::PermissionDenied),
    ] {
        assert_refused(&url(user, path), kind, &server.tls_endpoint()).await;
    }

    let bare = format!("rediss://app:app-hunter2@{}/app?{}", server.tls_endpoint(), files.ca_option());
    assert_refused(&bare, ErrorKind::Unauthenticated, "asks for a client certificate").await;
    assert_eq!(server.keys("*").await, [""; 0]);

    let right = url("app:app-hunter2", "app");
    run_lock_lifecycle(&right, async |session| {
        for key in server.keys(&format!("*:session:{session}")).await {
            server.command(&["DEL", &key]).await;
        }
    })
    .await;

    let ours = connect(&right).await;
    let guard = ours.mutex("a").lock().await.unwrap();
    let mut eve = RedisClient::connect(&server.endpoint()).await.unwrap();
    eve.command(&["AUTH", "eve", "eve-hunter2"]).await.unwrap();

    let keys = server.keys("*").await;
    for key in &keys {
        for words in [
            &["DEL", key][..],
            &["TYPE", key],
            &["EXPIRE", key, "1"],
            &["RENAME", key, "{eve}:x"],
            &["DUMP", key],
        ] {
            denied(words, eve.command(words).await.unwrap());
        }

        let script = ["EVAL", "return redis.call('DEL', KEYS[1])", "1", key];
        denied(&script, eve.command(&script).await.unwrap());
        // A script cannot bypass the ACL with an undeclared key.
        let inside = format!("return redis.call('DEL', '{key}')");
        denied(&["EVAL"], eve.command(&["EVAL", &inside, "0"]).await.unwrap());
    }

    for words in [
        &["PUBLISH", "{app}:queue:locks/a", "forged"][..],
        &["SUBSCRIBE", "{app}:queue:locks/a"],
        &["CONFIG", "GET", "*"],
        &["FLUSHALL"],
        &["KEYS", "*"],
        &["CLIENT", "KILL", "TYPE", "normal"],
    ] {
        denied(words, eve.command(words).await.unwrap());
    }

    assert_eq!(server.keys("*").await.len(), keys.len(), "no key was deleted");
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

fn denied(words: &[&str], answer: RedisReply) {
    let RedisReply::Error(error) = &answer else { panic!("{words:?}: {answer:?}") };
    // For a call within a script, Redis 7.0 returns the second text and later versions the third.
    let says = ["NOPERM", "The user executing the script can't access", "ACL failure in script"];
    assert!(says.iter().any(|text| error.contains(text)), "{words:?}: {error}");
}

#[tokio::test]
async fn only_the_pinned_certificate_is_trusted() {
    let files = CertificateFiles::new();
    let directory = tempfile::tempdir().unwrap();
    let [own, sibling] = [(); 2].map(|()| files.authority.sign_for(&["another.host"]));
    let server = RedisServer::start(ServerOptions::default().tls(files.of(&own))).await;
    let url = |options: &str| format!("valkeys://{}/0?{options}", server.tls_endpoint());
    let [own, sibling] = [(own, "own"), (sibling, "sibling")]
        .map(|(identity, name)| format!("tls_pin={}", identity.write(directory.path(), name).0.display()));
    let coordinator = connect(&url(&format!("{own}&ssl_cert_reqs=required&protocol=3"))).await;
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    for options in [sibling, files.ca_option().replace("tls_ca", "tls_pin")] {
        assert_refused(&url(&options), ErrorKind::Untrusted, "tls_pin").await;
    }
    assert_refused(&url("ssl_cert_reqs=none"), ErrorKind::InvalidConfig, "tls_pin").await;
}
