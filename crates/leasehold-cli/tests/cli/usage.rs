//! Invalid input causes a single error line and never a panic.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::process::{Output, Stdio};

use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use tokio::time::timeout;

use crate::fixture::{TEST_TIMEOUT, command, output, text};

const UNREACHABLE_URL: &str = "redis://127.0.0.1:1";

#[tokio::test(flavor = "multi_thread")]
async fn invalid_urls_and_arguments_exit_64_with_one_line() {
    let cases: &[(&str, &[&str], &str)] = &[
        ("", &["who", "a"], "LEASEHOLD_URL"),
        (" Memory://a\n", &["run", "a", "--", "true"], "one process"),
        ("etdc://127.0.0.1:1", &["who", "a"], "did you mean etcd://"),
        ("zokeeper://127.0.0.1:1", &["ls"], "did you mean zookeeper://"),
        ("Redsi://127.0.0.1:1", &["doctor"], "did you mean redis://"),
        ("redis+sentinal://127.0.0.1:1/m", &["watch", "a"], "did you mean redis+sentinel://"),
        ("127.0.0.1:2379", &["who", "a"], "scheme"),
        ("redis://", &["who", "a"], "redis://host:6379"),
        ("redis://127.0.0.1:port", &["who", "a"], "host:port"),
        ("redis://127.0.0.1:1?tll=3s", &["who", "a"], "tll"),
        ("redis://127.0.0.1:1?ttl=soon", &["who", "a"], "15s"),
        (UNREACHABLE_URL, &["run", "a", "--wait", "soon", "--", "true"], "15s"),
        (UNREACHABLE_URL, &["run", "a", "--ttl", "-1s", "--", "true"], "'-1'"),
        (UNREACHABLE_URL, &["run", "a", "--max-hold", "1", "--", "true"], "15s"),
        (UNREACHABLE_URL, &["run", "a", "--wait", "1s", "--no-wait", "--", "true"], "cannot be used with"),
        (UNREACHABLE_URL, &["run", "a", "--permits", "4/3", "--", "true"], "K/N"),
        (UNREACHABLE_URL, &["run", "a", "--permits", "0/3", "--", "true"], "K/N"),
        (UNREACHABLE_URL, &["run", "a", "--permits", "1/99999999999", "--", "true"], "K/N"),
        (UNREACHABLE_URL, &["run", "a", "--shared", "--permits", "1/3", "--", "true"], "cannot be used with"),
        (UNREACHABLE_URL, &["run", "a", "--on-lost", "panic", "--", "true"], "term, kill, warn"),
        (UNREACHABLE_URL, &["run", "a"], "CMD"),
        (UNREACHABLE_URL, &["run", "a", "echo", "-n"], "leasehold run NAME -- echo"),
        (UNREACHABLE_URL, &["run", "--", "true"], "NAME"),
        (UNREACHABLE_URL, &["ls", "--watch", "--recipe", "mutx"], "'mutex'"),
        (UNREACHABLE_URL, &["run", "a", "--min-hold", "2m", "--max-hold", "1m", "--", "true"], "longer"),
        (UNREACHABLE_URL, &["once", "a", "echo"], "leasehold once NAME -- echo"),
        (UNREACHABLE_URL, &["cron", "a", "echo"], "leasehold cron NAME -- echo"),
        (UNREACHABLE_URL, &["once", "a", "--occurrence", "--", "true"], "value is required"),
        (UNREACHABLE_URL, &["elect", "a"], "--value"),
        (UNREACHABLE_URL, &["who", "a", "--recipe", "mutx"], "'mutex'"),
        (UNREACHABLE_URL, &["force-release", "a"], "--yes"),
        (UNREACHABLE_URL, &["completions", "csh"], "bash"),
        (UNREACHABLE_URL, &["whoo", "a"], "'who'"),
        (UNREACHABLE_URL, &["--url", UNREACHABLE_URL], "subcommand"),
    ];

    for (url, arguments, hint) in cases {
        let ended = output(url, arguments).await;
        let message = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(64), "{url} {arguments:?}: {message}");
        assert!(message.contains(hint) && message.lines().count() == 1, "{url} {arguments:?}: {message}");
        assert!(ended.stdout.is_empty(), "{url} {arguments:?}");
    }

    let refused = output(UNREACHABLE_URL, &["who", "a"]).await;
    assert_eq!((refused.status.code(), text(&refused.stderr).lines().count()), (Some(69), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_names_and_ttls_exit_64_with_one_line() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/usage", server.endpoint());
    let long = "x".repeat(256);
    let empty = "";

    for (arguments, hint) in [
        (&["run", &long, "--", "true"][..], "255"),
        (&["run", empty, "--", "true"], "at least one"),
        (&["once", "a", "--quiet", "--occurrence", empty, "--", "true"], "occurrence"),
        (&["once", "a", "--occurrence", &long, "--", "true"], "255"),
        (&["who", &long], "255"),
        (&["watch", empty], "at least one"),
        (&["force-release", empty, "--yes"], "at least one"),
        (&["run", "a", "--ttl", "0s", "--", "true"], "TTL"),
    ] {
        let ended = output(url, arguments).await;
        let message = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(64), "{arguments:?}: {message}");
        assert!(message.contains(hint) && message.lines().count() == 1, "{arguments:?}: {message}");
    }
}

/// Runs the CLI with arguments that need not be UTF-8.
async fn run_with_os_args(arguments: &[&OsStr], url: &OsStr) -> Output {
    let mut command = command("", &[]);
    command.args(arguments).env("LEASEHOLD_URL", url).env("RUST_BACKTRACE", "1");
    timeout(TEST_TIMEOUT, command.output()).await.expect("the process exits").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn non_utf8_arguments_are_accepted_only_for_the_command() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = OsString::from(format!("redis://{}/usage", server.endpoint()));
    let odd = OsStr::from_bytes(b"a\xffb");
    let word = OsStr::new;

    for (arguments, url) in [
        (&[word("who"), odd][..], &*url),
        (&[word("run"), word("a"), word("--purpose"), odd, word("--"), word("true")], &url),
        (&[odd], &url),
        (&[word("--url"), odd, word("ls")], &url),
        (&[word("ls")], odd),
    ] {
        let ended = run_with_os_args(arguments, url).await;
        let message = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(64), "{arguments:?}: {message}");
        assert!(message.lines().count() == 1 && !message.contains("panicked"), "{arguments:?}: {message}");
    }

    let passed =
        run_with_os_args(&[word("run"), word("a"), word("--"), word("printf"), word("%s"), odd], &url).await;
    assert_eq!((passed.status.code(), &*passed.stdout), (Some(0), odd.as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn unrunnable_command_exits_126_or_127_and_releases_lock() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/usage", server.endpoint());
    let directory = tempfile::tempdir().unwrap();
    let text_file = directory.path().join("text");
    std::fs::write(&text_file, "no program").unwrap();
    for (program, status) in [
        ("leasehold-no-such-program", 127),
        ("/no/such/program", 127),
        (text_file.to_str().unwrap(), 126),
        (directory.path().to_str().unwrap(), 126),
    ] {
        let ended = output(url, &["run", "a", "--no-wait", "--", program]).await;
        let message = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(status), "{program}: {message}");
        assert!(message.contains(program) && message.lines().count() == 1, "{program}: {message}");
    }
}

/// Runs the CLI with stdout redirected to `place`.
async fn printing_to(place: Stdio, url: &str, arguments: &[&str]) -> Output {
    let mut command = command(url, arguments);
    let child = command.stdout(place).stderr(Stdio::piped()).spawn().unwrap();
    // `command` still owns a copy of the pipe's write end.
    drop(command);
    timeout(TEST_TIMEOUT, child.wait_with_output()).await.expect("the process exits").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_pipe_exits_silently_and_write_error_exits_71() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/usage", server.endpoint());

    for arguments in
        [&["man"][..], &["--help"], &["ls", "--json"], &["who", "a"], &["elect", "a", "--value", "x"]]
    {
        // The reader has exited, as in `leasehold man | head -1`.
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ended = printing_to(Stdio::from(writer), url, arguments).await;
        let message = text(&ended.stderr);

        // Without names, `ls` prints only a note.
        let expected = match arguments[0] {
            "ls" => (Some(0), "leasehold: nothing to list in the namespace \"usage\"\n"),
            _ => (Some(141), ""),
        };
        assert_eq!((ended.status.code(), &*message), expected, "{arguments:?}");
    }

    // `elect` released the leadership because it could not print.
    let free = output(url, &["who", "a"]).await;
    assert!(text(&free.stdout).contains("no holder or waiter"), "{}", text(&free.stdout));
    assert_eq!(free.status.code(), Some(1));

    let full = File::options().write(true).open("/dev/full").unwrap();
    let ended = printing_to(Stdio::from(full), url, &["who", "a"]).await;
    assert_eq!((ended.status.code(), text(&ended.stderr).lines().count()), (Some(71), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn running_without_arguments_prints_help() {
    let bare = output(UNREACHABLE_URL, &[]).await;
    assert_eq!((bare.status.code(), text(&bare.stderr)), (Some(64), String::new()));
    assert_eq!(text(&bare.stdout), text(&output("", &["-h"]).await.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn ls_connection_error_does_not_mention_registers() {
    for url in
        ["etcd://127.0.0.1:1/a", "zookeeper://127.0.0.1:1/a", UNREACHABLE_URL, "postgres://a@127.0.0.1:1/a"]
    {
        let ended = output(&format!("{url}?connect_timeout=1s"), &["ls"]).await;
        let message = text(&ended.stderr);
        assert!(ended.status.code() == Some(69) && !message.contains("register"), "{ended:?}");
    }
}
