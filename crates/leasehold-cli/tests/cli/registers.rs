//! `leasehold set`, `delete` and `get`.

use leasehold_testkit::proxy::Proxy;
use serde_json::{Value, json};

use crate::cron::database;
use crate::fixture::{check, edit_database, json_output, output, output_with_input, spawn_cli, text};
use crate::job::start_redis;

const DAMAGE: &str =
    "UPDATE registers SET value = CAST('by hand' AS BLOB), version = version + 1 WHERE path LIKE '%bad'";

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_stored_byte_for_byte() {
    let (_directory, url) = &database();

    for value in [&b""[..], b"line\r\n", b"\xff\x00\n"] {
        let stored = output_with_input(url, &["set", "a"], value).await;
        assert!(stored.status.success() && stored.stdout.is_empty(), "{stored:?}");
        assert_eq!(output(url, &["get", "a"]).await.stdout, value);
    }

    let too_long = output_with_input(url, &["set", "a"], &vec![b'x'; 2 << 20]).await;
    assert_eq!(too_long.status.code(), Some(65), "{too_long:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_can_be_set_from_the_shell() {
    let (_directory, url) = &database();
    let counter = leasehold::connect(url).await.unwrap().counter("count");

    output_with_input(url, &["set", "count"], b" 5\r\n").await;
    assert_eq!(counter.add(1).await.unwrap(), 6);

    check(url, "set count -7", 0).await;
    assert_eq!(counter.read().await.unwrap(), -7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_guards_writes_and_deletions() {
    let (_directory, url) = &database();
    let first = &json_output(url, &["set", "a", "one", "--if-version", "0", "--json"]).await["version"];

    check(url, "set a two --if-version 0", 73).await;
    check(url, &format!("set a two --if-version {first}"), 0).await;
    check(url, &format!("set a three --if-version {first}"), 73).await;
    check(url, &format!("delete a --if-version {first}"), 73).await;
    check(url, "delete a --if-version 0", 73).await;

    let current = json_output(url, &["get", "a", "--json"]).await;
    assert_eq!(current["value"], "two");
    check(url, &format!("delete a --if-version {}", current["version"]), 0).await;
    check(url, "delete a", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_register_hides_no_other_and_can_be_deleted() {
    let (_directory, url) = &database();
    for line in ["set t/a one", "set t/bad x", "set t/c two\nlines", "set other x"] {
        check(url, line, 0).await;
    }
    edit_database(url, DAMAGE).await;
    let read_only = &format!("{url}?read_only=true");

    let listed = output(read_only, &["get", "t/", "--prefix", "--json"]).await;
    let documents: Vec<Value> = text(&listed.stdout).lines().map(|line| line.parse().unwrap()).collect();
    let values: Vec<_> = documents.iter().map(|document| &document["value"]).collect();
    assert_eq!(values, [&json!("one"), &Value::Null, &json!("two\nlines")]);
    assert!(documents[1]["error"].is_string() && text(&listed.stderr).contains("t/bad"), "{listed:?}");
    assert_eq!(listed.status.code(), Some(70));

    check(url, "delete t/bad", 0).await;
    assert_eq!(check(read_only, "get t/ --prefix", 0).await.lines().count(), 2);
    check(read_only, "get absent --prefix", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_follows_writes_damage_and_deletions() {
    for target in [&["t/bad"][..], &["t/", "--prefix"]] {
        let (_directory, url) = &database();
        check(url, "set t/bad first", 0).await;
        let mut watcher = spawn_cli(url, &[&["get", "--watch", "--json"], target].concat());
        let mut expect = async |words: &str| while !watcher.expect("").await.contains(words) {};
        expect(r#""value":"first""#).await;

        edit_database(url, DAMAGE).await;
        expect(r#""error":"#).await;
        check(url, "set t/bad second", 0).await;
        expect(r#""value":"second""#).await;
        check(url, "delete t/bad", 0).await;
        expect(r#""version":0"#).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_says_when_it_is_stale() {
    let (server, url) = &start_redis().await;
    check(url, "set t/a first", 0).await;

    for target in [&["t/a"][..], &["t/", "--prefix"]] {
        let proxy = Proxy::start(&server.endpoint()).await;
        let proxied = url.replace(&server.endpoint(), &proxy.endpoint());
        let mut watcher = spawn_cli(&proxied, &[&["get", "--watch"], target].concat());
        let mut expect = async |words: &str| while !watcher.expect("").await.contains(words) {};
        expect("t/a").await;

        proxy.cut();
        expect("may be stale").await;
        check(url, &format!("set t/a after-{}", target.len()), 0).await;
        proxy.heal();
        expect(&format!("after-{}", target.len())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_names_says_that_it_leaves_out_registers() {
    let (_directory, url) = &database();
    check(url, "set t/a one", 0).await;

    let note = spawn_cli(url, &["ls", "t/", "--watch"]).expect("leasehold: ").await;

    assert!(note.contains("leaves out stored data"), "{note}");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_accepts_a_read_only_url() {
    let (_directory, url) = &database();
    check(url, "set a one", 0).await;

    let report = check(&format!("{url}?read_only=true"), "doctor", 0).await;

    assert!(report.contains("read-only"), "{report}");
}
