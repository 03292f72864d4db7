//! Namespaces, permissions and credentials.

use std::fs;

use leasehold::{Error, ErrorKind};
use leasehold_fixtures::certificates::Authority;
use leasehold_fixtures::servers::KubernetesServer;
use leasehold_fixtures::until;
use serde_json::{Value, json};

use crate::support::*;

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
async fn a_terminating_namespace_keeps_its_holds_and_tokens_rise_in_its_successor() {
    let place = Place::new().await;
    let node = place.connect(place.direct(), TTL).await;
    let guard = node.mutex("a").lock().await.unwrap();
    let namespace = format!("/api/v1/namespaces/{}", place.namespace);
    let mut terminating = place.api().send("DELETE", &namespace, Value::Null).await;
    assert_kept(&guard, TTL).await;
    assert_refused(node.mutex("b").lock().await, ErrorKind::InvalidConfig, "being terminated");
    assert_refused(
        place.try_connect(place.direct(), TTL).await,
        ErrorKind::InvalidConfig,
        "being terminated",
    );

    // The work of the namespace controller.
    place.send("DELETE", "", Value::Null).await;
    terminating["spec"] = json!({});
    place.api().send("PUT", &format!("{namespace}/finalize"), terminating).await;
    soon(guard.lost()).await;
    until(async || {
        place.try_connect(place.direct(), TTL).await.is_err_and(|e| e.to_string().contains("not found"))
    })
    .await;
    assert_refused(
        place.try_connect(place.direct(), TTL).await,
        ErrorKind::InvalidConfig,
        "create the namespace",
    );

    place.api().send("POST", "/api/v1/namespaces", json!({"metadata": {"name": place.namespace}})).await;
    assert!(place.node().await.mutex("a").lock().await.unwrap().fencing_token() > guard.fencing_token());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn each_missing_verb_is_named_before_any_lock() {
    let mut place = Place::new().await;
    for missing in VERBS {
        place.namespace = format!("without-{missing}");
        place.api().create_namespace(&place.namespace).await;
        let granted: Vec<_> = VERBS.into_iter().filter(|verb| *verb != missing).collect();
        place.api().grant(&place.namespace, "guest", &granted).await;
        let refused = place.try_connect(place.api().kubeconfig("guest"), TTL).await;
        assert_refused(refused, ErrorKind::PermissionDenied, &format!("cannot {missing} "));
        assert!(place.leases("session").await.is_empty(), "{missing}");
    }
}

/// actor-ts#760
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn rotated_tokens_cost_no_lock() {
    let place = Place::new().await;
    let api = place.api();
    let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", place.namespace);

    let mut tokens = Vec::new();
    for name in ["old", "new"] {
        api.send("POST", &accounts, json!({"metadata": {"name": name}})).await;
        api.grant(&place.namespace, &format!("system:serviceaccount:{}:{name}", place.namespace), &VERBS)
            .await;
        let issued = api.send("POST", &format!("{accounts}/{name}/token"), json!({})).await;
        tokens.push(issued["status"]["token"].as_str().unwrap().to_owned());
    }

    let file = api.dir().join(&place.namespace);
    let inline = api.kubeconfig(&tokens[0]);
    fs::write(&file, &tokens[0]).unwrap();
    let from_file = api.kubeconfig_with(&format!("https://{}", api.endpoint()), json!({"tokenFile": file}));
    let first = place.connect(from_file, TTL).await.mutex("a").lock().await.unwrap();
    let second = place.connect(inline.clone(), TTL).await.mutex("b").lock().await.unwrap();

    fs::write(&file, &tokens[1]).unwrap();
    fs::rename(api.kubeconfig(&tokens[1]), inline).unwrap();
    api.send("DELETE", &format!("{accounts}/old"), Value::Null).await;

    // The server remembers a valid token for ten seconds.
    tokio::join!(assert_kept(&first, TTL * 3), assert_kept(&second, TTL * 3));
    assert_refused(
        place.try_connect(api.kubeconfig(&tokens[0]), TTL).await,
        ErrorKind::Unauthenticated,
        "refused",
    );
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_backend_does_not_follow_its_kubeconfig_to_another_server() {
    let place = Place::new().await;
    let kubeconfig = place.via_proxy();
    let guard = place.connect(kubeconfig.clone(), TTL).await.mutex("a").lock().await.unwrap();
    fs::rename(place.via_gateway(), kubeconfig).unwrap();
    place.proxy.hold_replies();
    assert_kept(&guard, TTL).await;
    assert_eq!(place.gateway.take_requests(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_bad_configuration_is_reported_without_its_secrets() {
    let place = Place::new().await;
    let api = place.api();
    let url = format!("https://{}", place.api().endpoint());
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
        assert_refused(place.try_connect(file.clone(), TTL).await, kind, part);
    }

    let plugin = |script: &str| {
        let exec =
            json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script]});
        api.kubeconfig_with(&url, json!({"exec": exec}))
    };
    assert_refused(
        place.try_connect(plugin("echo hunter2; false"), TTL).await,
        ErrorKind::Unauthenticated,
        "plugin",
    );
    place.connect(plugin(r#"echo '{"status": {"token": "app"}}'"#), TTL).await;

    let (certificate, key) = Authority::new("ours").sign_version_1("app").write(api.dir(), "old");
    let old = api.kubeconfig_with(&url, json!({"client-certificate": certificate, "client-key": key}));
    assert_refused(place.try_connect(old, TTL).await, ErrorKind::InvalidConfig, "X.509 version 1");

    let unknown_context = KubernetesServer::url(&place.namespace, &place.direct()) + "&context=prod";
    assert_refused(leasehold::connect(&unknown_context).await, ErrorKind::InvalidConfig, "prod");
}
