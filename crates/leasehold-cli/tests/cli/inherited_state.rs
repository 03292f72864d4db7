//! Supervision in containers, under systemd, with blocked output and with inherited process state.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use crate::fixture::{BINARY, copy_program, is_running, status, wait_for_exit_code};
use crate::job::{CLEANUP_SCRIPT, Job, children, send, start_redis, wait_until};

/// Opens the descriptor 8 as a full pipe with a reader that never reads.
pub(crate) const FULL_PIPE: &str =
    "rm -f pipe; mkfifo pipe; exec 8<>pipe; dd if=/dev/zero of=pipe bs=1 oflag=nonblock 2>&-";

/// Counts SIGTERM and SIGINT for a second after the first.
const COUNTER: &str = r#"exec perl -e '
$SIG{TERM} = $SIG{INT} = sub { $count++ };
$| = 1;
print "ready\n";
select(undef, undef, undef, 0.01) until $count;
select(undef, undef, undef, 0.01) for 1..100;
print "count $count\n"'"#;

fn with_descendants(pid: u32) -> Vec<u32> {
    [pid].into_iter().chain(children(pid).into_iter().flat_map(with_descendants)).collect()
}

fn is_leasehold(pid: &u32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|program| program.ends_with("leasehold"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_stderr_delays_neither_signals_nor_the_exit() {
    let (_server, url) = &start_redis().await;
    for (options, action, expected) in [
        ("", "$L force-release a --yes --grace 0s", Some(74)),
        ("", "$L ask a", None),
        ("--max-hold 3s", "true", Some(74)),
    ] {
        let job = Job::new(CLEANUP_SCRIPT);
        let line = format!("{FULL_PIPE}; exec $L run a {options} --grace 1h -- sh job 2>&8");
        let mut run = job.start_with(url, &line, 4).await;
        job.shell(url, action).wait().await;
        assert_eq!(wait_for_exit_code(&mut run).await, expected, "{action}");
        job.assert_cleaned_up(action);
        assert_eq!(status(url, &["run", "a", "--no-wait", "--", "true"]).await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_steps_down_even_if_stdout_is_blocked() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("");
    let mut leader = job.shell(url, &format!("{FULL_PIPE}; exec $L elect a --value v >&8"));
    while status(url, &["who", "a"]).await != Some(0) {}
    job.shell(url, "$L ask a").wait().await;
    assert_eq!(wait_for_exit_code(&mut leader).await, Some(0));
    assert_eq!(status(url, &["who", "a"]).await, Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_sent_to_several_processes_reaches_the_command_once() {
    let (_server, url) = &start_redis().await;
    for (sender, signal, locks) in [
        ("systemd", Signal::TERM, "run a"),
        ("systemd", Signal::INT, "run a"),
        ("pidof", Signal::TERM, "run a"),
        ("kill", Signal::TERM, "run a -- $L run b"),
    ] {
        let job = Job::new(COUNTER);
        let mut run = job.start_with(url, &format!("exec setsid $L {locks} -- sh job"), 1).await;
        let pid = run.pid().unwrap();

        // Each lock has a leasehold, a watchdog and two witnesses.
        let count = locks.matches("run").count();
        let is_settled = || {
            let all = with_descendants(pid);
            all.len() == 4 * count + 1 && all.into_iter().filter(is_leasehold).count() == 3 * count
        };
        wait_until("each witness runs", is_settled).await;

        let receivers = match sender {
            "systemd" => with_descendants(pid),
            "pidof" => with_descendants(pid).into_iter().filter(is_leasehold).collect(),
            _ => vec![pid],
        };
        receivers.into_iter().for_each(|pid| send(pid, signal));
        assert_eq!(run.expect("count").await, "1", "{sender}");
        assert_eq!(wait_for_exit_code(&mut run).await, Some(0), "{sender}");
    }
}

/// Whoever signalled leasehold or the signal witness may have signalled the job too.
#[tokio::test(flavor = "multi_thread")]
async fn once_records_nothing_after_a_signal_that_may_have_reached_the_job() {
    let (_server, url) = &start_redis().await;
    for receiver in ["-f4 /proc/$PPID/stat", "-f2 /proc/$PPID/task/$PPID/children"] {
        let job = Job::new(&format!(
            "trap '' TERM; p=$(cut -d' ' {receiver}); kill $p
            while grep -qs '^ShdPnd:.*4...$' /proc/$p/status; do :; done"
        ));
        assert_eq!(wait_for_exit_code(&mut job.start(url, "once a", 0).await).await, Some(74), "{receiver}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn reaps_zombies_and_waits_for_workers_when_running_as_pid_1() {
    let (_server, url) = &start_redis().await;
    // Without `--mount-proc`, the ids in `/proc` are not the ids of the namespace.
    for unshare in ["unshare --pid --fork --kill-child --mount-proc", "unshare --pid --fork --kill-child"] {
        let job = Job::new(&format!("for i in $(seq 50); do (true &); done\n{CLEANUP_SCRIPT}"));
        let line = format!("exec {unshare} sh -c '(sleep 0.5 &); exec $L run a --grace 1h -- sh job'");
        let mut run = job.start_with(url, &line, 4).await;
        let pid = children(run.pid().unwrap())[0];
        let is_reaped = || children(pid).len() == 1 && with_descendants(pid).into_iter().all(is_running);
        wait_until("no zombie is left", is_reaped).await;
        send(pid, Signal::TERM);
        assert_eq!(wait_for_exit_code(&mut run).await, Some(143), "{unshare}");
        job.assert_cleaned_up(unshare);

        let line = format!("{unshare} $L run a --max-hold 1s --grace 1h -- sh -c 'sleep 100 | cat; :'");
        assert_eq!(wait_for_exit_code(&mut job.shell(url, &line)).await, Some(74), "{unshare}");
    }
}

/// `hidepid` hides a process of the same user if its program cannot be read.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn process_hidden_by_hidepid_is_terminated() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("setsid ./hidden -c 'setsid ./hidden -c \"echo ready; sleep 100\"; :' & wait");
    copy_program(BINARY, job.path("leasehold"));
    copy_program("/bin/sh", job.path("hidden"));
    for (file, mode) in [("", 0o777), ("hidden", 0o711)] {
        fs::set_permissions(job.path(file), fs::Permissions::from_mode(mode)).unwrap();
    }
    let line = "exec unshare --mount sh -c 'mount -t proc -o hidepid=2 proc /proc &&
        exec setpriv --reuid=65534 --regid=65534 --clear-groups ./leasehold run a --grace 200ms -- sh job'";
    let mut run = job.start_with(url, line, 1).await;
    run.terminate();
    assert_eq!((wait_for_exit_code(&mut run).await, job.is_gone()), (None, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn inherited_children_are_not_killed_with_the_job() {
    let (_server, url) = &start_redis().await;
    for victim in ["leasehold", "watchdog"] {
        let job = Job::new(CLEANUP_SCRIPT);
        let mut run = job.start_with(url, "sleep 100 & exec $L run a --grace 1h -- sh job", 4).await;
        let [stranger, watchdog] = children(run.pid().unwrap())[..] else { panic!("not two children") };
        if victim == "watchdog" {
            send(watchdog, Signal::KILL)
        } else {
            run.terminate()
        }
        wait_for_exit_code(&mut run).await;
        assert!(job.is_gone() && is_running(stranger), "{victim}");
        send(stranger, Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn supervision_works_with_blocked_or_ignored_signals() {
    let (_server, url) = &start_redis().await;
    for setting in ["--block-signal", "--ignore-signal=CHLD,TERM,INT,HUP,PIPE"] {
        let job = Job::new(CLEANUP_SCRIPT);
        let mut run =
            job.start_with(url, &format!("exec env {setting} $L run a --grace 1h -- sh job"), 4).await;

        match setting {
            "--block-signal" => run.terminate(),
            _ => assert_eq!(status(url, &["ask", "a"]).await, Some(0)),
        }
        assert_eq!(wait_for_exit_code(&mut run).await, None, "{setting}");
        job.assert_cleaned_up(setting);
    }

    // As under nohup, the command still ignores SIGHUP.
    let line = "env --ignore-signal=HUP,CHLD $L run a -- sh -c 'kill -HUP $$; exit 7'";
    let job = Job::new("");
    assert_eq!(wait_for_exit_code(&mut job.shell(url, line)).await, Some(7));
    let line = "env --ignore-signal=PIPE $L run a -- sh -c 'kill -PIPE $$'";
    assert_eq!(wait_for_exit_code(&mut job.shell(url, line)).await, Some(141));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_gets_the_inherited_descriptors_and_its_exact_arguments() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("");
    let line = r#"echo in | $L run a -- sh -c 'echo "got $(cat) $# [$1]" >&5' - '' '' 5>&1"#;
    let mut run = job.shell(url, line);
    assert_eq!(run.expect("got").await, "in 2 []");
    run.wait().await;
    // As under cron: no terminal and no environment. The standard descriptors are closed too.
    let line = "setsid -w env -i $L --url $LEASEHOLD_URL run a --max-hold 1s -- /bin/sleep 100 <&- >&- 2>&-";
    assert_eq!(wait_for_exit_code(&mut job.shell(url, line)).await, Some(74));
}
