//! `leasehold export` and `leasehold import`.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_fixtures::servers::{
    EtcdServer, KubernetesServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer,
};

use crate::cron::{database, start_replica};
use crate::fixture::{check, edit_database, output, output_with_input, spawn_cli, text};

/// A file in version 1 of the format. Every release must import it, so never edit it.
const SAMPLE: &str = include_str!("export-1.jsonl");

const PATIENCE: &str = "connect_timeout=30s&request_timeout=30s";

/// Imports `file`, checks the exit status, and returns stdout and stderr.
async fn import(url: &str, options: &[&str], file: impl AsRef<[u8]>, code: i32) -> String {
    let ended = output_with_input(url, &[&["import"], options].concat(), file.as_ref()).await;
    let printed = text(&[ended.stdout, ended.stderr].concat());
    assert_eq!(ended.status.code(), Some(code), "{printed}");
    printed
}

async fn export(url: &str, prefix: &str) -> String {
    let ended = output(url, &["export", prefix]).await;
    assert!(ended.status.success(), "{ended:?}");
    text(&ended.stdout)
}

/// Returns a file with these lines of the sample's format.
fn file_of(lines: &[&str]) -> String {
    let header = SAMPLE.lines().next().unwrap();
    let items: String = lines.iter().map(|line| format!("{line}\n")).collect();
    format!("{header}\n{items}{{\"kind\":\"end\",\"count\":{}}}\n", lines.len())
}

fn sample_line(name: &str) -> &'static str {
    SAMPLE.lines().find(|line| line.contains(&format!(r#""name":"{name}""#))).unwrap()
}

/// Checks that the recipes understand the imported sample. This changes the latch.
async fn assert_sample_works(url: &str) {
    let coordinator = leasehold::connect(url).await.unwrap();
    assert_eq!(coordinator.counter("count").read().await.unwrap(), 42);
    let key = coordinator.register("key/ä %2F\"\u{202e}").read().await.unwrap();
    assert_eq!(key.unwrap().value, &b"\xff\0\n\r"[..]);
    assert!(coordinator.barrier("maintenance").is_set().await.unwrap());

    let latch = coordinator.latch("shards", 3);
    assert_eq!(latch.count_down().await.unwrap(), 1);
    let (waited, _) = tokio::join!(latch.wait(), latch.count_down());
    waited.unwrap();
    coordinator.double_barrier("phase", 1).enter().await.unwrap().leave().await.unwrap();

    let run = async |job: leasehold::Once| job.run(async |_| Ok::<_, ()>(())).await.unwrap().unwrap();
    assert_eq!(run(coordinator.once("db/migrate")).await.result(), "version 7");
    let kept = run(coordinator.once("db").occurrence("kept")).await;
    assert_eq!(kept.expires_at(), Some(UNIX_EPOCH + Duration::from_secs(7_258_118_400)));
    assert!(run(coordinator.once("db").occurrence("expired")).await.ran_here());

    let backup = coordinator.admin().schedule("backup").await.unwrap().unwrap();
    assert_eq!(backup.last_success.unwrap().due, UNIX_EPOCH + Duration::from_secs(1_798_999_200));
    assert!(check(url, "schedule ls", 0).await.contains("paused"));
}

/// Moves the sample through five services and then `more`, and back to the first.
async fn check_ring(more: Option<String>) {
    let (_directory, sqlite) = database();
    let (etcd, zookeeper, redis, postgres) = tokio::join!(
        EtcdServer::start(ServerOptions::default()),
        ZooKeeperServer::start(ServerOptions::default()),
        RedisServer::start(ServerOptions::default()),
        PostgresServer::start(ServerOptions::default()),
    );
    let mut urls = vec![
        format!("{sqlite}?{PATIENCE}"),
        format!("etcd://{}/ring?{PATIENCE}", etcd.endpoint()),
        format!("zookeeper://{}/ring?{PATIENCE}", zookeeper.endpoint()),
        format!("redis://{}/ring?{PATIENCE}", redis.endpoint()),
        format!("{}&{PATIENCE}", postgres.url("ring")),
    ];
    urls.extend(more);
    urls.push(format!("{sqlite}?namespace=back&{PATIENCE}"));

    let mut file = SAMPLE.to_owned();
    for url in &urls {
        import(url, &[], &file, 0).await;
        file = export(&format!("{url}&read_only=true"), "").await;

        assert_eq!(file, SAMPLE, "{url}");
        assert!(import(url, &[], &file, 0).await.contains("0 written"), "{url}");
        assert_sample_works(url).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stored_format_of_an_export_survives_a_ring_of_five_services() {
    check_ring(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver"]
async fn an_export_survives_a_ring_of_all_services() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let server = KubernetesServer::over(&etcd).await;
    server.create_namespace("locks").await;

    check_ring(Some(KubernetesServer::url("locks/ring", &server.kubeconfig("app")))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_recipes_wrote_can_be_moved() {
    let (_directory, old) = &database();
    let new = &format!("{old}?namespace=new");
    check(old, "once db/migrate -- true", 0).await;
    check(old, "once db --occurrence x -- true", 0).await;
    let latch = leasehold::connect(old).await.unwrap().latch("db/shards", 2);
    for _ in 0..2 {
        latch.count_down().await.unwrap();
    }
    latch.reset().await.unwrap();
    check(old, "set db/interrupted x", 0).await;
    edit_database(old, "UPDATE registers SET value = CAST('leasehold/1 reserved' || char(10) AS BLOB) WHERE path LIKE '%interrupted'").await;

    let printed = import(new, &[], export(old, "db/").await, 0).await;

    assert!(printed.contains("2 written") && printed.contains("epoch"), "{printed}");
    assert_eq!(check(new, "once db/migrate --quiet -- printf ran", 0).await, "");
    assert_eq!(check(new, "once db --occurrence x -- printf ran", 0).await, "ran");
    assert_eq!(leasehold::connect(new).await.unwrap().latch("db/shards", 2).count().await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_an_editor_has_saved_still_works() {
    let (directory, url) = &database();
    let windows = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let spaced = SAMPLE.replace('\n', "\n\n");

    for (index, content) in
        [windows.as_bytes(), &utf16, spaced.as_bytes(), SAMPLE.trim().as_bytes()].iter().enumerate()
    {
        let url = &format!("{url}?namespace=saved{index}");
        let path = directory.path().join("export.jsonl");
        std::fs::write(&path, content).unwrap();

        check(url, &format!("import {}", path.display()), 0).await;

        assert_eq!(export(url, "").await, SAMPLE);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_is_refused_before_anything_is_written() {
    let (_directory, url) = &database();
    check(url, "run setup -- true", 0).await;
    let count = sample_line("count");
    let large = format!(r#"{{"kind":"register","name":"large","value":"{}"}}"#, "x".repeat(1 << 20));

    for (file, cause) in [
        (String::new(), "is empty"),
        (SAMPLE[..SAMPLE.rfind('{').unwrap()].to_owned(), "no end marker"),
        (SAMPLE[..SAMPLE.len() - 40].to_owned(), "line 13 is truncated"),
        (SAMPLE.replace(count, ""), "there are 12 items, but there are 11"),
        (SAMPLE.repeat(2), "follows the end marker"),
        (SAMPLE.replace(r#""version":1"#, r#""version":2"#), "format version 2"),
        (SAMPLE.replace("left=2", "left=4"), "not that of a latch"),
        (SAMPLE.replace("paused", "pause"), "not that of a schedule"),
        (SAMPLE.replace("took=1500", "tok=1500"), "not that of a record"),
        (SAMPLE.replace("db%2Fmigrate/", "migrate"), "JOB/OCCURRENCE"),
        (SAMPLE.replace("/wAKDQ==", "!"), "Base64"),
        (SAMPLE.replace("barrier", "gate"), "unknown kind"),
        (file_of(&[count, count]), "repeats the register"),
        (file_of(&[count, &large]), "this service's limit"),
    ] {
        let error = import(url, &[], file, 65).await;

        assert!(error.contains(cause) && error.contains("nothing was imported"), "{cause}: {error}");
        assert_eq!(export(url, "").await, file_of(&[]), "{cause}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn different_data_is_only_replaced_on_request() {
    let (_directory, url) = &database();
    check(url, "set settings other", 0).await;
    check(url, "once db/migrate -- true", 0).await;
    leasehold::connect(url).await.unwrap().latch("shards", 5).count_down().await.unwrap();
    let before = export(url, "").await;

    let error = import(url, &[], SAMPLE, 73).await;

    for name in ["settings", "db%2Fmigrate/", "shards"] {
        assert!(error.contains(&format!("\"{name}\" has different data")), "{error}");
    }
    assert_eq!(export(url, "").await, before);

    import(url, &["--overwrite"], SAMPLE, 0).await;
    assert_eq!(export(url, "").await, SAMPLE);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_record_is_no_conflict_and_never_replaces_a_valid_one() {
    let (_directory, url) = &database();
    let expired = file_of(&[sample_line("db/expired")]);
    let valid = file_of(&[&sample_line("db/kept").replace("kept", "expired")]);
    import(url, &[], &expired, 0).await;

    import(url, &[], &valid, 0).await;
    import(url, &[], &expired, 0).await;
    import(url, &["--overwrite"], &expired, 0).await;

    assert_eq!(export(url, "").await, valid);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_job_is_reported_by_an_export_and_stops_an_import() {
    let (_directory, url) = &database();
    let mut runner = spawn_cli(url, &["once", "db/migrate", "--", "sh", "-c", "echo in; sleep 600"]);
    runner.expect("in").await;

    assert!(check(url, "export db/", 0).await.contains(r#"warning: jobs are running ("db/migrate")"#));
    let error = import(url, &["--overwrite"], SAMPLE, 75).await;

    assert!(error.contains("is in use"), "{error}");
    assert_eq!(export(url, "").await, file_of(&[]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_only_warns_about_a_schedule_during_a_run() {
    let (_directory, url) = &database();
    let mut replica = start_replica(url, 1, "--ttl 10m", "echo in; sleep 600").await;
    assert!(!check(url, "export", 0).await.contains("warning"));

    check(url, "schedule run-now job", 0).await;
    replica.expect("in").await;

    let printed = check(url, "export", 0).await;
    assert!(printed.contains(r#"running ("job"), so these runs will count as failed"#), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_warns_if_redis_may_evict_keys() {
    let redis = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/old?{PATIENCE}", redis.endpoint());

    assert!(!check(url, "export", 0).await.contains("evicted"));
    assert!(check(&format!("{url}&accept_eviction=true"), "export", 0).await.contains("evicted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_exported_in_base64_if_its_text_would_be_much_longer() {
    let (_directory, url) = &database();
    let escaped = r#"{"kind":"register","name":"zeros","value":"\u0000\u0000\u0000"}"#;

    import(url, &[], file_of(&[escaped]), 0).await;

    assert_eq!(export(url, "").await, file_of(&[r#"{"kind":"register","name":"zeros","base64":"AAAA"}"#]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_exceeds_the_servers_own_limit_does_not_advise_repeating_it() {
    let etcd = EtcdServer::start(ServerOptions::default().arg("--max-request-bytes=100000")).await;
    let url = &format!("etcd://{}/new?{PATIENCE}", etcd.endpoint());
    let large = format!(r#"{{"kind":"register","name":"large","value":"{}"}}"#, "x".repeat(200_000));

    let error = import(url, &[], file_of(&[&large]), 65).await;

    assert!(error.contains("is incomplete") && !error.contains("repeat"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeating_an_interrupted_import_completes_it() {
    let (_directory, url) = &database();
    import(url, &[], SAMPLE, 0).await;
    // Each write had either not begun, or only stored its placeholder.
    let placeholder = "CAST('leasehold/1 reserved' || char(10) AS BLOB)";
    let interrupt = format!(
        "DELETE FROM registers WHERE path LIKE '%kept' OR path LIKE '%/start';
        UPDATE registers SET value = {placeholder} WHERE path LIKE '%/shards' OR path LIKE '%/settings'"
    );
    edit_database(url, &interrupt).await;

    let printed = import(url, &[], SAMPLE, 0).await;

    assert!(printed.contains("4 written, 8 already there"), "{printed}");
    assert_eq!(export(url, "").await, SAMPLE);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_names_every_unreadable_item_and_has_no_end_marker() {
    let (_directory, url) = &database();
    import(url, &[], SAMPLE, 0).await;
    edit_database(
        url,
        "UPDATE registers SET value = x'00' WHERE path LIKE '%/settings' OR path LIKE '%kept'",
    )
    .await;

    let ended = output(url, &["export"]).await;

    let error = text(&ended.stderr);
    assert!(error.contains(r#""settings""#) && error.contains(r#""db/kept""#), "{error}");
    assert_eq!(ended.status.code(), Some(70));
    assert!(import(url, &[], ended.stdout, 65).await.contains("no end marker"));
}
