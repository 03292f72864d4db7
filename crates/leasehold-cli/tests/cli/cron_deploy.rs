//! `leasehold cron` in a deployment: the example units, and signals from systemd or the kernel.

use std::fs;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use rustix::process::Signal;
use serde_json::Value;

use crate::cron::{database, spawn_with_job_input, start_replica, stop, wait_for_job};
use crate::fixture::{check, wait_for_exit_code, wait_until_exited};
use crate::job::{children, send, wait_until};

const UNIT: &str = include_str!("../../../../examples/deploy/leasehold-cron.service");
const TEMPLATE_UNIT: &str = include_str!("../../../../examples/deploy/leasehold-cron@.service");

/// Runs a command read from stdin, and exits with 0 on SIGTERM.
const EVAL_STDIN_SCRIPT: &str = "trap 'exit 0' TERM; echo pid $$; read end; eval $end";

/// Starts a run on `replica`, and returns the process id of the command.
async fn start_run(url: &str, replica: &mut Worker) -> u32 {
    check(url, "schedule run-now job", 0).await;
    replica.expect("pid ").await.parse().unwrap()
}

async fn ask_to_finish(replica: &mut Worker) {
    replica.terminate();
    replica.expect("leasehold: \"job\": not starting any more runs").await;
}

/// Waits until the only replica has exited, and returns the listing.
async fn wait_for_exit(url: &str, mut replica: Worker) -> Value {
    assert_eq!(wait_for_exit_code(&mut replica).await, Some(0));
    wait_for_job(url, |job| job["replicas"] == 0).await
}

#[track_caller]
fn assert_stopped(job: &Value) {
    assert_eq!([&job["last_success"], &job["last_failure"]], [&Value::Null; 2], "{job}");
}

async fn check_rolling_restart(url: &str) {
    let options = "--finish 1h --attempts 1 --ttl 60s";
    let mut runner = start_replica(url, 1, options, EVAL_STDIN_SCRIPT).await;
    let standbys = [
        start_replica(url, 2, options, EVAL_STDIN_SCRIPT).await,
        start_replica(url, 3, options, EVAL_STDIN_SCRIPT).await,
    ];
    start_run(url, &mut runner).await;

    ask_to_finish(&mut runner).await;
    let mut replacements = Vec::new();
    for standby in standbys {
        stop(standby).await;
        replacements.push(start_replica(url, 3, options, EVAL_STDIN_SCRIPT).await);
    }
    runner.send("exit 0").await;
    assert_eq!(wait_for_exit_code(&mut runner).await, Some(0));
    replacements.push(start_replica(url, 3, options, EVAL_STDIN_SCRIPT).await);

    // If the job started again, it would block waiting for input.
    let job = wait_for_job(url, |job| job["last_success"]["attempt"] == 1).await;
    assert!(job["state"] == "waiting" && job["last_failure"].is_null(), "{job}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_does_not_repeat_a_run_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_rolling_restart(&format!("etcd://{}/cron", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_does_not_repeat_a_run_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_rolling_restart(&format!("zookeeper://{}/cron?tick=500ms", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_replica_records_its_result_and_starts_no_new_run() {
    for (end, failures) in [("exit 0", 0), ("exit 3", 1), ("kill -ALRM $$", 1), ("trap - TERM; kill $$", 1)] {
        let (_directory, url) = &database();
        let mut replica = start_replica(url, 1, "--finish 1h", EVAL_STDIN_SCRIPT).await;
        start_run(url, &mut replica).await;
        check(url, "schedule run-now job", 0).await;

        // Like `pkill -f leasehold`, which reaches the watchdog too.
        send(children(replica.pid().unwrap())[0], Signal::TERM);
        ask_to_finish(&mut replica).await;
        replica.send(end).await;

        let job = wait_for_exit(url, replica).await;
        assert!(job["failures"] == failures && job["requested"] == true, "{end}: {job}");
        assert_eq!(job["last_success"].is_object(), failures == 0, "{end}: {job}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_aborts_on_a_second_signal_a_release_request_or_a_timeout() {
    enum Cause {
        Signal,
        Request,
        Time,
    }

    for (cause, time) in [(Cause::Signal, "1h"), (Cause::Request, "1h"), (Cause::Time, "100ms")] {
        let (_directory, url) = &database();
        let mut replica = start_replica(url, 1, &format!("--finish {time}"), EVAL_STDIN_SCRIPT).await;
        start_run(url, &mut replica).await;
        ask_to_finish(&mut replica).await;

        match cause {
            Cause::Signal => replica.terminate(),
            Cause::Request => drop(check(url, "ask job", 0).await),
            Cause::Time => {}
        }
        assert_stopped(&wait_for_exit(url, replica).await);
    }
}

/// Simulates systemd's default, `KillMode=control-group`.
#[tokio::test(flavor = "multi_thread")]
async fn run_is_not_recorded_as_a_success_if_all_processes_get_sigterm() {
    let (_directory, url) = &database();
    let shielded = "trap '' TERM; echo pid $$; read line";
    let mut replica = start_replica(url, 1, "--finish 1h", shielded).await;
    start_run(url, &mut replica).await;

    let watchdog = children(replica.pid().unwrap())[0];
    let processes = children(watchdog);
    ask_to_finish(&mut replica).await;
    for process in processes {
        send(process, Signal::TERM);
    }
    wait_until("the witness has exited", || children(watchdog).len() == 2).await;

    replica.send("").await;
    assert_stopped(&wait_for_exit(url, replica).await);
}

/// Simulates the OOM killer killing the job, after which systemd stops the unit.
#[tokio::test(flavor = "multi_thread")]
async fn sigkill_during_shutdown_counts_as_a_failure() {
    let (_directory, url) = &database();
    let script = "trap 'echo asked' TERM; echo pid $$; while :; do sleep 0.1; done";
    let mut replica = start_replica(url, 1, "--quiet", script).await;
    let command = start_run(url, &mut replica).await;

    replica.terminate();
    replica.expect("asked").await;
    send(command, Signal::KILL);
    wait_until_exited(command).await;

    assert_eq!(wait_for_exit(url, replica).await["failures"], 1);
    assert!(check(url, "schedule ls", 2).await.contains("SIGKILL"));
}

/// A password file that appears late causes the same exit status as a mistyped option.
#[test]
fn systemd_units_restart_after_any_exit_status() {
    for unit in [UNIT, TEMPLATE_UNIT] {
        assert!(unit.contains("\nRestart=always\n"), "{unit}");
        assert!(!unit.contains("RestartPreventExitStatus"), "{unit}");
    }
}

/// Starts the template unit's command line, expanding its variables the way systemd does.
async fn start_template_unit(url: &str, options: &str, command: &str) -> Worker {
    let line = TEMPLATE_UNIT.lines().find(|line| line.starts_with("ExecStart=")).unwrap();

    let mut arguments = Vec::new();
    for word in line.split(' ').skip(1) {
        match word {
            "%i" => arguments.push("job"),
            "${SCHEDULE}" => arguments.push("0 0 29 2 *"),
            "${ZONE}" => arguments.push("UTC"),
            "${COMMAND}" => arguments.push(command),
            "$OPTIONS" => arguments.extend(options.split_whitespace()),
            _ => arguments.push(word),
        }
    }

    let replica = spawn_with_job_input(url, &arguments);
    wait_for_job(url, |job| job["replicas"] == 1).await;
    replica
}

#[tokio::test(flavor = "multi_thread")]
async fn the_template_unit_runs_a_whole_crontab_line() {
    let (directory, url) = &database();
    let folder = directory.path().display();
    let line = format!("echo report > '{folder}/log' && cp '{folder}/log' '{folder}/uploaded'");
    let replica = start_template_unit(url, "", &line).await;

    check(url, "schedule run-now job", 0).await;
    wait_for_job(url, |job| job["last_success"].is_object()).await;
    stop(replica).await;

    let uploaded = fs::read_to_string(directory.path().join("uploaded")).unwrap();
    assert_eq!(uploaded, "report\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_can_override_the_drain_timeout_of_the_systemd_template() {
    let (_directory, url) = &database();
    let mut replica = start_template_unit(url, "--finish 1h", EVAL_STDIN_SCRIPT).await;
    start_run(url, &mut replica).await;

    replica.terminate();
    replica.expect("leasehold: \"job\": not starting any more runs; waiting up to 1h").await;
    replica.send("exit 0").await;

    let job = wait_for_exit(url, replica).await;
    assert!(job["last_success"].is_object(), "{job}");
}
