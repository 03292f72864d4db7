//! Many jobs with a password that start in the same second, compared with `etcdctl lock`.

use std::process::Stdio;

use futures_util::future::join_all;
use leasehold_fixtures::servers::{EtcdCluster, ServerOptions};
use tokio::process::Command;

use crate::fixture::*;

const JOBS: usize = 40;

fn etcdctl(cluster: &EtcdCluster, arguments: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &cluster.endpoints().join(",")]);
    command.args(["--dial-timeout=120s", "--command-timeout=120s"]).args(arguments).kill_on_drop(true);
    command
}

/// Runs all jobs concurrently. Returns the number of successful jobs and the number of
/// authentication requests.
async fn burst(cluster: &EtcdCluster, job: impl Fn(&str) -> Command) -> (usize, usize) {
    let logins = async || {
        let all = join_all(cluster.nodes().iter().map(|member| member.metrics())).await;
        let labels = [("grpc_method", "Authenticate")];
        all.iter().map(|metrics| metrics.with("grpc_server_started_total", &labels) as usize).sum::<usize>()
    };
    let before = logins().await;
    let run = |number| job(&format!("job-{number}")).stdout(Stdio::null()).status();
    let statuses = join_all((0..JOBS).map(run)).await;
    (
        statuses.into_iter().filter(|status| status.as_ref().unwrap().success()).count(),
        logins().await - before,
    )
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn forty_jobs_run_with_no_more_logins_than_etcdctl_needs() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    for setup in ["user add root:r", "user grant-role root root", "auth enable"] {
        let done = etcdctl(&cluster, &setup.split(' ').collect::<Vec<_>>()).output().await.unwrap();
        assert!(done.status.success(), "{setup}: {}", text(&done.stderr));
    }
    let url = format!("etcd://root:r@{}/prod", cluster.endpoints().join(","));
    let (_holder, pid) = spawn_holder(&url, "unrelated", &["--wait", "120s"]).await;

    let ours = burst(&cluster, |name| command(&url, &["run", name, "--wait", "120s", "--", "true"])).await;
    assert!(is_running(pid), "the unrelated holder lost its lock");
    let theirs = burst(&cluster, |name| etcdctl(&cluster, &["--user", "root:r", "lock", name, "true"])).await;
    println!("jobs and logins: {ours:?} with leasehold, {theirs:?} with etcdctl");
    assert_eq!(ours.0, JOBS);
    assert!(ours.1 <= theirs.1);
}
