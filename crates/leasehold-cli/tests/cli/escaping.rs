//! Control and bidi characters never reach the output, and all other text is printed as it is.

use leasehold_fixtures::process::Worker;
use leasehold_testkit::soon;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::fixture::{BINARY, json_output, output, spawn_cli, spawn_holder, status, text};

/// Names can't contain control characters, but they can contain bidi characters.
const NAME: &str = "it's \\0 100%!\u{202e}7";
const TEXT: &str = "say \"hi\"\n\x1b[2J\u{9b}\x7f\u{2067}\u{2028}";
const ESCAPED_TEXT: &str = r#"say "hi"\n\u{1b}[2J\u{9b}\u{7f}\u{2067}\u{2028}"#;

fn new_file() -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db", directory.path().display());
    (directory, url)
}

fn assert_escaped(printed: &str) {
    let raw = ['\x1b', '\u{9b}', '\x7f', '\u{202e}', '\u{2067}', '\u{2028}'];
    assert!(!printed.contains(raw), "{printed:?}");
}

/// Returns stdout and stderr, after checking that both are escaped.
async fn escaped_output(url: &str, arguments: &[&str]) -> String {
    let ended = output(url, arguments).await;
    let printed = text(&[ended.stdout, ended.stderr].concat());
    assert_escaped(&printed);
    printed
}

async fn next_document(worker: &mut Worker) -> Value {
    let line = worker.line().await.unwrap();
    assert_escaped(&line);
    serde_json::from_str(&line).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_and_messages_are_escaped() {
    let (_directory, url) = new_file();
    let _holder = spawn_holder(&url, NAME, &["--purpose", TEXT]).await;
    assert_eq!(status(&url, &["once", "job", "--occurrence", NAME, "--", "true"]).await, Some(0));

    for arguments in [&["who", NAME][..], &["why", NAME], &["run", NAME, "--no-wait", "--", "true"]] {
        let printed = escaped_output(&url, arguments).await;
        assert!(printed.contains(ESCAPED_TEXT), "{printed}");
    }
    for arguments in [&["ls"][..], &["history", "job"]] {
        let printed = escaped_output(&url, arguments).await;
        assert!(printed.contains(r"it's \0 100%!\u{202e}7"), "{printed}");
    }
    for arguments in [&[TEXT][..], &["run", "other", "--wait", TEXT], &["run", "other", "--", TEXT]] {
        assert_eq!(escaped_output(&url, arguments).await.lines().count(), 1, "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_keep_combining_marks_and_joiners() {
    let (_directory, url) = new_file();
    let coordinator = leasehold::connect(&url).await.unwrap();

    for name in ["रिपोर्ट", "รายงานประจำวัน", "cafe\u{301}", "می\u{200c}رود"]
    {
        let _holder = spawn_holder(&url, name, &[]).await;
        let busy = coordinator.mutex(name).try_lock().await.unwrap_err();

        let mut messages = vec![busy.to_string()];
        for arguments in [
            &["run", name, "--no-wait", "--", "true"][..],
            &["run", name, "--shared", "--no-wait", "--", "true"],
            &["who", name],
            &["why", name],
            &["get", name],
            &["history", "job", "--occurrence", name],
            &["forget", name],
            &["schedule", "pause", name],
            &["ask", name],
        ] {
            messages.push(escaped_output(&url, arguments).await);
        }

        for message in messages {
            assert!(message.contains(&format!("\"{name}\"")) && !message.contains(r"\u{"), "{message}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_uses_its_own_escapes() {
    let (_directory, url) = new_file();
    let _holder = spawn_holder(&url, NAME, &["--purpose", TEXT]).await;
    assert_eq!(status(&url, &["once", "job", "--occurrence", NAME, "--", "true"]).await, Some(0));

    for subcommand in ["who", "watch"] {
        let queue = next_document(&mut spawn_cli(&url, &[subcommand, NAME, "--json"])).await;
        assert_eq!(queue["name"], NAME);
        assert_eq!(queue["queue"][0]["purpose"], TEXT);
    }

    let record = next_document(&mut spawn_cli(&url, &["history", "job", "--json"])).await;
    assert_eq!(record["occurrence"], NAME);

    let mut leader = spawn_cli(&url, &["elect", NAME, "--value", TEXT, "--json"]);
    assert_eq!(next_document(&mut leader).await["name"], NAME);
    assert_eq!(json_output(&url, &["leader", NAME, "--json"]).await["leader"]["value"], TEXT);
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_command_is_escaped_and_works_in_a_shell() {
    let (_directory, url) = new_file();
    let _deadlocked = spawn_cli(&url, &["run", NAME, "--", BINARY, "run", NAME, "--", "true"]);
    let find_remedy = async {
        loop {
            let printed = escaped_output(&url, &["why", NAME]).await;
            if let Some((_, arguments)) = printed.split_once("leasehold force-release ") {
                break arguments.to_owned();
            }
        }
    };
    let arguments = soon(find_remedy).await;

    let words = Command::new("sh").arg("-c").arg(format!("printf '[%s]' {arguments}")).output().await;
    assert_eq!(text(&words.unwrap().stdout), format!("[--recipe][mutex][{NAME}]"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_prints_its_value_unchanged_into_a_pipe() {
    let (_directory, url) = new_file();

    for value in [r#"{"address":"10.0.0.1:80","path":"C:\\it's"}"#, "{\n\t\"a\": \"\u{200f}\"\n}"] {
        let ended = output(&url, &["elect", "boss", "--value", value, "--", BINARY, "leader", "boss"]).await;
        assert_eq!(text(&ended.stdout), format!("{value}\n"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_a_leader_prints_one_line_per_value() {
    let (_directory, url) = new_file();

    for (name, value, line) in [("json", r#"{"a":"\\"}"#, r#"{"a":"\\"}"#), ("lines", TEXT, ESCAPED_TEXT)] {
        let mut leader = spawn_cli(&url, &["elect", name, "--value", value]);
        leader.expect("leading ").await;

        let mut watcher = spawn_cli(&url, &["leader", name, "--watch"]);
        assert_eq!(watcher.line().await.unwrap(), line);
    }
}
