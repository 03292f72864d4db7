//! Signals that reach the job without passing through leasehold: keyboard signals, hangups and stop
//! signals.

use std::fs;

use rustix::process::Signal;

use crate::fixture::{is_running, status, wait_until_exited};
use crate::job::{Job, children, send, start_redis, wait_until};
use crate::tty::{CTRL_C, CTRL_Z, Shell, is_sleeping, state};

/// A first process that exits with 0 on a keyboard signal or hangup, and a worker in a new session.
const GRACEFUL_SCRIPT: &str = r#"
setsid sh -c 'echo worker-$$-; exec sleep 100' &
exec perl -e '
$SIG{$_} = sub { exit 0 } for qw(INT QUIT HUP);
print STDERR "first-$$-\n";
select(undef, undef, undef, 0.02) while 1'"#;

/// The processes of a job that runs [`GRACEFUL_SCRIPT`].
struct Processes {
    leasehold: u32,
    first: u32,
    worker: u32,
}

/// Runs `line` in the job's directory, and waits until the job has the terminal.
fn start(url: &str, job: &Job, line: &str) -> (Shell, Processes) {
    let mut shell = Shell::start(url);
    shell.type_line(&format!("cd {}; {line}", job.path("").display()));
    let mut output = String::new();
    for _ in 0..2 {
        output += &(shell.expect("-\r\n") + " ");
    }
    let id = |name| output.split_once(name).unwrap().1.split(' ').next().unwrap().parse().unwrap();
    let first = id("first-");
    let worker = id("worker-");
    let mut ancestors = std::iter::successors(Some(first), |pid| Some(state(*pid)?.1));
    let is_leasehold = |pid: &u32| fs::read(format!("/proc/{pid}/comm")).unwrap() == b"leasehold\n";
    let leasehold = ancestors.find(is_leasehold).unwrap();
    shell.wait_until_handed_over(leasehold);
    (shell, Processes { leasehold, first, worker })
}

fn is_stopped(pid: u32) -> bool {
    state(pid).is_some_and(|(state, _)| state == 'T')
}

#[tokio::test(flavor = "multi_thread")]
async fn keyboard_signal_or_hangup_ends_the_job_without_marking_it_done() {
    let (_server, url) = &start_redis().await;
    for wrapper in ["", "timeout 1h", "setsid", "env --ignore-signal=TTOU"] {
        for key in [CTRL_C, "\x1c", "hangup"] {
            let job = Job::new(GRACEFUL_SCRIPT);
            let line = format!("leasehold once a --grace 100ms -- {wrapper} sh job");
            let (mut shell, Processes { leasehold, .. }) = start(url, &job, &line);

            // At the exit of a session's leader, only the foreground group gets SIGHUP.
            if key == "hangup" {
                drop(shell);
            } else {
                shell.type_text(key);
            }

            wait_until_exited(leasehold).await;
            assert_eq!(
                (status(url, &["history", "a"]).await, job.is_gone()),
                (Some(1), true),
                "{wrapper} {key:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn ctrl_c_is_detected_even_if_bin_sh_is_unavailable() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(&GRACEFUL_SCRIPT.replace("sh -c", "bash -c"));
    let line = "mount --bind /dev/null /bin/sh && exec leasehold once a --grace 100ms -- bash job";
    let (mut shell, _) = start(url, &job, &format!("unshare --mount bash -c '{line}'"));
    shell.interrupt();
    assert_eq!(shell.status().0, 74);
}

#[tokio::test(flavor = "multi_thread")]
async fn suspend_and_resume_apply_to_every_process_in_the_job() {
    let (_server, url) = &start_redis().await;
    for (wrapper, stop, resume) in
        [("", "key", "fg"), ("timeout 1h", "key", "fg"), ("setsid", "key", "fg"), ("", "nano", "kill")]
    {
        let job = Job::new(GRACEFUL_SCRIPT);
        let line = format!("leasehold run a --ttl 1h --grace 0s -- {wrapper} sh job");
        let (mut shell, Processes { leasehold, first, worker }) = start(url, &job, &line);

        if stop == "key" {
            shell.type_text(CTRL_Z);
        } else {
            job.shell(url, &format!("kill -STOP -$(cut -d' ' -f5 /proc/{first}/stat)")).wait().await;
        }
        shell.expect("Stopped");
        let all = [leasehold, first, worker];
        wait_until("all are stopped", || all.into_iter().all(is_stopped)).await;

        if resume == "fg" {
            shell.type_line("fg")
        } else {
            send(first, Signal::CONT)
        }
        wait_until("all run", || all.into_iter().all(|pid| is_running(pid) && !is_stopped(pid))).await;

        send(leasehold, Signal::TERM);
        wait_until_exited(leasehold).await;
    }
}

/// A tool such as cpulimit stops and continues the command.
#[tokio::test(flavor = "multi_thread")]
async fn sending_sigstop_to_the_command_does_not_stop_leasehold() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(GRACEFUL_SCRIPT);
    let (mut shell, Processes { leasehold, first, .. }) =
        start(url, &job, "leasehold run a --grace 0s -- sh job");
    send(first, Signal::STOP);
    wait_until("the command is stopped", || is_stopped(first)).await;
    wait_until("the stop is handled", || is_sleeping(children(leasehold)[0]) && is_sleeping(leasehold)).await;
    assert_eq!(status(url, &["ask", "a"]).await, Some(0));
    wait_until_exited(leasehold).await;
    let (code, before) = shell.status();
    assert_eq!((code, before.contains("Stopped")), (143, false), "{before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_shell_can_suspend_itself() {
    let (_server, url) = start_redis().await;
    let mut shell = Shell::start(&url);
    shell.type_line("leasehold run a -- bash --norc --noediting -i");
    shell.type_line("suspend");
    shell.expect("Stopped");
    shell.type_line("fg");
    shell.type_line("exit 6");
    assert_eq!(shell.status().0, 6);
}
