//! The CLI on a cluster that someone else operates: a read-only role, an election and a service
//! that is out of space.

use futures_util::future::join_all;
use leasehold_fixtures::servers::{
    Cluster, Etcd, EtcdServer, RedisServer, ServerOptions, Service, ZooKeeper, ZooKeeperServer,
};
use leasehold_fixtures::until;
use leasehold_testkit::contract::Access;
use leasehold_testkit::proxy::Proxy;

use crate::fixture::*;

async fn check_read_only_user(scheme: &str, endpoint: &str) {
    let url = |user| format!("{scheme}://{user}:p?w@{endpoint}/prod?connect_timeout=60s");
    let reader = url(Access::READER);
    assert_eq!(status(&reader, &["ls"]).await, Some(0));
    let _holder = spawn_holder(&url(Access::USER), "nightly", &[]).await;
    wait_until_queued(&reader, "nightly", 1).await;
    assert!(text(&output(&reader, &["ls"]).await.stdout).contains("nightly"));
    for inspection in [["leader", "none"], ["history", "none"]] {
        assert_eq!(output(&reader, &inspection).await, output(&url(Access::USER), &inspection).await);
    }
    assert_eq!(status(&reader, &["run", "other", "--", "true"]).await, Some(77));
}

#[tokio::test]
async fn read_only_user_can_inspect_but_not_lock_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    server.require_users("prod/", "p?w").await;
    check_read_only_user("etcd", &server.endpoint()).await;
}

#[tokio::test]
async fn read_only_user_can_inspect_but_not_lock_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    server.require_users("/prod", "p?w").await;
    check_read_only_user("zookeeper", &server.endpoint()).await;
}

#[tokio::test]
async fn ls_skips_what_belongs_to_another_zookeeper_user() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = |login| format!("zookeeper://{login}{}/app?connect_timeout=60s", server.endpoint());
    let anonymous = url("");
    let team = url("team:secret@");
    let _open = spawn_holder(&anonymous, "open", &[]).await;
    let _private = spawn_holder(&team, "private", &[]).await;
    check(&team, "once report -- true", 0).await;

    let listed = output(&anonymous, &["ls"]).await;

    let warnings = text(&listed.stderr);
    assert!(listed.status.success() && text(&listed.stdout).contains("open"), "{listed:?}");
    for skipped in [r#"the mutex "private""#, "the once names", "the stored record names"] {
        assert!(warnings.contains(&format!("warning: skipped {skipped}")), "{warnings}");
    }

    let mut watching = spawn_cli(&anonymous, &["ls", "--watch", "--recipe", "mutex"]);
    watching.expect(r#"leasehold: warning: skipped the mutex "private""#).await;
    watching.expect("names at").await;

    check(&anonymous, "who private", 77).await;
}

#[tokio::test]
async fn ls_fails_with_a_wrong_zookeeper_password() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = |password| format!("zookeeper://team:{password}@{}/app?connect_timeout=60s", server.endpoint());
    check(&url("right"), "run a -- true", 0).await;

    check(&url("right"), "ls", 0).await;
    check(&url("wrong"), "ls", 77).await;
    check(&url("wrong"), "ls --watch", 77).await;
}

/// The election cannot complete until a second server is back.
async fn check_jobs_started_during_an_election<S: Service>(scheme: &str) {
    let cluster = Cluster::<S>::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let follower = cluster.node((leader + 1) % 3);
    follower.kill().await;
    cluster.node(leader).kill().await;

    // Each job has its own link to the remaining server, which shows that the job has tried.
    let remaining = cluster.node((leader + 2) % 3).endpoint();
    let down = [follower, cluster.node(leader)];
    let links = join_all((0..30).map(|_| Proxy::start(&remaining))).await;
    let jobs = join_all(links.iter().enumerate().map(|(job, link)| {
        let hosts = [down[0].endpoint(), down[1].endpoint(), link.endpoint()].join(",");
        let url = format!("{scheme}://{hosts}/prod?connect_timeout=90s");
        command(&url, &["run", &format!("job-{job}"), "--", "echo", "ran"]).output()
    }));

    let election = async {
        until(async || links.iter().all(|link| link.counts().accepted > 1)).await;
        follower.restart().await;
    };
    for job in tokio::join!(jobs, election).0.into_iter().map(Result::unwrap) {
        assert!(job.status.success() && job.stdout == b"ran\n", "{job:?}");
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn jobs_started_during_an_etcd_leader_election_succeed() {
    check_jobs_started_during_an_election::<Etcd>("etcd").await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn jobs_started_during_a_zookeeper_leader_election_succeed() {
    check_jobs_started_during_an_election::<ZooKeeper>("zookeeper").await;
}

#[tokio::test]
async fn sigterm_aborts_recording_a_job_when_storage_is_full() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}?ttl=1h&connect_timeout=60s", server.endpoint());
    let mut runner = spawn_cli(&url, &["once", "a", "--", "sh", "-c", "echo in; read line"]);
    runner.expect("in").await;
    server.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    runner.send("end").await;
    until(async || server.command(&["INFO", "errorstats"]).await.text().contains("OOM")).await;
    runner.terminate();
    assert_eq!(wait_for_exit_code(&mut runner).await, Some(74));
}
