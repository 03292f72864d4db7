//! The watchdog's deadline while a tracer holds a single thread.

use std::fs;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};

use crate::cron::{start_replica, wait_for_job};
use crate::fixture::{check, wait_for_exit_code, wait_until_exited};
use crate::job::{Job, children, start_redis, wait_until};
use crate::stopped_supervisor::{BEYOND_TTL, IGNORE_SIGTERM_SCRIPT, TTL, expect_reported_kill};

/// A program that stops a thread until the program's own exit.
const TRACER: &str = "
import ctypes, os, sys
PTRACE_SEIZE, PTRACE_INTERRUPT, WALL = 0x4206, 0x4207, 0x40000000
thread = int(sys.argv[1])
for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
    assert ctypes.CDLL(None).ptrace(request, thread, None, None) == 0
os.waitpid(thread, WALL)
print('frozen', flush=True)
sys.stdin.read()";

/// Stops a thread until the returned tracer is killed. The id of a process is its main thread.
async fn freeze(thread: u32) -> Worker {
    let mut tracer = Worker::start("python3", ["-c", TRACER, &thread.to_string()]);
    tracer.expect("frozen").await;
    tracer
}

fn driver_thread(process: u32) -> u32 {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().path());

    // The kernel keeps 15 bytes of a name.
    let driver = threads
        .find(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "leasehold-drive\n"));
    driver.unwrap().file_name().unwrap().to_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the right to trace, and an idle machine"]
async fn jobs_do_not_overlap_when_the_driver_thread_is_frozen() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = &format!("etcd://{}/cli", server.endpoint());
    for lock in ["run a", "once b", "elect c --value v"] {
        let job = Job::new(IGNORE_SIGTERM_SCRIPT);
        let mut run = job.start(url, &format!("{lock} {TTL} --grace 1h"), 1).await;
        let mut next = job.start_next(url, lock);

        let mut tracer = freeze(driver_thread(run.pid().unwrap())).await;
        assert_eq!(next.expect("next").await, "alone", "{lock}");

        // Only its tracer can reap the frozen thread.
        wait_until_exited(run.pid().unwrap()).await;
        tracer.kill().await;
        assert_eq!(wait_for_exit_code(&mut run).await, Some(74), "{lock}");
    }
}

/// The job exits before the deadline, so the release waits for the frozen driver.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the right to trace, and an idle machine"]
async fn frozen_driver_thread_does_not_block_exit() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("echo ready; read line; exit 7");
    let mut run = job.start(url, &format!("run a {TTL}"), 1).await;

    let mut tracer = freeze(driver_thread(run.pid().unwrap())).await;
    run.send("").await;

    wait_until_exited(run.pid().unwrap()).await;
    tracer.kill().await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));
}

/// The driver renews the session, but the main thread forwards no deadline.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the right to trace"]
async fn watchdog_kill_counts_as_lock_loss_even_if_the_session_is_alive() {
    let (_server, url) = &start_redis().await;
    for lock in ["run a", "once b"] {
        let job = Job::new(IGNORE_SIGTERM_SCRIPT);
        let mut run = job.start(url, &format!("{lock} {TTL}"), 1).await;

        let mut tracer = freeze(run.pid().unwrap()).await;
        job.wait_until_gone().await;
        check(url, &format!("{lock} --wait 1s -- true"), 75).await;

        tracer.kill().await;
        let message = expect_reported_kill(&mut run).await;
        assert!(message.contains("was lost: this process did not run in time"), "{message}");
        assert_eq!(job.start_next(url, lock).expect("next").await, "alone", "{lock}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the right to trace"]
async fn watchdog_kill_fails_the_cron_run_even_if_the_session_is_alive() {
    let (_server, url) = &start_redis().await;
    let mut replica = start_replica(url, 1, &format!("{TTL} --backoff 1h"), "echo pid $$; read line").await;
    check(url, "schedule run-now job", 0).await;
    let first = replica.expect("pid ").await.parse().unwrap();

    let mut tracer = freeze(replica.pid().unwrap()).await;
    wait_until_exited(first).await;
    tracer.kill().await;

    let listed = wait_for_job(url, |job| job["failures"] == 1).await;
    let error = listed["last_failure"]["error"].as_str().unwrap();
    assert!(error.contains("was lost") && error.contains("the command was killed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the right to trace"]
async fn a_delayed_watchdog_reads_the_pending_renewals_and_spares_the_job() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("echo ready; read line; exit 7");
    let mut run = job.start(url, &format!("run a {TTL}"), 1).await;

    let mut tracer = freeze(children(run.pid().unwrap())[0]).await;
    check(url, &format!("run a {BEYOND_TTL} -- true"), 75).await;
    tracer.kill().await;
    check(url, "run a --wait 2s -- true", 75).await;

    run.send("").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));
}

/// strace delays the main thread just before it sends the job to the watchdog.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace, the right to trace, and an idle machine"]
async fn no_job_starts_after_its_deadline() {
    let (server, url) = &start_redis().await;
    let job = Job::new("");
    let strace = "strace --output=/dev/null --trace=sendmsg --inject=sendmsg:delay_enter=12s";
    let mut run = job.shell(url, &format!("exec {strace} $L run a {TTL} -- touch started"));
    let tracer = run.pid().unwrap();

    let has_watchdog = |leasehold| !children(leasehold).is_empty();
    wait_until("the watchdog runs", || children(tracer).into_iter().any(has_watchdog)).await;
    server.kill().await;

    run.expect("leasehold: the lock was lost before the command started").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(74));
    assert!(!job.path("started").exists());
}
