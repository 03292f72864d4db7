//! Behaviour common to all services: exclusion, killed holders, lost locks and signals.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::proxy::Proxy;
use tokio::time::{Instant, timeout};

use crate::fixture::{
    BINARY, TEST_TIMEOUT, json_output, output, spawn_cli, spawn_holder, status, text, wait_for_exit_code,
    wait_until_exited, wait_until_queued,
};

/// The TTL of the holders that are killed or stopped.
const TTL: Duration = Duration::from_secs(2);

/// Extra time after the TTL for a takeover. The services check for expiry only periodically.
const SLACK: Duration = Duration::from_millis(2500);

/// If two commands overlap, `mkdir` fails.
async fn check_mutual_exclusion(url: &str, directory: &Path) {
    let inside = directory.join("inside");
    let script = format!("mkdir {0} && date && sleep 0.3 && rmdir {0}", inside.display());
    let turn = ["run", "nightly", "--", "sh", "-c", &script];
    let (a, b, c) = tokio::join!(output(url, &turn), output(url, &turn), output(url, &turn));
    for run in [a, b, c] {
        assert_eq!(
            (run.status.code(), text(&run.stdout).lines().count()),
            (Some(0), 1),
            "{}",
            text(&run.stderr)
        );
    }
}

pub(crate) async fn check_common_behaviour(url: &str) {
    let directory = tempfile::tempdir().unwrap();
    check_mutual_exclusion(url, directory.path()).await;
    crate::mixed_kinds::check_kinds_take_turns(url).await;
    crate::incidents::check_restart(url).await;

    assert_eq!(status(url, &["run", "status", "--", "sh", "-c", "exit 7"]).await, Some(7));
    assert_eq!(status(url, &["run", "status", "--", "sh", "-c", "kill -9 $$"]).await, Some(137));
    assert_eq!(status(url, &["run", "status", "--", "leasehold-no-such-program"]).await, Some(127));
    let message = output(url, &["run", "named", "--", "sh", "-c", "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN"]);
    let message = text(&message.await.stdout);
    let token = message.trim().strip_prefix("named ").unwrap();
    assert!(token.len() == 32 && token.bytes().all(|byte| byte.is_ascii_hexdigit()), "{message}");

    let (mut first, child) = spawn_holder(url, "taken", &["--ttl", "2s"]).await;
    assert_eq!(status(url, &["run", "taken", "--no-wait", "--", "true"]).await, Some(75));
    assert_eq!(status(url, &["run", "taken", "--wait", "2s", "--", "true"]).await, Some(75));
    let who = json_output(url, &["who", "taken", "--json"]).await;
    assert_eq!((&who["recipe"], &who["name"]), (&"mutex".into(), &"taken".into()));
    let entry = &who["queue"][0];
    assert_eq!((&entry["holds"], &entry["pid"]), (&true.into(), &first.pid().into()));
    assert_eq!((&entry["purpose"], &entry["place"]), (&"sh".into(), &1.into()));
    let names = text(&output(url, &["ls", "ta"]).await.stdout);
    assert!(names.contains("mutex") && names.contains("taken"), "{names}");

    // SIGKILL: the command dies immediately, and the lock is free within the TTL.
    let mut next = spawn_cli(url, &["run", "taken", "--", "echo", "in"]);
    wait_until_queued(url, "taken", 2).await;
    first.kill().await;
    let killed = Instant::now();
    wait_until_exited(child).await;
    assert!(killed.elapsed() < TTL, "the command dies before the TTL: {:?}", killed.elapsed());
    next.expect("in").await;
    assert!(killed.elapsed() < TTL + SLACK, "{:?}", killed.elapsed());
    assert_eq!(wait_for_exit_code(&mut next).await, Some(0));

    // Stopped beyond the TTL: the lock passes on, and the old holder notices after SIGCONT.
    let (mut stopped, child) = spawn_holder(url, "stopped", &["--ttl", "2s", "--grace", "1s"]).await;
    stopped.pause();
    // On SQLite, a process that is paused inside a transaction blocks all sessions.
    while status(url, &["run", "other", "--no-wait", "--", "true"]).await == Some(69) {
        stopped.resume();
        tokio::time::sleep(Duration::from_millis(10)).await;
        stopped.pause();
    }
    assert_eq!(status(url, &["run", "stopped", "--wait", "25s", "--", "true"]).await, Some(0));
    stopped.resume();
    assert_eq!(wait_for_exit_code(&mut stopped).await, Some(74));
    wait_until_exited(child).await;

    // Release request: the command gets SIGTERM, and no force is needed.
    let (mut asked, child) = spawn_holder(url, "asked", &[]).await;
    let released = json_output(url, &["force-release", "asked", "--yes", "--grace", "1h", "--json"]).await;
    assert_eq!(released["released"], "by-holder");
    assert_eq!(timeout(TEST_TIMEOUT, asked.wait()).await.unwrap().signal(), Some(15));
    wait_until_exited(child).await;

    // Taken by force.
    let (mut broken, child) = spawn_holder(url, "broken", &[]).await;
    let forced = json_output(url, &["force-release", "broken", "--yes", "--grace", "0s", "--json"]).await;
    assert_eq!(forced["released"], "by-force");
    assert_eq!(wait_for_exit_code(&mut broken).await, Some(74));
    wait_until_exited(child).await;

    // A signal is forwarded once to the command's group. leasehold then dies by the same signal.
    let (mut message, child) = spawn_holder(url, "told", &[]).await;
    message.terminate();
    let ended = timeout(TEST_TIMEOUT, message.wait()).await.unwrap();
    assert_eq!(ended.signal(), Some(15), "{ended}");
    wait_until_exited(child).await;
    assert_eq!(status(url, &["run", "told", "--no-wait", "--", "true"]).await, Some(0));
    assert_eq!(status(url, &["who", "told"]).await, Some(1));

    let held = output(url, &["run", "long", "--max-hold", "300ms", "--", "sleep", "60"]).await;
    assert_eq!(held.status.code(), Some(74), "{}", text(&held.stderr));

    let led = output(url, &["elect", "boss", "--value", "a:1", "--", BINARY, "leader", "boss"]).await;
    assert_eq!(text(&led.stdout).trim(), "a:1", "{}", text(&led.stderr));
    let vacant = json_output(url, &["leader", "boss", "--json"]).await;
    assert_eq!(vacant["leader"], serde_json::Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_and_supervision_work_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_common_behaviour(&format!("etcd://{}/cli", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_and_supervision_work_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_common_behaviour(&format!("zookeeper://{}/cli?tick=500ms", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_and_supervision_work_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    check_common_behaviour(&format!("redis://{}/cli", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_and_supervision_work_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    check_common_behaviour(&server.url("cli")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_and_supervision_work_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    check_common_behaviour(&format!("sqlite://{}/locks.db?namespace=cli", directory.path().display())).await;
}

/// `--wait` also covers an outage of the service.
#[tokio::test(flavor = "multi_thread")]
async fn wait_option_retries_until_the_service_is_back() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}", server.endpoint());
    server.kill().await;
    assert_eq!(status(&url, &["run", "a", "--", "true"]).await, Some(69));
    assert_eq!(status(&url, &["run", "a", "--wait", "1s", "--", "true"]).await, Some(69));
    let mut waiting = spawn_cli(&url, &["run", "a", "--wait", "10m", "--", "true"]);
    // Let the first connection attempt fail.
    tokio::time::sleep(Duration::from_secs(1)).await;
    server.restart().await;
    assert_eq!(wait_for_exit_code(&mut waiting).await, Some(0));
}

/// Opening a session takes several round trips, which together exceed the connect timeout.
#[tokio::test(flavor = "multi_thread")]
async fn wait_option_extends_the_connect_timeout() {
    let assert_runs = async |endpoint: String, url: String| {
        let link = Proxy::start(&endpoint).await;
        link.delay(Duration::from_millis(150));
        let url = &url.replace(&endpoint, &link.endpoint());
        assert_eq!(status(url, &["run", "a", "--", "true"]).await, Some(69), "{url}");
        let ended = output(url, &["run", "a", "--wait", "10m", "--", "true"]).await;
        assert!(ended.status.success(), "{url}: {ended:?}");
    };

    let options = ServerOptions::default;
    let (etcd, zookeeper, redis, postgres) = tokio::join!(
        EtcdServer::start(options()),
        ZooKeeperServer::start(options()),
        RedisServer::start(options()),
        PostgresServer::start(options()),
    );

    let at = |scheme, endpoint: String| {
        assert_runs(endpoint.clone(), format!("{scheme}://{endpoint}?connect_timeout=800ms"))
    };
    tokio::join!(
        at("etcd", etcd.endpoint()),
        at("zookeeper", zookeeper.endpoint()),
        at("redis", redis.endpoint()),
        assert_runs(postgres.endpoint(), postgres.url("cli") + "&connect_timeout=800ms"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ls_watch_follows_holders_and_waiters_and_survives_an_outage() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/cli", server.endpoint());
    let mut json = spawn_cli(url, &["ls", "--watch", "--json"]);
    json.expect("[]").await;
    let mut table = spawn_cli(url, &["ls", "--watch"]);
    let (holder, _) = spawn_holder(url, "a", &[]).await;
    let row = table.expect("mutex ").await;
    assert!(row.contains(&format!(":{} ", holder.pid().unwrap())) && row.ends_with(" 0"), "{row}");
    json.expect("[{").await;
    let _waiter = spawn_cli(url, &["run", "a", "--", "true"]);
    assert!(table.expect("mutex ").await.ends_with(" 1"));
    holder.terminate();
    json.expect("[]").await;
    server.kill().await;
    json.expect("leasehold: ").await;
    server.restart().await;
    json.expect("[").await;
}
