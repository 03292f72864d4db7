//! `leasehold` at a path shared with another client.

use std::process::{Output, Stdio};

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use tokio::process::Command;
use tokio::time::timeout;

use crate::fixture::{BINARY, TEST_TIMEOUT, check, spawn_cli};

const TARGET_ARGS: [&str; 4] = ["--path", "/app/lock", "--layout", "etcd-v3"];

async fn run_to_end(mut command: Command) -> Output {
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(TEST_TIMEOUT, command.output()).await.expect("the process exits").unwrap()
}

fn leasehold(server: &EtcdServer, arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).env("LEASEHOLD_URL", format!("etcd://{}", server.endpoint()));
    command
}

fn etcdctl(server: &EtcdServer, arguments: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").arg("--endpoints").arg(server.endpoint()).args(arguments);
    command.env("LEASEHOLD_URL", format!("etcd://{}", server.endpoint()));
    command
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_and_the_cli_exclude_each_other() {
    let server = EtcdServer::start(ServerOptions::default()).await;

    // While etcdctl holds the lock, `run` fails and the holder is listed.
    let script = format!(
        "{BINARY} run {place} --no-wait -- true; echo $?; {BINARY} who {place} --json",
        place = TARGET_ARGS.join(" ")
    );
    let inside = run_to_end(etcdctl(&server, &["lock", "/app/lock", "--", "sh", "-c", &script])).await;

    let message = String::from_utf8(inside.stdout).unwrap();
    let (status, shown) = message.split_once('\n').unwrap();
    assert_eq!(status, "75", "{message}");
    let shown: serde_json::Value = serde_json::from_str(shown).unwrap();
    assert_eq!((&shown["name"], &shown["recipe"]), (&"/app/lock".into(), &"mutex".into()));
    assert_eq!(shown["queue"].as_array().map(Vec::len), Some(1), "{shown}");
    assert_eq!(shown["queue"][0]["holds"], true);

    // While leasehold holds the lock, etcdctl waits.
    let mut holding = leasehold(
        &server,
        &[&["run"], &TARGET_ARGS[..], &["--", "sh", "-c", "echo in; read line; echo out"]].concat(),
    );
    holding.stdin(Stdio::piped());
    let mut holding = Worker::spawn(holding);
    holding.expect("in").await;

    let mut waiting = etcdctl(&server, &["lock", "/app/lock", "echo", "theirs"]);
    waiting.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut waiting = waiting.spawn().unwrap();

    let two = [&["who"], &TARGET_ARGS[..], &["--json"]].concat();
    timeout(TEST_TIMEOUT, async {
        loop {
            let shown = run_to_end(leasehold(&server, &two)).await;
            let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
            if shown["queue"].as_array().map(Vec::len) == Some(2) {
                return;
            }
        }
    })
    .await
    .expect("etcdctl waits in the queue");
    assert!(waiting.try_wait().unwrap().is_none(), "etcdctl waits");

    holding.send("go on").await;
    holding.expect("out").await;
    let theirs = timeout(TEST_TIMEOUT, waiting.wait_with_output()).await.expect("etcdctl acquires").unwrap();
    assert_eq!(String::from_utf8_lossy(&theirs.stdout).trim(), "theirs");
    assert_eq!(timeout(TEST_TIMEOUT, holding.wait()).await.unwrap().code(), Some(0));
}

#[tokio::test]
async fn invalid_path_and_layout_combinations_are_refused() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    for (place, status, hint) in [
        (&["--path", "/a", "--layout", "zoo"][..], 64, "etcd-v3"),
        (&["--path", "/a"][..], 64, "--layout"),
        (&["a", "--path", "/a", "--layout", "etcd-v3"][..], 64, "cannot be used with"),
        (&["--path", "/a", "--layout", "kazoo"][..], 70, "kazoo"),
        (&["--path", "/a", "--layout", "etcd-v3", "--shared"][..], 70, "read/write lock"),
    ] {
        let arguments = [&["run"], place, &["--no-wait", "--", "true"]].concat();
        let ended = run_to_end(leasehold(&server, &arguments)).await;
        let message = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(status), "{place:?}: {message}");
        assert!(message.contains(hint) && message.lines().count() == 1, "{place:?}: {message}");
    }
}

/// Starts a command that holds a shared path.
async fn hold(url: &str, line: &str) -> Worker {
    let words: Vec<_> = line.split(' ').chain(["--", "sh", "-c", "echo holding; exec sleep 600"]).collect();
    let mut holder = spawn_cli(url, &words);
    holder.expect("holding").await;
    holder
}

/// Checks that no command calls the lock at `target` free, and that each error has `advice`.
async fn assert_never_free(url: &str, target: &str, advice: &str) {
    for command in ["who", "who --json", "watch", "ask", "force-release --yes"] {
        let error = check(url, &format!("{command} {target}"), 70).await;
        assert!(error.contains(advice), "{command} {target}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_another_recipe_holds_is_not_called_free() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = &format!("zookeeper://{}?connect_timeout=30s&request_timeout=30s", server.endpoint());

    for (path, holder, wrong, right) in [
        ("/a", "elect --value me --layout curator", "--layout curator", "--layout curator --recipe election"),
        ("/b", "run --shared --layout kazoo", "--layout kazoo", "--layout kazoo --recipe rw-lock"),
        ("/c", "run --layout curator", "--layout kazoo", "--layout curator --recipe mutex"),
    ] {
        let _holder = hold(url, &format!("{holder} --path {path}")).await;

        assert_never_free(url, &format!("--path {path} {wrong}"), right).await;

        check(url, &format!("who --path {path} {right}"), 0).await;
    }

    let _holder = hold(url, "run --path /d --layout curator --permits 1/2").await;
    assert_never_free(url, "--path /d --layout curator", "zkCli.sh").await;

    let _holder = hold(url, "run --path /f --layout curator").await;
    for command in ["leader", "leader --watch"] {
        let error = check(url, &format!("{command} --path /f --layout curator"), 70).await;
        assert!(error.contains("-lock-"), "{command}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_that_lacks_the_final_slash_of_its_holder_is_refused() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = &format!("etcd://{}?root=/app&connect_timeout=30s&request_timeout=30s", server.endpoint());
    let _holder = hold(url, "run --path /reports/ --layout etcd-v3").await;
    let target = "--path /reports --layout etcd-v3";
    let advice = r#"use the path "/reports/""#;

    assert_never_free(url, target, advice).await;
    for options in ["--no-wait", "--wait 1h", "--quiet"] {
        let error = check(url, &format!("run {target} {options} -- true"), 70).await;
        assert!(error.contains(advice), "{options}: {error}");
    }

    check(url, "run --path /reports/ --layout etcd-v3 --no-wait -- true", 75).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_with_a_final_slash_that_its_holder_lacks_is_not_called_free() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = &format!("etcd://{}?root=/app&connect_timeout=30s&request_timeout=30s", server.endpoint());
    let target = "--path /reports/ --layout etcd-v3";
    let nested = hold(url, "run --path /reports/daily --layout etcd-v3").await;
    check(url, &format!("who {target}"), 1).await;
    nested.terminate();

    let _holder = hold(url, "run --path /reports --layout etcd-v3").await;

    assert_never_free(url, target, r#"use the path "/reports""#).await;
}
