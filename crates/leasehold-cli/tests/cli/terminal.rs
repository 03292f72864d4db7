//! Terminal behaviour: progress, prompts, and Ctrl-C, Ctrl-Z and `fg` in a shell, a script and a
//! pipeline.

use std::os::unix::process::ExitStatusExt;

use rustix::process::Signal;

use crate::fixture::{
    is_running, json_output, output, spawn_cli, spawn_holder, text, wait_for_exit_code, wait_until_exited,
    wait_until_queued,
};
use crate::job::{send, start_redis};
use crate::tty::{CTRL_C, CTRL_Z, Shell};

/// Returns a command that prints `word` and sleeps in a single process. A shell about to start a
/// child may lose a signal (dash 0.5.12 does).
fn print_and_sleep_command(word: &str) -> String {
    format!(r#"perl -e "print STDERR qq({word}\n); sleep 60""#)
}

/// A command that prints its process id, then reads and prints a line.
const READER: &str = r#"sh -c 'echo has-$$-; read line; echo got-$line'"#;

/// Waits until `READER` reads from the terminal, and returns its process id.
fn wait_for_reader(shell: &mut Shell) -> u32 {
    shell.expect("has-");
    let process = shell.expect("-").parse().expect("a process id");
    shell.wait_until_reading(process);
    process
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_is_delivered_once_and_the_exit_status_is_propagated() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let trapping = r#"sh -c 'trap "echo int-$((1+1))" INT; echo has-$((1+1)); sleep 1; sleep 1; exit 5'"#;
    shell.type_line(&format!("leasehold run a -- {trapping}"));
    shell.expect("has-2");
    shell.type_text(CTRL_C);
    shell.expect("int-2");
    let (status, before) = shell.status();
    assert_eq!((status, before.matches("int-2").count()), (5, 0), "once: {before}");

    shell.type_line(&format!("leasehold run a -- {}", print_and_sleep_command("has-2")));
    shell.expect("has-2");
    shell.interrupt();
    assert_eq!(shell.status().0, 130);
    assert!(text(&output(&url, &["who", "a"]).await.stdout).contains("no holder or waiter"));
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_also_interrupts_a_worker_in_another_session() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let worker = r#"perl -e "\$SIG{INT} = sub { die qq(tidy-2\n) }; print STDERR qq(has-2\n); sleep 60""#;
    shell.type_line(&format!("leasehold run a --grace 1h -- sh -c 'setsid {worker}; true'"));
    shell.expect("has-2");
    assert!(shell.interrupt().contains("tidy-2"));
    assert_eq!(shell.status().0, 130);
}

#[tokio::test(flavor = "multi_thread")]
async fn once_records_nothing_after_a_handled_ctrl_c() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let reader = READER.replace("echo has", r#"trap "exit 0" INT; echo has"#);
    shell.type_line(&format!("leasehold once a -- {reader}"));
    wait_for_reader(&mut shell);
    shell.interrupt();
    assert_eq!(shell.status().0, 74);
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_in_a_nested_shell_leaves_its_background_jobs_running() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line("PS1='inner$ ' leasehold run a --grace 0s -- bash --norc --noediting -i");
    shell.type_line("sleep 100 & echo job-$!-");
    shell.expect("job-");
    let job = shell.expect("-").parse().unwrap();
    shell.expect("inner$ ");
    shell.interrupt();
    shell.type_line("sleep 0.5; disown; exit 6");
    assert_eq!((shell.status().0, is_running(job)), (6, true));
    send(job, Signal::KILL);
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_a_suspended_job_from_the_shell_releases_the_lock() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line(&format!("leasehold run a --ttl 1h -- {READER}"));
    wait_for_reader(&mut shell);
    shell.type_text(CTRL_Z);
    shell.expect("Stopped");
    shell.type_line("kill %1");
    wait_until_queued(&url, "a", 0).await;
}

/// The process group of leasehold then has no id in its PID namespace.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_command_in_a_new_pid_namespace_reads_the_terminal() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line(&format!("unshare --pid --fork leasehold run a -- {READER}"));
    shell.expect("has-");
    shell.type_line("word");
    shell.expect("got-word");
    assert_eq!(shell.status().0, 0);
}

/// Checks that Ctrl-C breaks out of a shell loop, just as it would without leasehold.
async fn check_ctrl_c_breaks_loop(start: &str, end: &str) {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let rounds =
        format!("for i in 1 2 3; do leasehold run a -- {}; done", print_and_sleep_command("round-$i"));
    shell.type_line(&format!("{start}{rounds}{end}"));
    shell.expect("round-1");
    let before = shell.interrupt();
    assert_eq!((shell.status().0, before.contains("round-2")), (130, false), "{before}");
    assert!(text(&output(&url, &["who", "a"]).await.stdout).contains("no holder or waiter"));
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_breaks_a_loop_in_an_interactive_shell() {
    check_ctrl_c_breaks_loop("", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_breaks_a_loop_in_a_bash_script() {
    check_ctrl_c_breaks_loop("bash -c '", "'").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_breaks_a_loop_in_an_sh_script() {
    check_ctrl_c_breaks_loop("sh -c '", "'").await;
}

/// Checks that Ctrl-Z stops the whole job, and the command can read the terminal after `fg`.
fn check_stop_and_resume(shell: &mut Shell, line: &str) {
    shell.type_line(line);
    wait_for_reader(shell);
    shell.type_text(CTRL_Z);
    shell.expect("Stopped");
    shell.type_line("echo shell-$((1+1))");
    shell.expect("shell-2");
    shell.type_line("fg");
    shell.type_line("word");
    shell.expect("got-word");
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_z_stops_a_job_and_fg_resumes_it() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    check_stop_and_resume(&mut shell, &format!("leasehold run a -- {READER}"));
    assert_eq!(shell.status().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_z_stops_a_script_and_fg_resumes_it() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    std::fs::write(&script, format!("leasehold run a -- {READER}\necho after-$?\n")).unwrap();
    check_stop_and_resume(&mut shell, &format!("sh {}", script.display()));
    shell.expect("after-0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_command_is_killed_at_the_deadline_and_fg_reports_it() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line(&format!("leasehold run a --ttl 2s -- {READER}"));
    let reader = wait_for_reader(&mut shell);
    shell.type_text(CTRL_Z);
    shell.expect("Stopped");
    wait_until_exited(reader).await;
    let next = output(&url, &["run", "a", "--wait", "20s", "--", "echo", "mine"]).await;
    assert_eq!(text(&next.stdout), "mine\n", "{}", text(&next.stderr));
    shell.type_line("fg");
    shell.expect("\"a\" was lost");
    shell.expect("the command was killed");
    let (status, before) = shell.status();
    assert_eq!((status, before.contains("got-")), (74, false), "{before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_shares_the_terminal() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);

    // The command reads the terminal from within a pipeline.
    shell.type_line(&format!("leasehold run a -- {READER} | sed s/got/heard/"));
    shell.expect("has-");
    shell.type_line("word");
    shell.expect("heard-word");

    // So does the pipeline's second process while the command runs.
    let other = "sh -c 'head -1; read answer </dev/tty; echo answered-$answer'";
    shell.type_line(&format!(
        "leasehold run a -- sh -c 'echo has-$((1+1)); sleep 2' | {other}; echo after-$((1+1))"
    ));
    shell.expect("has-2");
    shell.type_line("yes");
    shell.expect("answered-yes");
    shell.expect("after-2");

    // Ctrl-C reaches the whole pipeline.
    shell.type_line(&format!("leasehold run a -- {} | cat", print_and_sleep_command("has-2")));
    shell.expect("has-2");
    shell.interrupt();
    shell.type_line("echo ${PIPESTATUS[0]}-pipe");
    shell.expect("130-pipe");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_control_works_in_a_nested_shell() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line("leasehold run a -- bash --norc --noediting -i");
    // Once the inner job prints, it has the terminal.
    shell.type_line("sh -c 'echo inner-$LEASEHOLD_NAME; read line; echo got-$line'");
    shell.expect("inner-a");
    shell.type_text(CTRL_Z);
    shell.expect("Stopped");
    shell.type_line("fg");
    shell.type_line("word");
    shell.expect("got-word");
    shell.type_line("exit 6");
    assert_eq!(shell.status().0, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_background_command_stops_on_terminal_read_until_fg() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let (mut first, _) = spawn_holder(&url, "a", &[]).await;
    shell.type_line(&format!("leasehold run a -- {READER} & wait %%; echo waited-$((1+1))"));
    wait_until_queued(&url, "a", 2).await;
    first.terminate();
    wait_for_exit_code(&mut first).await;
    let before = shell.expect("has-");
    assert!(!before.contains("waiting for"), "a background job shows no progress: {before}");
    shell.expect("Stopped");
    shell.expect("waited-2");
    shell.type_line("fg");
    shell.type_line("word");
    shell.expect("got-word");
    assert_eq!(shell.status().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_shows_progress_and_handles_ctrl_z_and_ctrl_c() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let (mut first, child) = spawn_holder(&url, "a", &[]).await;
    let line = format!(
        "waiting for \"a\", place 2 of 2; held by {} pid {}",
        host(&url, "a").await,
        first.pid().unwrap()
    );

    shell.type_line("leasehold run a -- echo has-$((1+1))");
    shell.expect(&line);
    shell.type_text(CTRL_Z);
    let before = shell.expect("Stopped");
    assert!(before.contains("\r\x1b[K"), "the line is cleared first: {before:?}");

    shell.type_line("fg");
    shell.expect(&line);
    let before = shell.interrupt();
    assert_eq!(
        (shell.status().0, before.contains("has-2"), before.contains("\r\x1b[K")),
        (130, false, true),
        "{before:?}"
    );
    wait_until_queued(&url, "a", 1).await;

    shell.type_line("leasehold run a -- echo has-$((1+1))");
    shell.expect(&line);
    first.terminate();
    wait_for_exit_code(&mut first).await;
    wait_until_exited(child).await;
    let before = shell.expect("has-2");
    assert!(before.ends_with("\r\x1b[K"), "the line is gone when the command begins: {before:?}");
    assert_eq!(shell.status().0, 0);

    // No progress is shown without a terminal.
    let (mut first, _) = spawn_holder(&url, "a", &[]).await;
    shell.type_line("leasehold run a --wait 1500ms -- true 2>&1 | sed s/^/piped:/; echo over-$((1+1))");
    let before = shell.expect("over-2");
    assert!(before.contains("piped:leasehold: \"a\" was not acquired within 1s 500ms"), "{before}");
    assert!(!before.contains("waiting for"), "{before}");
    first.terminate();
    wait_for_exit_code(&mut first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_shows_the_holder_of_another_kind() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let (holder, _) = spawn_holder(&url, "a", &["--shared"]).await;
    let line = format!("waiting for \"a\"; held by {} pid {}", host(&url, "a").await, holder.pid().unwrap());

    shell.type_line("leasehold run a -- true");

    shell.expect(&line);
    shell.interrupt();
    assert_eq!(shell.status().0, 130);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_replaces_the_progress_line() {
    let (server, url) = start_redis().await;
    let mut leader = spawn_cli(&url, &["elect", "boss", "--value", "a"]);
    leader.expect("leading").await;
    let mut shell = Shell::start(&url);
    shell.type_line("leasehold elect boss --value b");
    shell.expect("waiting for");

    server.kill().await;

    let before = shell.expect("leasehold: warning:");
    assert!(before.ends_with("\r\x1b[K"), "{before:?}");
    shell.interrupt();
}

async fn host(url: &str, name: &str) -> String {
    let who = json_output(url, &["who", name, "--json"]).await;
    who["queue"][0]["host"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn force_release_prompts_for_confirmation() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let (mut first, child) = spawn_holder(&url, "a", &["--purpose", "backup"]).await;

    for (answer, message) in
        [("n", "nothing was released"), ("", "nothing was released"), ("yes", "was released")]
    {
        shell.type_line("leasehold force-release a");
        let shown = shell.expect("Release it? [y/N] ");
        assert!(
            shown.contains("backup") && shown.contains(&first.pid().unwrap_or_default().to_string()),
            "{shown}"
        );

        shell.type_line(answer);
        shell.expect(message);
        assert_eq!(shell.status().0, 0);
    }

    assert_eq!(first.wait().await.signal(), Some(15));
    wait_until_exited(child).await;

    // There is no prompt if stderr is not a terminal.
    shell.type_line("leasehold force-release a 2>/dev/null");
    assert_eq!(shell.status().0, 64);
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_shows_live_queue_updates() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line("leasehold watch a");
    shell.expect("no holder or waiter");
    let (mut first, _) = spawn_holder(&url, "a", &["--purpose", "backup"]).await;
    shell.expect("backup");
    // The age advances without a change of the queue.
    shell.expect("3s");
    first.terminate();
    wait_for_exit_code(&mut first).await;
    shell.expect("no holder or waiter");
    shell.interrupt();
    assert_eq!(shell.status().0, 130);
}

#[tokio::test(flavor = "multi_thread")]
async fn terminal_modes_are_restored_after_a_killed_command() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    let line = "leasehold run a --on-lost kill -- sh -c 'stty raw; echo has-$((1+1)); sleep 60'";
    std::fs::write(&script, format!("{line}\nstty -a; echo over-$((1+1))\n")).unwrap();
    shell.type_line(&format!("sh {}", script.display()));
    shell.expect("has-2");
    assert!(output(&url, &["force-release", "a", "--yes", "--grace", "0s"]).await.status.success());
    let after = shell.expect("over-2");
    assert!(after.contains("icanon") && !after.contains("-icanon") && !after.contains("-isig"), "{after}");
}
