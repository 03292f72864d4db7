//! `leasehold doctor` on a ZooKeeper server whose data really is wrong.

use leasehold::zookeeper::zookeeper_client::{Acls, Client, CreateMode};
use leasehold_fixtures::corrupt_logged_value;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_testkit::soon;

use crate::doctor::{count, run_doctor};
use crate::fixture::TEST_TIMEOUT;

const NODE: &str = "/diverged";
const VALUE: &[u8] = b"the original value";

async fn connect(server: &ZooKeeperServer) -> Client {
    soon(Client::connector().with_session_timeout(TEST_TIMEOUT).connect(&server.endpoint())).await.unwrap()
}

/// Asserts that `doctor` reports the mismatches of `server`, and of no other.
async fn assert_reported(url: &str, server: &ZooKeeperServer, severity: &str, expected_status: i32) {
    let (mut findings, status) = run_doctor(url, &[]).await;
    assert_eq!(status, Some(expected_status), "{findings:?}");

    findings.retain(|finding| finding["what"].to_string().contains("zk_digest_mismatches_count"));
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(finding["severity"], severity);
    assert!(finding["what"].as_str().unwrap().starts_with(&server.endpoint()), "{finding}");

    let remedy = finding["remedy"].as_str().unwrap();
    assert!(remedy.contains("the leader may be the faulty server") && remedy.contains("guide"), "{remedy}");
}

async fn check_divergence(options: ServerOptions) {
    let cluster = ZooKeeperCluster::start(options).await;
    let hosts = cluster.endpoints().join(",");
    let url = format!("zookeeper://{hosts}/doctor?connect_timeout=20s&request_timeout=20s");
    let leader = cluster.leader().await;
    let follower = cluster.node((leader + 1) % 3);
    let other_follower = cluster.node((leader + 2) % 3);

    // With the other follower down, the write only succeeds once `follower` has logged it.
    other_follower.kill().await;
    let writer = connect(cluster.node(leader)).await;
    writer.create(NODE, VALUE, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    other_follower.restart().await;

    follower.kill().await;
    corrupt_logged_value(&follower.dir().join("data"), VALUE);
    follower.restart().await;
    let client = connect(follower).await;
    assert_ne!(client.get_data(NODE).await.unwrap().0, VALUE);

    assert_reported(&url, follower, "problem", 70).await;

    // As after a resync, the data is now identical but the count is still above zero.
    client.delete(NODE, None).await.unwrap();

    assert_reported(&url, follower, "warning", 0).await;
}

#[tokio::test]
#[ignore = "restarts the servers of an ensemble, which a busy machine can turn into an election"]
async fn doctor_fails_only_while_the_mismatch_count_rises() {
    check_divergence(ServerOptions::default()).await;

    let local_sessions = ServerOptions::default()
        .config_line("localSessionsEnabled=true")
        .config_line("localSessionsUpgradingEnabled=true");
    check_divergence(local_sessions).await;
}

#[tokio::test]
async fn doctor_fails_for_a_damaged_standalone_server() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}/doctor?connect_timeout=20s&request_timeout=20s", server.endpoint());
    let writer = connect(&server).await;
    writer.create(NODE, VALUE, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();

    server.kill().await;
    corrupt_logged_value(&server.dir().join("data"), VALUE);
    server.restart().await;
    let (findings, status) = run_doctor(&url, &[]).await;

    assert_eq!(status, Some(70), "{findings:?}");
    assert_eq!(count(&findings, "server", "problem", "differs from its own log"), 1, "{findings:?}");
}
