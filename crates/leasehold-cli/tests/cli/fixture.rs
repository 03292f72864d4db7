//! Helpers to run `leasehold` and inspect its child processes.

use std::ffi::OsStr;
use std::fs;
use std::process::{Output, Stdio};
use std::time::Duration;

use leasehold_fixtures::process::Worker;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_leasehold");

/// Longer than any expected wait in these tests.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a command that runs the CLI with empty stdin.
pub(crate) fn command(url: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).env("LEASEHOLD_URL", url).stdin(Stdio::null()).kill_on_drop(true);
    command
}

pub(crate) async fn output(url: &str, arguments: &[&str]) -> Output {
    match timeout(TEST_TIMEOUT, command(url, arguments).output()).await {
        Ok(output) => output.unwrap(),
        Err(_) => panic!("{arguments:?} did not exit"),
    }
}

/// Runs the CLI with `input` on its standard input, which the CLI needn't read to the end.
pub(crate) async fn output_with_input(url: &str, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = command(url, arguments);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let writing = async move { drop(stdin.write_all(input).await) };

    let ended = timeout(TEST_TIMEOUT, async { tokio::join!(writing, child.wait_with_output()).1 }).await;
    ended.unwrap_or_else(|_| panic!("{arguments:?} did not exit")).unwrap()
}

pub(crate) async fn status(url: &str, arguments: &[&str]) -> Option<i32> {
    output(url, arguments).await.status.code()
}

/// Runs the words of `line`, checks the exit status, and returns stdout and stderr.
pub(crate) async fn check(url: &str, line: &str, code: i32) -> String {
    let ended = output(url, &line.split(' ').collect::<Vec<_>>()).await;
    let printed = text(&[ended.stdout, ended.stderr].concat());
    assert_eq!(ended.status.code(), Some(code), "{line}: {printed}");
    printed
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Runs the CLI and parses its output as a single JSON document.
pub(crate) async fn json_output(url: &str, arguments: &[&str]) -> Value {
    let output = output(url, arguments).await;
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Starts an interactive run, with stderr merged into stdout.
pub(crate) fn spawn_cli(url: &str, arguments: &[&str]) -> Worker {
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1"#, BINARY]).args(arguments).env("LEASEHOLD_URL", url);
    Worker::spawn(command)
}

/// Starts a holder and waits until its command runs. Also returns the command's process id.
pub(crate) async fn spawn_holder(url: &str, name: &str, more: &[&str]) -> (Worker, u32) {
    let command = ["--", "sh", "-c", "echo pid $$; sleep 60; true"];
    let mut worker = spawn_cli(url, &[&["run", name], more, &command].concat());
    let pid = worker.expect("pid ").await.parse().unwrap();
    (worker, pid)
}

pub(crate) async fn wait_for_exit_code(worker: &mut Worker) -> Option<i32> {
    timeout(TEST_TIMEOUT, worker.wait()).await.expect("the process exits").code()
}

/// Copies a program in a process of its own. Otherwise a fork of another test could inherit the
/// open file, and running the copy would fail with `ETXTBSY`.
pub(crate) fn copy_program(program: &str, copy: impl AsRef<OsStr>) {
    let copied = std::process::Command::new("cp").arg(program).arg(copy).status();
    assert!(copied.unwrap().success(), "cannot copy {program}");
}

/// Returns `true` if the process exists and has not exited.
pub(crate) fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

pub(crate) async fn wait_until_exited(pid: u32) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while is_running(pid) {
        assert!(Instant::now() < deadline, "process {pid} is still running");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the mutex has `count` contenders.
pub(crate) async fn wait_until_queued(url: &str, name: &str, count: usize) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let message = output(url, &["who", name, "--recipe", "mutex", "--json"]).await;
        let queue: Value = serde_json::from_slice(&message.stdout).unwrap_or_default();
        if queue["queue"].as_array().map_or(0, Vec::len) == count {
            return;
        }
        assert!(Instant::now() < deadline, "the queue never has {count} entries: {queue}");
    }
}

/// Runs a statement on the database behind an SQLite URL, as another tool would.
pub(crate) async fn edit_database(url: &str, statement: &str) {
    let file = url.trim_start_matches("sqlite://").split('?').next().unwrap();
    let edited = Command::new("sqlite3").args(["-cmd", ".timeout 30000", file, statement]).output().await;
    let edited = edited.expect("sqlite3 (Debian package sqlite3)");
    assert!(edited.status.success(), "{statement}: {edited:?}");
}
