//! The CLI as a CronJob, and the permissions its service account needs.

use std::time::Duration;

use leasehold_fixtures::servers::{EtcdServer, KubernetesServer, ServerOptions};

use crate::fixture::{check, json_output, output, spawn_cli, spawn_holder, status, text};
use crate::services::check_common_behaviour;

/// A single test, because the server is slow to start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver"]
async fn subcommands_work_on_kubernetes() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let server = KubernetesServer::over(&etcd).await;
    server.create_namespace("locks").await;
    let url = &KubernetesServer::url("locks/cli", &server.kubeconfig("app"));
    check_common_behaviour(url).await;

    for expected in ["ran\n", ""] {
        assert_eq!(text(&output(url, &["once", "backup", "--", "echo", "ran"]).await.stdout), expected);
    }
    assert_eq!(json_output(url, &["history", "backup", "--json"]).await["state"], "completed");

    // No session sees these holders die. Their TTL exceeds the waiting time and the request
    // timeout.
    for wait in ["--no-wait", "--wait=2s"] {
        spawn_holder(url, "cron", &["--ttl", "7s"]).await.0.kill().await;
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert_eq!(status(url, &["run", "cron", wait, "--", "true"]).await, Some(0), "{wait}");
    }

    // Nobody contends for this read/write lock, so only the plain `run` can see its holder expire.
    spawn_holder(url, "mixed", &["--shared", "--ttl", "7s"]).await.0.kill().await;
    tokio::time::sleep(Duration::from_secs(9)).await;
    check(url, "run mixed --no-wait -- true", 0).await;

    let mut runner = spawn_cli(url, &["once", "dead", "--ttl", "7s", "--", "sh", "-c", "echo in; sleep 60"]);
    runner.expect("in").await;
    runner.kill().await;
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert_eq!(status(url, &["history", "dead"]).await, Some(1), "the job is not running");

    // The child keeps the output open, so the CLI reaps the plugin first.
    let script = r#"echo '{"status": {"token": "app"}}'; sleep 0.3 &"#;
    let user = serde_json::json!({"exec": {"command": "sh", "args": ["-c", script]}});
    let with_plugin = server.kubeconfig_with(&format!("https://{}", server.endpoint()), user);
    check(&KubernetesServer::url("locks", &with_plugin), "run a -- true", 0).await;

    assert_eq!(status(url, &["doctor"]).await, Some(0));
    server.grant("locks", "guest", &["get", "list", "patch"]).await;
    let doctor = output(&KubernetesServer::url("locks", &server.kubeconfig("guest")), &["doctor"]).await;
    let report = text(&doctor.stdout);
    let missing =
        report.split("missing permission to ").skip(1).filter_map(|rest| rest.split_whitespace().next());
    assert_eq!(
        (doctor.status.code(), missing.collect()),
        (Some(77), vec!["watch", "create", "delete"]),
        "{report}"
    );
}
