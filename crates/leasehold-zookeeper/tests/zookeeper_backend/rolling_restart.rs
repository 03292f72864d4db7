//! A rolling restart of an ensemble that uses SASL.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leasehold_core::Coordinator;
use leasehold_core::admin::Recipe;
use leasehold_core::config::Namespace;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_fixtures::{long_timeout_builder, spawn_lock, until, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;
use crate::sasl_fixture::{ENFORCE_SASL, PASSWORD, USER, sasl_options};

/// Far less than the 10 s between two reconciliation rounds, which would repair a lost watch.
const PROMPT: Duration = Duration::from_secs(2);

/// Enough that reconciliation, which reads one per round, is unlikely to find a release request.
const HELD_LOCKS: usize = 100;

async fn connect(endpoints: Vec<String>, ns: &Namespace) -> Coordinator {
    let config = ZooKeeperConfig::new(endpoints).sasl(USER, PASSWORD).tick(TICK);
    let builder = long_timeout_builder(ZooKeeperBackend::new(config).unwrap());
    builder.namespace(ns.clone()).ttl(TTL).connect().await.unwrap()
}

async fn until_connected(coordinator: &Coordinator) {
    until(async || coordinator.register("probe").read().await.is_ok()).await;
}

async fn promptly<T>(what: &str, event: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let output = timeout(PROMPT, event).await.unwrap_or_else(|_| panic!("{what} stalled"));
    println!("{what} took {:?}", start.elapsed());
    output
}

/// Restarts each server in turn. Our process is always the last to reconnect, so that it misses the
/// changes that the other one makes.
async fn assert_nothing_stalls(options: ServerOptions) {
    let cluster = ZooKeeperCluster::start(options).await;
    let endpoints = cluster.endpoints();
    let links = join_all(endpoints.iter().map(|endpoint| Proxy::start(endpoint))).await;
    let ns = namespace();
    let ours = connect(links.iter().map(Proxy::endpoint).collect(), &ns).await;
    let theirs = connect(endpoints, &ns).await;
    let sessions = || [&ours, &theirs].map(|coordinator| coordinator.status().borrow().session.clone());
    let first_sessions = sessions();

    let lock = async |number| ours.mutex(format!("held-{number}")).lock().await;
    let held = soon(try_join_all((0..HELD_LOCKS).map(lock))).await.unwrap();
    let mut routes = ours.registers("routes/").watch().unwrap();
    let mut until_routes = async |count| {
        while routes.current().len() != count {
            routes.next().await.unwrap();
        }
    };

    for (index, server) in cluster.nodes().iter().enumerate() {
        let name = format!("round-{index}");
        let guard = soon(theirs.mutex(&name).lock()).await.unwrap();
        let waiter = spawn_lock(ours.mutex(&name));
        until_queued(&theirs, &name, 2).await;
        let leadership = soon(theirs.election(&name).campaign()).await.unwrap();
        let election = ours.election(&name);
        let standby = tokio::spawn(async move { election.campaign().await });
        until(async || theirs.admin().contenders(Recipe::Election, &name).await.unwrap().len() == 2).await;
        // Give the holders and waiters time to set their watches.
        sleep(Duration::from_secs(1)).await;

        let stopped_at = Instant::now();
        links.iter().for_each(Proxy::cut);
        server.kill().await;
        cluster.leader().await;
        until_connected(&theirs).await;

        let asked = &held[index];
        until(async || leadership.set_value("new").await.is_ok()).await;
        until(async || theirs.admin().ask_to_release(Recipe::Mutex, asked.name(), "operator").await.is_ok())
            .await;
        until(async || theirs.register(format!("routes/{index}-during")).write("v").await.is_ok()).await;
        links.iter().for_each(Proxy::heal);

        let outage = stopped_at.elapsed();
        timeout(outage + PROMPT, until_connected(&ours)).await.expect("the reconnection stalled");
        println!("an outage of {outage:?} was over after {:?}", stopped_at.elapsed());
        promptly("the release request", asked.asked_to_release()).await;
        promptly("the missed register", until_routes(2 * index + 1)).await;

        server.restart().await;
        cluster.ready().await;

        soon(theirs.register(format!("routes/{index}-after")).write("v")).await.unwrap();
        promptly("the new register", until_routes(2 * index + 2)).await;
        assert!(!waiter.is_finished() && !standby.is_finished());
        soon(guard.release()).await.unwrap();
        drop(promptly("the handoff", waiter).await.unwrap().unwrap());
        drop(leadership);
        drop(promptly("the takeover", standby).await.unwrap().unwrap());
    }

    assert!(held.iter().all(|guard| guard.is_held()));
    assert_eq!(sessions(), first_sessions);
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn nothing_stalls_with_optional_sasl() {
    let (options, _jaas) = sasl_options();
    assert_nothing_stalls(options).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn nothing_stalls_with_enforced_sasl() {
    let (options, _jaas) = sasl_options();
    assert_nothing_stalls(options.arg(ENFORCE_SASL)).await;
}
