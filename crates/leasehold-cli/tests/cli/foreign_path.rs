//! `leasehold` at a path shared with `etcdctl lock`.

use std::process::{Output, Stdio};

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use tokio::process::Command;
use tokio::time::timeout;

use crate::fixture::{BINARY, TEST_TIMEOUT};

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
