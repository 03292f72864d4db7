//! A slow system resolver, which the ZooKeeper client crate queries directly.

use std::process::{Output, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_fixtures::certificates::Authority;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ServerTls, ZooKeeperCluster, ZooKeeperServer};
use leasehold_fixtures::slow_dns::SlowDns;
use leasehold_fixtures::until;
use leasehold_testkit::soon;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use crate::fixture::{check, command, is_running, text};

const JOB: [&str; 4] = ["run", "job", "--", "true"];

/// Returns the hosts of a URL, with a name for each endpoint.
fn names_of(endpoints: &[String]) -> String {
    let name = |(endpoint, index): (&String, u32)| endpoint.replace("127.0.0.1", &format!("s{index}.test"));
    endpoints.iter().zip(1..).map(name).collect::<Vec<_>>().join(",")
}

async fn run_with(dns: &SlowDns, url: &str, arguments: &[&str]) -> Output {
    let mut command = command(url, arguments);
    dns.attach(&mut command);
    soon(command.output()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn connects_to_zookeeper_even_if_every_lookup_is_slow() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let dns = SlowDns::start().await;
    dns.slow_down();

    // A busy machine can miss the default timeout.
    let url = format!("zookeeper://{}/dns", names_of(&[server.endpoint()]));
    until(async || run_with(&dns, &url, &JOB).await.status.success()).await;
}

/// Starts ZooKeeper with TLS for a name. Returns the server and its URL.
async fn zookeeper_with_tls() -> (ZooKeeperServer, String) {
    let authority = Authority::new("ours");
    let identity = authority.sign_for(&["s1.test"]);
    let tls = ServerTls::new(identity.certificate, identity.key, &*authority.pem);
    let server = ZooKeeperServer::start(ServerOptions::default().tls(tls)).await;
    let file = server.dir().join("trusted.pem");
    std::fs::write(&file, &authority.pem).unwrap();

    let url = format!("zookeepers://{}/dns?tls_ca={}", names_of(&[server.tls_endpoint()]), file.display());
    (server, url)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn lock_loss_message_mentions_dns_on_zookeeper_with_tls() {
    let (server, url) = zookeeper_with_tls().await;
    let dns = SlowDns::start().await;
    let url = format!("{url}&ttl=15s&connect_timeout=30s");
    let mut command = command(&url, &["run", "job", "--", "sh", "-c", "echo runs; exec sleep 600"]);
    dns.attach(&mut command);
    let mut holder = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    soon(holder.stdout.as_mut().unwrap().read_u8()).await.unwrap();

    dns.slow_down();
    server.kill().await;
    server.restart().await;
    let ended = soon(holder.wait_with_output()).await.unwrap();
    assert!(ended.status.code() == Some(74) && text(&ended.stderr).contains("DNS"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_lookups_require_a_longer_ttl_on_zookeeper_with_tls() {
    let (_server, url) = zookeeper_with_tls().await;
    let dns = SlowDns::start().await;
    dns.slow_down();

    let ended = run_with(&dns, &format!("{url}&ttl=15s"), &JOB).await;
    assert!(ended.status.code() == Some(69) && text(&ended.stderr).contains("DNS"), "{ended:?}");

    // A busy machine can miss the default timeout.
    until(async || run_with(&dns, &url, &JOB).await.status.success()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn run_and_doctor_tolerate_one_dropped_dns_query() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let dns = SlowDns::start().await;

    for (scheme, endpoint) in [("etcd", etcd.endpoint()), ("zookeeper", zookeeper.endpoint())] {
        check(&format!("{scheme}://{endpoint}/dns?connect_timeout=30s"), "run warm-up -- true", 0).await;

        let url = format!("{scheme}://{}/dns", names_of(&[endpoint]));
        let run_with_loss = async |(arguments, number): (&[&str], u32)| {
            let mut command = command(&url, arguments);
            dns.attach_with_loss(&mut command, number);
            let ended = soon(command.output()).await.unwrap();
            assert!(ended.status.success(), "{scheme}, lookup {number}: {ended:?}");
        };
        // ZooKeeper's client picks the name or the address at random, and makes the second lookup.
        let jobs = [1, 2, 2, 2, 2, 2, 2].map(|number| (&JOB[..], number));
        join_all(jobs.into_iter().chain([(&["doctor"][..], 1)]).map(run_with_loss)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn jobs_survive_a_zookeeper_server_restart() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let dns = SlowDns::start().await;
    let url = format!("zookeeper://{}/dns?ttl=10s&tick=500ms", names_of(&cluster.endpoints()));

    let mut jobs = Vec::new();
    for index in 0..9 {
        let name = format!("job-{index}");
        let mut command = command(&url, &["run", &name, "--", "sh", "-c", "echo pid $$; exec sleep 600"]);
        dns.attach(&mut command);
        let mut holder = Worker::spawn(command);
        let pid: u32 = holder.expect("pid ").await.parse().unwrap();
        jobs.push((holder, pid));
    }

    dns.slow_down();
    let follower = cluster.node((cluster.leader().await + 1) % 3);
    follower.kill().await;
    follower.restart().await;

    sleep(Duration::from_secs(20)).await;
    assert!(jobs.iter().all(|(_, pid)| is_running(*pid)));
    assert!(run_with(&dns, &url, &JOB).await.status.success());
}
