//! Namespaces, permissions and credentials.

use std::fs;

use leasehold::{Error, ErrorKind};
use leasehold_fixtures::certificates::Authority;
use leasehold_fixtures::servers::KubernetesServer;
use leasehold_fixtures::until;
use serde_json::{Value, json};

use crate::fixture::*;

const VERBS: [&str; 6] = ["get", "list", "watch", "create", "patch", "delete"];

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, kind: ErrorKind, text: &str) {
    let error = result.err().expect("a refusal");
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(text) && error.remedy().is_some(), "{error}");
    assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn locks_are_lost_with_their_namespace_but_tokens_keep_increasing() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.direct(), TTL).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let namespace = format!("/api/v1/namespaces/{}", fixture.namespace);
    let mut terminating = fixture.api().send("DELETE", &namespace, Value::Null).await;
    assert_held_for(&guard, TTL).await;
    assert_refused(coordinator.mutex("b").lock().await, ErrorKind::InvalidConfig, "being terminated");
    assert_refused(
        fixture.try_connect(fixture.direct(), TTL).await,
        ErrorKind::InvalidConfig,
        "being terminated",
    );

    // Do what the namespace controller would do.
    fixture.send("DELETE", "", Value::Null).await;
    terminating["spec"] = json!({});
    fixture.api().send("PUT", &format!("{namespace}/finalize"), terminating).await;
    soon(guard.lost()).await;
    until(async || {
        fixture.try_connect(fixture.direct(), TTL).await.is_err_and(|e| e.to_string().contains("not found"))
    })
    .await;
    assert_refused(
        fixture.try_connect(fixture.direct(), TTL).await,
        ErrorKind::InvalidConfig,
        "create the namespace",
    );

    fixture.api().send("POST", "/api/v1/namespaces", json!({"metadata": {"name": fixture.namespace}})).await;
    assert!(
        fixture.coordinator().await.mutex("a").lock().await.unwrap().fencing_token() > guard.fencing_token()
    );
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn each_missing_rbac_verb_is_reported_on_connect() {
    let mut fixture = Fixture::new().await;
    for missing in VERBS {
        fixture.namespace = format!("without-{missing}");
        fixture.api().create_namespace(&fixture.namespace).await;
        let granted: Vec<_> = VERBS.into_iter().filter(|verb| *verb != missing).collect();
        fixture.api().grant(&fixture.namespace, "guest", &granted).await;
        let refused = fixture.try_connect(fixture.api().kubeconfig("guest"), TTL).await;
        assert_refused(refused, ErrorKind::PermissionDenied, &format!("cannot {missing} "));
        assert!(fixture.leases("session").await.is_empty(), "{missing}");
    }
}

/// actor-ts#760
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn locks_survive_service_account_token_rotation() {
    let fixture = Fixture::new().await;
    let api = fixture.api();
    let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", fixture.namespace);

    let mut tokens = Vec::new();
    for name in ["old", "new"] {
        api.send("POST", &accounts, json!({"metadata": {"name": name}})).await;
        api.grant(&fixture.namespace, &format!("system:serviceaccount:{}:{name}", fixture.namespace), &VERBS)
            .await;
        let issued = api.send("POST", &format!("{accounts}/{name}/token"), json!({})).await;
        tokens.push(issued["status"]["token"].as_str().unwrap().to_owned());
    }

    let file = api.dir().join(&fixture.namespace);
    let inline = api.kubeconfig(&tokens[0]);
    fs::write(&file, &tokens[0]).unwrap();
    let from_file = api.kubeconfig_with(&format!("https://{}", api.endpoint()), json!({"tokenFile": file}));
    let first = fixture.connect(from_file, TTL).await.mutex("a").lock().await.unwrap();
    let second = fixture.connect(inline.clone(), TTL).await.mutex("b").lock().await.unwrap();

    fs::write(&file, &tokens[1]).unwrap();
    fs::rename(api.kubeconfig(&tokens[1]), inline).unwrap();
    api.send("DELETE", &format!("{accounts}/old"), Value::Null).await;

    // The server remembers a valid token for ten seconds.
    tokio::join!(assert_held_for(&first, TTL * 3), assert_held_for(&second, TTL * 3));
    assert_refused(
        fixture.try_connect(api.kubeconfig(&tokens[0]), TTL).await,
        ErrorKind::Unauthenticated,
        "refused",
    );
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_backend_does_not_follow_its_kubeconfig_to_another_server() {
    let fixture = Fixture::new().await;
    let kubeconfig = fixture.via_proxy();
    let guard = fixture.connect(kubeconfig.clone(), TTL).await.mutex("a").lock().await.unwrap();
    fs::rename(fixture.via_gateway(), kubeconfig).unwrap();
    fixture.proxy.hold_replies();
    assert_held_for(&guard, TTL).await;
    assert_eq!(fixture.gateway.take_requests(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn configuration_errors_do_not_leak_secrets() {
    let fixture = Fixture::new().await;
    let api = fixture.api();
    let url = format!("https://{}", fixture.api().endpoint());
    let file = api.kubeconfig("hunter2");
    let sound = fs::read_to_string(&file).unwrap();

    for (text, kind, part) in [
        (sound.clone(), ErrorKind::Unauthenticated, "refused"),
        (
            sound.replace(r#""server""#, r#""tls-server-name":"other","server""#),
            ErrorKind::Untrusted,
            "certificate",
        ),
        (sound.replace("https://", ""), ErrorKind::InvalidConfig, "https://HOST"),
        ("users: hunter2".into(), ErrorKind::InvalidConfig, "KUBECONFIG"),
        ("token: [hunter2".into(), ErrorKind::InvalidConfig, "KUBECONFIG"),
    ] {
        fs::write(&file, text).unwrap();
        assert_refused(fixture.try_connect(file.clone(), TTL).await, kind, part);
    }

    let plugin = |script: &str| {
        let exec =
            json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script]});
        api.kubeconfig_with(&url, json!({"exec": exec}))
    };
    assert_refused(
        fixture.try_connect(plugin("echo hunter2; false"), TTL).await,
        ErrorKind::Unauthenticated,
        "plugin",
    );
    fixture.connect(plugin(r#"echo '{"status": {"token": "app"}}'"#), TTL).await;

    let (certificate, key) = Authority::new("ours").sign_version_1("app").write(api.dir(), "old");
    let old = api.kubeconfig_with(&url, json!({"client-certificate": certificate, "client-key": key}));
    assert_refused(fixture.try_connect(old, TTL).await, ErrorKind::InvalidConfig, "X.509 version 1");

    let unknown_context = KubernetesServer::url(&fixture.namespace, &fixture.direct()) + "&context=prod";
    assert_refused(leasehold::connect(&unknown_context).await, ErrorKind::InvalidConfig, "prod");
    let empty_context = unknown_context.trim_end_matches("prod");
    assert_refused(leasehold::connect(empty_context).await, ErrorKind::InvalidConfig, "context is empty");
}
