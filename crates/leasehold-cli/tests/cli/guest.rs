//! The command on a cluster that others operate: a read-only role, and an election.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_fixtures::servers::{
    Cluster, Etcd, EtcdServer, ServerOptions, Service, ZooKeeper, ZooKeeperServer,
};
use leasehold_testkit::contract::Access;

use crate::support::*;

async fn a_reader_can_look(scheme: &str, endpoint: &str) {
    let url = |user| format!("{scheme}://{user}:pw@{endpoint}/prod?connect_timeout=60s");
    let reader = url(Access::READER);
    assert_eq!(status(&reader, &["ls"]).await, Some(0));
    let _holder = spawn_holder(&url(Access::USER), "nightly", &[]).await;
    wait_until_queued(&reader, "nightly", 1).await;
    assert!(text(&output(&reader, &["ls"]).await.stdout).contains("nightly"));
    for looking in [["leader", "none"], ["history", "none"]] {
        assert_eq!(output(&reader, &looking).await, output(&url(Access::USER), &looking).await);
    }
    assert_eq!(status(&reader, &["run", "other", "--", "true"]).await, Some(77));
}

#[tokio::test]
async fn a_reader_can_look_at_etcd() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    server.require_users("prod/", "pw").await;
    a_reader_can_look("etcd", &server.endpoint()).await;
}

#[tokio::test]
async fn a_reader_can_look_at_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    server.require_users("/prod", "pw").await;
    a_reader_can_look("zookeeper", &server.endpoint()).await;
}

/// The election cannot end until a second server is back.
async fn thirty_jobs_wait_out_an_election<S: Service>(scheme: &str) {
    let cluster = Cluster::<S>::start(ServerOptions::default()).await;
    let url = format!("{scheme}://{}/prod?connect_timeout=90s", cluster.endpoints().join(","));
    let leader = cluster.leader().await;
    let follower = cluster.node((leader + 1) % 3);
    follower.kill().await;
    cluster.node(leader).kill().await;
    let jobs = join_all(
        (0..30).map(|job| command(&url, &["run", &format!("job-{job}"), "--", "echo", "ran"]).output()),
    );
    let election = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        follower.restart().await;
    };
    for job in tokio::join!(jobs, election).0.into_iter().map(Result::unwrap) {
        assert!(job.status.success() && job.stdout == b"ran\n", "{job:?}");
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn thirty_jobs_wait_out_an_election_of_etcd() {
    thirty_jobs_wait_out_an_election::<Etcd>("etcd").await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn thirty_jobs_wait_out_an_election_of_zookeeper() {
    thirty_jobs_wait_out_an_election::<ZooKeeper>("zookeeper").await;
}
