//! The watchdog's deadline, at which it kills the job if leasehold is stopped.

use futures_util::future::join_all;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, ServerOptions, ZooKeeperServer};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::cron::{start_replica, wait_for_job};
use crate::fixture::{check, wait_for_exit_code, wait_until_exited};
use crate::inherited_state::FULL_PIPE;
use crate::job::{Job, start_redis};

/// Long enough for a session to survive a stall of a busy machine.
pub(crate) const TTL: &str = "--ttl 10s";

/// A timeout longer than [`TTL`].
pub(crate) const BEYOND_TTL: &str = "--wait 11s";

/// A script that ignores SIGTERM and leaves an orphan in a new session. It exits when it reads a
/// line of input.
pub(crate) const IGNORE_SIGTERM_SCRIPT: &str = "trap '' TERM; (setsid sleep 100 &); echo ready; read line";

/// A script that ignores SIGTERM, and exits with 7 after a line of input.
const READER_SCRIPT: &str = "trap '' TERM; echo ready; read line; exit 7";

/// Each kind of lock that a job can hold on any service.
const LOCKS: [&str; 6] = [
    "run mutex",
    "run reader --shared",
    "run writer --exclusive",
    "run permits --permits 1/1",
    "elect leader --value v",
    "once once",
];

const SINGLE_KEY: &str = "run --layout redis-py --path key";

/// Checks that `run` exits as after a loss, and returns its last message.
pub(crate) async fn expect_loss(run: &mut Worker) -> String {
    let mut last_line = String::new();
    while let Some(line) = run.line().await {
        last_line = line;
    }

    assert_eq!(wait_for_exit_code(run).await, Some(74), "{last_line}");
    last_line
}

/// Checks that `run` reports a loss with a kill by the watchdog, and returns the message.
pub(crate) async fn expect_reported_kill(run: &mut Worker) -> String {
    let message = expect_loss(run).await;
    assert!(message.ends_with("the command was killed"), "{message}");
    message
}

/// Stops the whole process group of leasehold, which must not reach the watchdog.
async fn check_job_ends_while_stopped(url: &str, lock: &str) {
    let job = Job::new(IGNORE_SIGTERM_SCRIPT);
    let mut run = job.start_with(url, &format!("exec setsid $L {lock} {TTL} --grace 1h -- sh job"), 1).await;
    let group = Pid::from_raw(run.pid().unwrap().try_into().unwrap()).unwrap();

    kill_process_group(group, Signal::STOP).unwrap();
    job.wait_until_gone().await;

    run.resume();
    let message = expect_reported_kill(&mut run).await;
    assert!(message.contains("lost: "), "{lock}: {message}");
    assert_eq!(job.start_next(url, lock).expect("next").await, "alone", "{lock}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchdog_kills_the_job_for_every_kind_of_lock() {
    let (server, url) = &start_redis().await;
    let keys = format!("redis://{}", server.endpoint());

    let queues = join_all(LOCKS.map(|lock| check_job_ends_while_stopped(url, lock)));
    tokio::join!(queues, check_job_ends_while_stopped(&keys, SINGLE_KEY));
}

async fn check_next_job_is_alone(url: &str, lock: &str) {
    let job = Job::new(IGNORE_SIGTERM_SCRIPT);
    let mut run = job.start(url, &format!("{lock} {TTL} --grace 1h"), 1).await;
    let mut next = job.start_next(url, lock);

    run.pause();
    assert_eq!(next.expect("next").await, "alone", "{url}: {lock}");

    run.resume();
    expect_reported_kill(&mut run).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn watchdog_kills_the_job_before_the_next_holder_starts() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let postgres = PostgresServer::start(ServerOptions::default()).await;
    let (redis, redis_url) = start_redis().await;
    let urls = [
        format!("etcd://{}/cli", etcd.endpoint()),
        format!("zookeeper://{}/cli?tick=500ms", zookeeper.endpoint()),
        postgres.url("cli"),
        redis_url,
    ];

    for url in &urls {
        let locks = ["run a", "once b", "elect c --value v"];
        join_all(locks.map(|lock| check_next_job_is_alone(url, lock))).await;
    }
    check_next_job_is_alone(&format!("redis://{}", redis.endpoint()), SINGLE_KEY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchdog_kill_counts_as_a_failed_cron_attempt() {
    let (_server, url) = &start_redis().await;
    let script = "echo attempt $LEASEHOLD_ATTEMPT $$; read line";
    let mut replica = start_replica(url, 1, &format!("{TTL} --backoff 0s"), script).await;
    check(url, "schedule run-now job", 0).await;
    let first = replica.expect("attempt 1 ").await.parse().unwrap();

    replica.pause();
    wait_until_exited(first).await;
    replica.resume();

    replica.expect("attempt 2 ").await;
    let listed = wait_for_job(url, |job| job["failures"] == 1).await;
    assert!(listed["last_success"].is_null(), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_warn_lets_the_job_run_past_the_deadline() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(READER_SCRIPT);
    let mut run = job.start(url, &format!("run a {TTL} --on-lost warn"), 1).await;

    run.pause();
    assert_eq!(job.start_next(url, "run a").expect("next").await, "overlaps");
    run.resume();

    run.expect("leasehold: \"a\" was lost").await;
    run.send("").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_that_exits_on_its_own_is_not_reported_as_killed() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("echo ready; read line");
    let mut run = job.start(url, &format!("once a {TTL}"), 1).await;

    run.pause();
    run.send("").await;
    job.wait_until_gone().await;
    assert_eq!(job.start_next(url, "once a").expect("next").await, "alone");
    run.resume();

    let message = expect_loss(&mut run).await;
    assert!(!message.contains("killed"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchdog_enforces_the_grace_period_after_a_forced_release() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(IGNORE_SIGTERM_SCRIPT);
    let mut run = job.start(url, "run a --ttl 1h --grace 5s --on-asked ignore", 1).await;

    check(url, "force-release a --yes --grace 0s", 0).await;
    run.expect("leasehold: \"a\" was lost").await;
    run.pause();
    job.wait_until_gone().await;

    run.resume();
    assert_eq!(wait_for_exit_code(&mut run).await, Some(74));
}

#[tokio::test(flavor = "multi_thread")]
async fn grace_period_can_exceed_the_ttl_after_the_session_is_revoked() {
    let (server, url) = &start_redis().await;
    let job = Job::new(READER_SCRIPT);
    let mut run = job.start(url, &format!("run a {TTL} --grace 1h"), 1).await;

    server.command(&["FLUSHALL"]).await;
    run.expect("leasehold: \"a\" was lost").await;
    run.pause();

    // The deadline of a later session shows that the deadline of the revoked session has passed.
    let later_job = Job::new(READER_SCRIPT);
    let later_run = later_job.start(url, &format!("run b {TTL}"), 1).await;
    later_run.pause();
    later_job.wait_until_gone().await;
    assert!(!job.is_gone());

    run.resume();
    run.send("").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(74));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_deadline_caps_the_max_hold_grace_period() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(IGNORE_SIGTERM_SCRIPT);
    let mut run = job.start(url, &format!("run a {TTL} --max-hold 2s --grace 1h"), 1).await;

    run.expect("leasehold: \"a\" was held for").await;
    run.pause();
    job.wait_until_gone().await;

    run.resume();
    expect_reported_kill(&mut run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_reach_the_watchdog_despite_a_full_stderr() {
    let (_server, url) = &start_redis().await;
    let job = Job::new(READER_SCRIPT);
    let line = format!("{FULL_PIPE}; exec $L run a {TTL} --on-asked ignore --on-lost kill -- sh job 2>&8");
    let mut run = job.start_with(url, &line, 1).await;

    // The note about the request blocks.
    check(url, "ask a", 0).await;
    check(url, &format!("run a {BEYOND_TTL} -- true"), 75).await;

    run.send("").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));
}

/// The group witness reports each SIGWINCH, until the socket to leasehold is full.
#[tokio::test(flavor = "multi_thread")]
async fn full_report_socket_does_not_block_the_watchdog() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("trap '' WINCH; echo ready; read line; while :; do kill -WINCH 0; sleep 0.001; done");
    let mut run = job.start(url, &format!("run a {TTL}"), 1).await;

    run.pause();
    run.send("").await;
    job.wait_until_gone().await;

    run.resume();
    expect_reported_kill(&mut run).await;
}
