//! `leasehold` at a key shared with a Python program that uses redis-py.

use std::path::Path;
use std::time::Duration;

use leasehold_fixtures::interop;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions};
use tokio::process::Command;
use tokio::time::Instant;

use crate::fixture::{command, json_output, output, spawn_cli, text, wait_for_exit_code, wait_until_exited};

const TARGET_ARGS: [&str; 4] = ["--path", "reports:nightly", "--layout", "redis-py"];

const KEY: &str = TARGET_ARGS[1];

/// Inserts the target after the subcommand.
fn args_with_target<'a>(subcommand: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&[subcommand], &TARGET_ARGS[..], more].concat()
}

/// Starts the Python worker and waits until it is connected.
async fn python(server: &RedisServer) -> Worker {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let made = Command::new(root.join("ci/peers/python-venv.sh")).output().await.unwrap();
    assert!(made.status.success(), "ci/peers/python-venv.sh failed: {}", text(&made.stderr));
    let endpoint = server.endpoint();
    let (_, port) = endpoint.rsplit_once(':').unwrap();
    let program = root.join("crates/leasehold-redis/tests/redis_backend/redis_py/worker.py");
    let mut worker = Worker::start(text(&made.stdout).trim(), [program.to_str().unwrap(), port, "0"]);
    worker.expect("ready").await;
    worker
}

async fn request(python: &mut Worker, line: &str) -> String {
    python.send(line).await;
    python.line().await.expect("the Python worker replies")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-py"]
async fn redis_py_and_the_cli_exclude_each_other() {
    let requirements = include_str!("../../../../ci/peers/python-requirements.txt");
    let version = requirements.lines().find_map(|line| line.strip_prefix("redis=="));
    let mut met =
        interop::record_interop("redis-py", version.expect("the requirements name it"), "lock on one key");
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/namespace", server.endpoint());
    let mut python = python(&server).await;

    // While Python holds the lock, leasehold cannot acquire, and shows the key's content.
    assert_eq!(request(&mut python, &format!("acquire {KEY} 30 0")).await, "got");
    assert_eq!(
        output(url, &args_with_target("run", &["--no-wait", "--", "true"])).await.status.code(),
        Some(75)
    );
    let mut ours = spawn_cli(
        url,
        &args_with_target("run", &["--ttl", "2s", "--", "sh", "-c", "echo pid $$; read line; exit 3"]),
    );
    let who = json_output(url, &args_with_target("who", &["--json"])).await;
    let value = server.command(&["GET", KEY]).await.text();
    assert_eq!((&who["queue"][0]["owner"], &who["queue"][0]["holds"]), (&value.clone().into(), &true.into()));
    assert!(who["queue"][0]["expires_in_seconds"].as_f64().is_some_and(|left| (1.0..=30.0).contains(&left)));
    let who = text(&output(url, &args_with_target("who", &[])).await.stdout);
    assert!(who.contains(&value) && who.contains("does not record"), "{who}");
    assert_eq!(request(&mut python, "release").await, "released");

    // While leasehold holds the lock, Python waits, even beyond the TTL.
    let child = ours.expect("pid ").await.parse().unwrap();
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 3")).await, "busy");
    ours.send("end").await;
    assert_eq!(wait_for_exit_code(&mut ours).await, Some(3));
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "got");
    wait_until_exited(child).await;

    // A forced release removes Python's lock. The second attempt finds the key free.
    let forced = json_output(url, &args_with_target("force-release", &["--yes", "--json"])).await;
    assert_eq!(forced["released"], "by-force");
    assert_eq!(request(&mut python, "release").await, "not owned");
    let forced = json_output(url, &args_with_target("force-release", &["--yes", "--json"])).await;
    assert_eq!(forced["released"], "was-free");
    met.add_acquisitions(3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn single_key_lock_handles_forced_release_crashes_and_pauses() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/3?ttl=2s", server.endpoint());
    let hold = ["--", "sh", "-c", "echo pid $$; sleep 60; true"];

    // `LEASEHOLD_TOKEN` is unset, even if an outer lock has set it.
    let shown = ["--", "sh", "-c", "echo $LEASEHOLD_NAME-${LEASEHOLD_TOKEN-none}"];
    let mut inner = command(url, &args_with_target("run", &shown));
    inner.env("LEASEHOLD_TOKEN", "an outer one");
    assert_eq!(text(&inner.output().await.unwrap().stdout).trim(), format!("{KEY}-none"));

    // The holder notices a deleted key at the next renewal.
    let mut lost = spawn_cli(url, &args_with_target("run", &hold));
    let child = lost.expect("pid ").await.parse().unwrap();
    let forced = json_output(url, &args_with_target("force-release", &["--yes", "--json"])).await;
    assert_eq!(forced["released"], "by-force");
    lost.expect(&format!("leasehold: {KEY:?} was lost")).await;
    assert_eq!(wait_for_exit_code(&mut lost).await, Some(74));
    wait_until_exited(child).await;

    // SIGKILL: the command dies immediately, and the lock is free within the TTL.
    let mut killed = spawn_cli(url, &args_with_target("run", &hold));
    let child = killed.expect("pid ").await.parse().unwrap();
    let mut next = spawn_cli(url, &args_with_target("run", &["--", "echo", "in"]));
    killed.kill().await;
    let since = Instant::now();
    wait_until_exited(child).await;
    next.expect("in").await;
    assert!(since.elapsed() < Duration::from_millis(3500), "{:?}", since.elapsed());
    assert_eq!(wait_for_exit_code(&mut next).await, Some(0));

    // Stopped beyond the TTL: leasehold loses the key and terminates the command.
    let mut stopped = spawn_cli(url, &args_with_target("run", &hold));
    let child = stopped.expect("pid ").await.parse().unwrap();
    stopped.pause();
    assert_eq!(
        output(url, &args_with_target("run", &["--wait", "20s", "--", "true"])).await.status.code(),
        Some(0)
    );
    stopped.resume();
    assert_eq!(wait_for_exit_code(&mut stopped).await, Some(74));
    wait_until_exited(child).await;
    // No key remains in any database.
    assert_eq!(server.command(&["DBSIZE"]).await.text(), "0");
    let kept = server.command(&["INFO", "keyspace"]).await.text();
    assert!(!kept.contains("keys="), "{kept}");
    let free = output(url, &args_with_target("who", &[])).await;
    assert_eq!((free.status.code(), text(&free.stdout).contains("no holder")), (Some(1), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_operations_on_a_single_key_are_refused() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let redis = &format!("redis://{}", server.endpoint());
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let etcd = &format!("etcd://{}", etcd.endpoint());
    server.command(&["LPUSH", "list", "a"]).await;

    let run = ["--", "true"];
    for (url, arguments, status, hint) in [
        (redis, args_with_target("run", &[&["--shared"], &run[..]].concat()), 64, "read/write lock"),
        (redis, args_with_target("run", &[&["--exclusive"], &run[..]].concat()), 64, "read/write lock"),
        (redis, args_with_target("run", &[&["--permits", "1/3"], &run[..]].concat()), 64, "semaphore"),
        (redis, args_with_target("run", &[&["--purpose", "x"], &run[..]].concat()), 64, "--layout"),
        (redis, args_with_target("elect", &["--value", "x"]), 64, "election"),
        (redis, args_with_target("leader", &[]), 64, "leader"),
        (redis, args_with_target("watch", &[]), 64, "who"),
        (redis, args_with_target("who", &["--recipe", "semaphore"]), 64, "semaphore"),
        (redis, args_with_target("force-release", &["--yes", "--recipe", "rw-lock"]), 64, "read/write lock"),
        (redis, args_with_target("force-release", &[]), 64, "--yes"),
        (redis, vec!["ls", "--layout", "redis-py"], 64, "leasehold who --path"),
        (redis, args_with_target("run", &[&["--ttl", "1ms"], &run[..]].concat()), 64, "TTL"),
        (redis, vec!["who", "--path", "list", "--layout", "redis-py"], 70, "a list"),
        (redis, vec!["run", "--path", "list", "--layout", "redis-py", "--", "true"], 70, "a list"),
        (etcd, args_with_target("run", &run), 64, "redis://"),
    ] {
        let ended = output(url, &arguments).await;
        let message = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(status), "{arguments:?}: {message}");
        assert!(message.contains(hint) && message.lines().count() == 1, "{arguments:?}: {message}");
    }
}

#[tokio::test]
async fn force_release_deletes_the_lock_of_every_client_but_not_data() {
    const HEX_TOKEN: &str = "6f1c2a9e4b7d11f0a3c50242ac120002";
    const BASE64_TOKEN: &str = "q83+EjRWeJCrze8S/FZ4kA==";
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}", server.endpoint());
    let force_release = ["force-release", "--yes", "--path", "key", "--layout", "redis-py"];

    for data in [
        &["a customer's address"][..],
        &[r#"{"user": 42}"#, "EX", "600"],
        &["", "EX", "600"],
        &["6f1c2a9e-4b7d-11f0-a3c5-0242ac120002", "EX", "600"],
        &["eyJ1c2VyIjogNDIsICJjYXJ0IjogW119Cg==", "EX", "600"],
        &[BASE64_TOKEN],
    ] {
        server.command(&[&["SET", "key"], data].concat()).await;

        let refused = output(url, &force_release).await;

        assert_eq!(refused.status.code(), Some(70), "{data:?}");
        assert!(text(&refused.stderr).contains("may be data"), "{refused:?}");
        assert_eq!(server.keys("key").await, ["key"]);
    }

    for lock in [&[HEX_TOKEN][..], &[HEX_TOKEN, "EX", "600"], &[BASE64_TOKEN, "EX", "600"]] {
        server.command(&[&["SET", "key"], lock].concat()).await;

        let released = output(url, &force_release).await;

        assert!(released.status.success(), "{released:?}");
        assert!(server.keys("key").await.is_empty(), "{lock:?}");
    }
}
