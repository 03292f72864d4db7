//! Job records in `history`, `forget`, `ls` and `who`.

use futures_util::{StreamExt, stream};
use leasehold::Coordinator;
use leasehold::config::HolderInfo;
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use serde_json::{Value, json};

use crate::fixture::{check, spawn_cli, wait_for_exit_code};

async fn documents(url: &str, line: &str, code: i32) -> Vec<Value> {
    let printed = check(url, &format!("{line} --json"), code).await;
    printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn column(documents: &[Value], field: &str) -> Value {
    documents.iter().map(|document| document[field].clone()).collect()
}

/// Returns the first two words of each line.
fn rows(table: &str) -> Vec<String> {
    table.lines().map(|line| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ")).collect()
}

async fn complete(coordinator: &Coordinator, job: &str, occurrence: &str) {
    let job = coordinator.once(job).occurrence(occurrence);
    job.run(async |_| Ok::<_, ()>("result")).await.unwrap().unwrap();
}

async fn start_redis() -> (RedisServer, String) {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}/cron", server.endpoint());
    (server, url)
}

async fn check_record_lifecycle(url: &str) {
    assert!(check(url, "history a/b", 1).await.contains("has no record"));
    check(url, "once a/b --occurrence z -- sleep 0.1", 0).await;
    check(url, "once a/b --occurrence failed -- false", 1).await;
    check(url, "once a --occurrence b/z -- true", 0).await;
    let job = ["once", "a/b", "--occurrence", "m", "--", "sh", "-c", "echo in; read line"];
    let mut runner = spawn_cli(url, &job);
    runner.expect("in").await;

    assert_eq!(rows(&check(url, "history a/b", 0).await), ["OCCURRENCE STATE", "z completed", "m running"]);
    let [done, running] = &documents(url, "history a/b", 0).await[..] else { panic!("not two occurrences") };
    let host = json!(HolderInfo::this_process().host);
    assert_eq!([&done["name"], &done["host"], &running["host"]], [&json!("a/b"), &host, &host]);
    assert!(done["duration_seconds"].as_f64().unwrap() >= 0.1, "{done}");
    assert!(done["completed_at"].is_string() && done["expires_at"].is_null(), "{done}");
    assert!(running["pid"] == runner.pid().unwrap() && running["since"].is_string(), "{running}");
    for (occurrence, code) in [("z", 0), ("m", 75), ("failed", 1)] {
        check(url, &format!("history a/b --occurrence {occurrence}"), code).await;
    }
    check(url, "history a/b --within 1h", 0).await;
    check(url, "history a/b --within 0s", 75).await;
    check(url, "history a --within 0s", 1).await;

    let listed = ["RECIPE NAME", "once a%2Fb/m", "", "STORED NAME", "record a%2Fb/z", "record a/b/z"];
    assert_eq!(rows(&check(url, "ls", 0).await), listed);
    let shown = documents(url, "who a/b", 0).await;
    assert_eq!(column(&shown, "name"), json!(["a%2Fb/m", "a/b"]));
    assert_eq!((&shown[0]["queue"][0]["pid"], &shown[1]), (&running["pid"], done));
    assert_eq!(documents(url, "who a%2Fb/m", 0).await.len(), 1);
    assert_eq!(documents(url, "who a%2Fb/z", 1).await, std::slice::from_ref(done));

    assert!(check(url, "forget a/b --occurrence m", 75).await.contains("\"m\" is running"));
    runner.send("").await;
    assert_eq!(wait_for_exit_code(&mut runner).await, Some(0));
    assert!(check(url, "forget a/b", 1).await.contains("pass --occurrence"));
    check(url, "forget a/b --occurrence z", 0).await;
    check(url, "forget a/b --occurrence z", 1).await;
    assert_eq!(column(&documents(url, "history a/b", 0).await, "occurrence"), json!(["m"]));
    assert_eq!(check(url, "once a/b --occurrence z -- printf again", 0).await, "again");
}

/// No later run has the name of an earlier job, so each run must remove the records of any job.
async fn check_expired_records_of_other_jobs_are_removed(url: &str) {
    for id in 1..=20 {
        check(url, &format!("once order-{id} --occurrence x --retention 0s -- true"), 0).await;
    }
    check(url, "once order-21 --occurrence x -- true", 0).await;
    assert_eq!(rows(&check(url, "ls order-", 0).await), ["STORED NAME", "record order-21/x"]);
}

async fn check_records(url: &str) {
    check_record_lifecycle(url).await;
    check_expired_records_of_other_jobs_are_removed(url).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_can_be_listed_and_forgotten_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_records(&format!("etcd://{}/cron", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn records_can_be_listed_and_forgotten_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_records(&format!("zookeeper://{}/cron?tick=500ms", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_can_be_listed_and_forgotten_on_redis() {
    let (_server, url) = &start_redis().await;
    check_records(url).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_can_be_listed_and_forgotten_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    check(&server.url("cron"), "run creates-the-schema -- true", 0).await;
    check_records(&server.url("cron")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_without_occurrences_is_listed_and_forgotten() {
    let (_server, url) = &start_redis().await;
    check(url, "once migration -- true", 0).await;
    assert!(check(url, "history migration", 0).await.ends_with(" never\n"));
    for line in ["who migration", "who migration/"] {
        assert_eq!(column(&documents(url, line, 1).await, "occurrence"), json!([null]), "{line}");
    }
    check(url, "forget migration", 0).await;
    assert!(check(url, "ls", 0).await.starts_with("leasehold: nothing to list"));
    check(url, "forget migration --occurrence=", 64).await;
    check(url, &format!("who {}", "n".repeat(255)), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_record_affects_only_its_occurrence_and_can_be_forgotten() {
    let (server, url) = &start_redis().await;
    check(url, "once job --occurrence bad -- true", 0).await;
    server.command(&["HSET", &server.keys("*:register:once/*").await[0], "value", "garbage"]).await;
    assert!(check(url, "once job --occurrence bad -- true", 70).await.contains("forget"));
    check(url, "history job --occurrence bad", 70).await;
    check(url, "history job --within 1h", 1).await;
    check(url, "once job --occurrence good -- true", 0).await;
    assert_eq!(
        rows(&check(url, "history job", 0).await),
        ["OCCURRENCE STATE", "good completed", "bad damaged"]
    );
    assert_eq!(column(&documents(url, "who job", 1).await, "state"), json!(["completed", "damaged"]));
    check(url, "forget job --occurrence bad", 0).await;
    assert_eq!(check(url, "once job --occurrence bad -- printf ran", 0).await, "ran");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_in_stored_records_are_escaped() {
    let (server, url) = &start_redis().await;
    check(url, "once job --occurrence a\u{202e}b -- true", 0).await;
    let script = "redis.call('HSET', KEYS[1], 'value',
        (string.gsub(redis.call('HGET', KEYS[1], 'value'), 'host=', 'host=%%1B[2J%%0A' .. ARGV[1])))";
    let record = &server.keys("*:register:once/*").await[0];
    server.command(&["EVAL", script, "1", record, &"h".repeat(70_000)]).await;
    for (line, code, lines) in [("history job", 0, 2), ("who job", 1, 4), ("ls", 0, 2)] {
        let printed = check(url, line, code).await;
        assert!(!printed.contains(['\u{1b}', '\u{202e}']) && printed.lines().count() == lines, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn ls_and_who_summarise_long_histories() {
    const RECORDS: usize = 1100;
    let (_server, url) = &start_redis().await;
    let coordinator = &leasehold::connect(url).await.unwrap();
    let runs =
        stream::iter(1..RECORDS).map(async |number| complete(coordinator, "sync", &number.to_string()).await);
    runs.buffer_unordered(16).collect::<()>().await;
    check(url, "once sync --occurrence latest -- sleep 0.01", 0).await;
    complete(coordinator, "sync2", "1").await;

    assert_eq!(check(url, "ls", 0).await, "STORED  NAME\nrecord  sync/* (1100 records)\nrecord  sync2/1\n");
    assert_eq!(documents(url, "ls sync/", 0).await.len(), RECORDS);
    let shown = check(url, "who sync", 1).await;
    assert!(shown.contains("lists 1095 more") && shown.lines().count() == 8, "{shown}");
    assert_eq!(documents(url, "history sync", 0).await.len(), RECORDS);
    assert_eq!(rows(&check(url, "history sync --last 1", 0).await), ["OCCURRENCE STATE", "latest completed"]);
    assert_eq!(documents(url, "history sync2", 0).await[0]["result"], "result");
}

#[tokio::test(flavor = "multi_thread")]
async fn ls_lists_every_kind_of_stored_data() {
    let (_server, url) = &start_redis().await;
    let coordinator = leasehold::connect(url).await.unwrap();
    coordinator.register("config").write("v").await.unwrap();
    coordinator.counter("visits").add(1).await.unwrap();
    coordinator.barrier("gate").set().await.unwrap();
    coordinator.latch("ready", 2).count_down().await.unwrap();
    complete(&coordinator, "job", "1").await;
    let _guard = coordinator.mutex("held").lock().await.unwrap();

    let listed = documents(url, "ls", 0).await;
    assert_eq!(column(&listed, "name"), json!(["held", "config", "visits", "gate", "ready", "job/1"]));
    assert_eq!(
        column(&listed, "stored"),
        json!([null, "register", "register", "barrier", "latch", "record"])
    );
    for (line, name) in [
        ("ls vis", "visits"),
        ("ls --recipe once", "job/1"),
        ("ls --recipe mutex", "held"),
        ("ls --no-stored", "held"),
    ] {
        assert_eq!(column(&documents(url, line, 0).await, "name"), json!([name]), "{line}");
    }
}

#[tokio::test]
async fn running_job_is_found_by_name_in_watch_ask_and_force_release() {
    let (_server, url) = start_redis().await;
    let start = async |options: &[&str]| {
        let job = [&["once", "a/b"], options, &["--", "sh", "-c", "echo in; read line"]].concat();
        let mut runner = spawn_cli(&url, &job);
        runner.expect("in").await;
        runner
    };

    let mut plain = start(&[]).await;
    let mut monday = start(&["--occurrence", "monday"]).await;
    let mut watcher = spawn_cli(&url, &["watch", "a/b"]);
    watcher.expect(r#"once "a%2Fb/monday" at "#).await;

    check(&url, "ask a", 1).await;
    assert!(check(&url, "ask a/b", 64).await.contains(r#""a%2Fb/" and as "a%2Fb/monday""#));

    check(&url, "ask a%2Fb/monday", 0).await;
    assert_ne!(wait_for_exit_code(&mut monday).await, Some(0));
    assert!(check(&url, "force-release a/b --yes --grace 0s", 0).await.contains("taken from its holder"));
    assert_ne!(wait_for_exit_code(&mut plain).await, Some(0));
}
