//! Servers whose names have both an IPv4 and an IPv6 address.
//!
//! The client crate uses the system's resolver, so each test reruns itself in new namespaces, where
//! it has its own `/etc/hosts`, addresses and firewall.

use std::process::Command;
use std::{fs, thread};

use futures::future::join_all;
use leasehold::{Coordinator, ErrorKind, MutexGuard};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::process::{Worker, test_arguments};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, lookup_host};
use tokio::task::JoinSet;

use crate::fixture::*;

const NAMES: [&str; 3] = ["zk0", "zk1", "zk2"];

/// Each client tries the servers in random order, so it takes many to cover the unlucky orders.
const HOLDERS: usize = 24;

/// Runs the body of the current test in new network and mount namespaces.
async fn isolated(test: impl AsyncFnOnce()) {
    if test_arguments::<0>().is_none() {
        let name = thread::current().name().unwrap().to_owned();
        let unshare = ["unshare", "--net", "--mount", "env", "RESOLV_MULTI=on"];
        Worker::start_test_behind(&unshare, &name, &[]).expect("test result: ok. 1 passed").await;
        return;
    }

    let hosts = NamedTempFile::new().unwrap();
    fs::copy("/etc/hosts", &hosts).unwrap();
    shell(&format!("ip link set lo up && mount --bind {} /etc/hosts", hosts.path().display()));
    test().await;
}

fn shell(line: &str) {
    assert!(Command::new("sh").args(["-c", line]).status().unwrap().success(), "{line}");
}

fn drop_ipv6_packets() {
    shell(
        "nft 'add table ip6 test; add chain ip6 test input { type filter hook input priority 0; policy drop; }'",
    );
}

async fn set_addresses(name: &str, [ipv4, ipv6]: [&str; 2]) {
    let hosts = fs::read_to_string("/etc/hosts").unwrap();
    let others: Vec<_> = hosts.lines().filter(|line| !line.contains(name)).collect();
    fs::write("/etc/hosts", format!("{}\n{ipv4} {name}\n{ipv6} {name}\n", others.join("\n"))).unwrap();

    let resolved = lookup_host((name, 0)).await.unwrap().map(|address| address.ip().to_string());
    assert_eq!(Vec::from_iter(resolved), [ipv6, ipv4], "these tests need a resolver that prefers IPv6");
}

/// Gives `name` an IPv4 and an IPv6 address ending in `suffix`, which lead to the two `servers`.
/// Dropping the result breaks their connections.
async fn publish(name: &str, suffix: usize, servers: [&ZooKeeperServer; 2]) -> JoinSet<()> {
    let ipv4 = format!("10.9.0.{suffix}");
    let ipv6 = format!("fd09::{suffix}");
    shell(&format!("ip address add {ipv4} dev lo && ip address add {ipv6} dev lo nodad"));

    let mut relays = JoinSet::new();
    for (address, server) in [&ipv4, &ipv6].into_iter().zip(servers) {
        let listener = TcpListener::bind((address.as_str(), 2181)).await.unwrap();
        let upstream = server.endpoint();
        relays.spawn(async move { match relay(&listener, upstream).await {} });
    }

    set_addresses(name, [&ipv4, &ipv6]).await;
    relays
}

async fn start_ensemble() -> (ZooKeeperCluster, Vec<JoinSet<()>>) {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let mut relays = Vec::new();
    for (index, name) in NAMES.iter().enumerate() {
        warm_up(cluster.node(index)).await;
        relays.push(publish(name, 10 + index, [cluster.node(index); 2]).await);
    }
    (cluster, relays)
}

/// A server's first session can be so slow that a survey would skip the server.
async fn warm_up(server: &ZooKeeperServer) {
    open(&server.endpoint(), &namespace()).await;
}

async fn start_holders() -> Vec<(Coordinator, MutexGuard)> {
    let start = async |_| {
        let coordinator = coordinator(NAMES.map(String::from), &namespace()).await;
        let guard = coordinator.mutex("kept").lock().await.unwrap();
        (coordinator, guard)
    };
    join_all((0..HOLDERS).map(start)).await
}

async fn assert_all_reconnect_in_time(holders: &[(Coordinator, MutexGuard)]) {
    for (coordinator, guard) in holders {
        drop(soon(coordinator.mutex("next").lock()).await.unwrap());
        assert!(guard.is_held(), "{:?}", coordinator.status().borrow());
    }
}

async fn assert_rejected_as_two_ensembles(names: &[&str]) {
    // A survey that picked one of a name's addresses at random would only sometimes notice.
    for _ in 0..8 {
        let backend = ZooKeeperBackend::new(ZooKeeperConfig::new(names.iter().copied())).unwrap();
        let error = long_timeout_builder(backend).namespace(namespace()).connect().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
        assert!(error.to_string().contains("different ensembles"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn locks_survive_a_rollout_that_changes_every_address() {
    isolated(async || {
        let (cluster, mut relays) = start_ensemble().await;
        let holders = start_holders().await;

        for (index, name) in NAMES.iter().enumerate() {
            relays[index].shutdown().await;
            relays[index] = publish(name, 20 + index, [cluster.node(index); 2]).await;

            assert_all_reconnect_in_time(&holders).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn locks_survive_a_server_crash_while_ipv6_packets_are_dropped() {
    isolated(async || {
        let (cluster, mut relays) = start_ensemble().await;
        let mut holders = start_holders().await;
        drop_ipv6_packets();
        holders.extend(start_holders().await);
        assert_all_reconnect_in_time(&holders).await;

        let follower = (cluster.leader().await + 1) % 3;
        relays[follower].shutdown().await;
        cluster.node(follower).kill().await;

        assert_all_reconnect_in_time(&holders).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_second_ensemble_is_detected_over_either_ipv4_or_ipv6() {
    isolated(async || {
        let own = ZooKeeperServer::start(ServerOptions::default()).await;
        let other = ZooKeeperServer::start(ServerOptions::default()).await;
        tokio::join!(warm_up(&own), warm_up(&other));
        let _relays = [
            publish("zk-own", 10, [&own, &own]).await,
            publish("zk-mixed", 11, [&own, &other]).await,
            publish("zk-other", 12, [&other, &other]).await,
        ];

        assert_rejected_as_two_ensembles(&["zk-own", "zk-mixed"]).await;

        drop_ipv6_packets();
        assert_rejected_as_two_ensembles(&["zk-own", "zk-other"]).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_lock_survives_restarting_an_ipv4_only_server_on_localhost() {
    isolated(async || {
        let server = ZooKeeperServer::start(ServerOptions::default()).await;
        set_addresses("localhost", ["127.0.0.1", "::1"]).await;
        let coordinator =
            coordinator([server.endpoint().replace("127.0.0.1", "localhost")], &namespace()).await;
        let guard = coordinator.mutex("kept").lock().await.unwrap();
        assert_eq!(coordinator.status().borrow().warnings, []);

        server.restart().await;

        assert_all_reconnect_in_time(&[(coordinator, guard)]).await;
    })
    .await;
}
