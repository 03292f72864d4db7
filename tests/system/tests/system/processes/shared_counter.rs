//! Worker processes that share one lock and one register, on real servers.

use std::path::Path;
use std::time::Duration;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::spawn_lock;
use leasehold_system_tests::FencedFile;
use leasehold_testkit::conformance::{is_nightly, record_behaviours};
use leasehold_testkit::soon;
use tempfile::TempDir;
use tokio::sync::Semaphore;

const WORKERS: usize = 8;

/// Returns the number of acquisitions per worker.
fn times() -> u64 {
    if is_nightly() { 500 } else { 100 }
}

/// A limit on concurrent tests, since each test's workers keep the machine busy.
static CONCURRENCY_LIMIT: Semaphore = Semaphore::const_new(2);

/// Returns the register's directory, in memory if possible. Replacing a file on disk can take
/// longer than acquiring the lock.
fn dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

/// Starts a worker, which connects and waits for the start signal.
async fn worker(url: &str, file: &Path, index: usize, times: u64, stall_at: Option<u64>) -> Worker {
    let file = file.display().to_string();
    let mut arguments = vec![url.into(), "the register".into(), file, index.to_string(), times.to_string()];
    arguments.extend(stall_at.map(|at| at.to_string()));
    let mut worker = Worker::start(env!("CARGO_BIN_EXE_leasehold-test-worker"), arguments);
    worker.expect("ready").await;
    worker
}

async fn finish(mut worker: Worker) {
    while let Some(line) = worker.line().await {
        if line == "done" {
            break;
        }
    }
    let status = worker.wait().await;
    assert!(status.success(), "{status}");
}

/// Creates the register and starts all workers. The worker `victim` stalls halfway.
async fn start_all(url: &str, file: &Path, victim: Option<usize>) -> (FencedFile, Vec<Worker>) {
    let register = FencedFile::create(file, WORKERS).unwrap();
    let mut workers = Vec::new();
    for index in 0..WORKERS {
        let stall_at = (Some(index) == victim).then_some(times() / 2);
        workers.push(worker(url, file, index, times(), stall_at).await);
    }
    for worker in &mut workers {
        worker.send("go").await;
    }
    (register, workers)
}

async fn no_increments_are_lost(url: &str) {
    let dir = dir();
    let (register, workers) = start_all(url, &dir.path().join("register"), None).await;
    for worker in workers {
        finish(worker).await;
    }
    let record = register.inspect().unwrap();
    assert_eq!(record.value, WORKERS as u64 * times());
    assert_eq!(record.writes, [times(); WORKERS]);
}

async fn no_increments_are_lost_if_a_holder_is_killed(url: &str) {
    const VICTIM: usize = 3;
    let dir = dir();
    let file = &dir.path().join("register");
    let (register, mut workers) = start_all(url, file, Some(VICTIM)).await;
    let mut victim = workers.remove(VICTIM);

    // The victim holds the lock and is between its read and its write.
    victim.expect("stalled").await;
    let at_the_kill = register.inspect().unwrap();
    victim.kill().await;
    for worker in workers {
        finish(worker).await;
    }

    let record = register.inspect().unwrap();
    assert_eq!(record.writes[VICTIM], times() / 2, "the victim wrote nothing after stalling");
    assert_eq!(record.value, record.writes.iter().sum::<u64>(), "no update was lost");
    assert!(record.fence.exclusive() > at_the_kill.fence.exclusive(), "the others went on");
    assert!(record.value > at_the_kill.value, "the others went on");

    // A successor runs the victim's remaining rounds.
    let mut successor = worker(url, file, VICTIM, times() - record.writes[VICTIM], None).await;
    successor.send("go").await;
    finish(successor).await;
    assert_eq!(register.inspect().unwrap().value, WORKERS as u64 * times());
}

#[tokio::test]
async fn no_increments_are_lost_on_etcd() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let server = EtcdServer::start(ServerOptions::default()).await;
    no_increments_are_lost(&format!("etcd://{}", server.endpoint())).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn no_increments_are_lost_if_a_holder_is_killed_on_etcd() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let _cited = record_behaviours("etcd", &[22]);
    let server = EtcdServer::start(ServerOptions::default()).await;
    no_increments_are_lost_if_a_holder_is_killed(&format!("etcd://{}?ttl=3s", server.endpoint())).await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn no_increments_are_lost_on_zookeeper() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    no_increments_are_lost(&format!("zookeeper://{}", server.endpoint())).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn no_increments_are_lost_if_a_holder_is_killed_on_zookeeper() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let _cited = record_behaviours("zookeeper", &[22]);
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    no_increments_are_lost_if_a_holder_is_killed(&format!("zookeeper://{}?ttl=3s", server.endpoint())).await;
}

#[tokio::test]
async fn no_increments_are_lost_on_redis() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let server = RedisServer::start(ServerOptions::default()).await;
    no_increments_are_lost(&format!("redis://{}", server.endpoint())).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn no_increments_are_lost_if_a_holder_is_killed_on_redis() {
    let _turn = CONCURRENCY_LIMIT.acquire().await;
    let _cited = record_behaviours("redis", &[22]);
    let server = RedisServer::start(ServerOptions::default()).await;
    no_increments_are_lost_if_a_holder_is_killed(&format!("redis://{}?ttl=3s", server.endpoint())).await;
}

#[tokio::test]
async fn redis_holder_keeps_its_lock_until_killed() {
    const TTL: Duration = Duration::from_secs(5);
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}", server.endpoint());
    let dir = dir();
    let file = &dir.path().join("register");
    FencedFile::create(file, 1).unwrap();
    let mut holder = worker(&format!("{url}?ttl={}s", TTL.as_secs()), file, 0, 1, Some(0)).await;
    holder.request("go", "stalled").await;
    let coordinator = leasehold::connect(&url).await.unwrap();
    let waiting = spawn_lock(coordinator.mutex("the register"));
    tokio::time::sleep(TTL).await;
    assert!(!waiting.is_finished(), "the holder renews its session");
    holder.kill().await;
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
}
