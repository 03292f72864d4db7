//! Client crates that call the application's logger directly.
//!
//! Loggers are global, so each scenario runs in its own process.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use leasehold::Coordinator;
use leasehold_fixtures::process::{Worker, test_arguments};
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// The number of messages that this process's logger has received.
static MESSAGES: AtomicUsize = AtomicUsize::new(0);

async fn run_worker(name: &str, arguments: &[&str]) {
    let mut worker = Worker::start_test(&format!("services::failing_log::{name}"), arguments);
    worker.expect("test result: ok. 1 passed").await;
}

async fn connect(url: &str) -> Coordinator {
    let builder = leasehold::builder(url).unwrap().ttl(TEST_TIMEOUT);
    builder.connect_timeout(TEST_TIMEOUT).request_timeout(TEST_TIMEOUT / 4).connect().await.unwrap()
}

#[tokio::test]
#[ignore = "a worker process for the other tests"]
async fn worker_with_a_full_disk() {
    let Some([url, endpoint]) = test_arguments() else { return };
    let link = Proxy::start(&endpoint).await;
    let url = url.replace(&endpoint, &link.endpoint());
    let holder = connect(&url).await;
    let guard = holder.mutex("kept").lock().await.unwrap();

    // The subscriber panics like this if neither stdout nor stderr is writable.
    tracing_subscriber::fmt().with_writer(|| -> io::Sink { panic!("the log disk is full") }).init();
    link.reset();
    soon(link.wait_until(|counts| counts.connections == 0)).await;
    link.heal();

    let _after_reconnecting = soon(holder.mutex("next").lock()).await.unwrap();
    let newcomer = connect(&url).await;
    let _in_a_new_session = soon(newcomer.mutex("new").lock()).await.unwrap();
    assert!(guard.is_held());
}

#[tokio::test]
async fn etcd_keeps_locks_if_a_connection_resets_while_the_logger_panics() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    run_worker("worker_with_a_full_disk", &[&format!("etcd://{endpoint}"), &endpoint]).await;
}

#[tokio::test]
async fn zookeeper_keeps_locks_if_a_connection_resets_while_the_logger_panics() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    run_worker("worker_with_a_full_disk", &[&format!("zookeeper://{endpoint}"), &endpoint]).await;
}

#[tokio::test]
async fn redis_keeps_locks_if_a_connection_resets_while_the_logger_panics() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    run_worker("worker_with_a_full_disk", &[&format!("redis://{endpoint}"), &endpoint]).await;
}

#[tokio::test]
async fn postgres_keeps_locks_if_a_connection_resets_while_the_logger_panics() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    run_worker("worker_with_a_full_disk", &[&server.url("leasehold"), &server.endpoint()]).await;
}

#[tokio::test]
#[ignore = "a worker process for the other tests"]
async fn worker_with_its_own_client() {
    let Some([endpoint]) = test_arguments() else { return };
    let counting = tracing_subscriber::fmt::layer().with_writer(|| {
        MESSAGES.fetch_add(1, SeqCst);
        io::sink()
    });
    let only_the_client = Targets::new().with_target("zookeeper_client", Level::INFO);
    tracing_subscriber::registry().with(counting).with(only_the_client).init();

    let _coordinator = connect(&format!("zookeeper://{endpoint}")).await;
    assert_eq!(MESSAGES.load(SeqCst), 0);
    assert_eq!(LevelFilter::current(), LevelFilter::INFO);

    let connector = zookeeper_client::Client::connector().with_session_timeout(TEST_TIMEOUT);
    let _own_client = connector.connect(&endpoint).await.unwrap();
    assert!(MESSAGES.load(SeqCst) > 0);
}

#[tokio::test]
async fn the_applications_own_zookeeper_client_still_logs() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    run_worker("worker_with_its_own_client", &[&server.endpoint()]).await;
}

/// A `log` logger that counts this module's messages.
struct CountingLogger;

impl log::Log for CountingLogger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target() == module_path!()
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            MESSAGES.fetch_add(1, SeqCst);
        }
    }

    fn flush(&self) {}
}

#[tokio::test]
#[ignore = "a worker process for the other tests"]
async fn worker_without_a_subscriber() {
    let Some([endpoint]) = test_arguments() else { return };
    log::set_logger(&CountingLogger).unwrap();
    log::set_max_level(log::LevelFilter::Info);

    let coordinator = connect(&format!("zookeeper://{endpoint}")).await;
    coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    tracing::info!("a message from the application");

    assert_eq!(MESSAGES.load(SeqCst), 1);
}

#[tokio::test]
async fn tracing_still_falls_back_to_log_after_connecting_to_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    run_worker("worker_without_a_subscriber", &[&server.endpoint()]).await;
}
