//! A server with leasehold and redis-py clients.

use std::path::Path;
use std::time::Duration;

use leasehold_fixtures::interop::{self, InteropRecorder};
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::RedisServer;
pub(crate) use leasehold_fixtures::{build_peer, request, until};
use leasehold_redis::{RedisConfig, SingleKeyClient, SingleKeyLock};
pub(crate) use leasehold_testkit::soon;

pub(crate) use crate::fixture::server;

pub(crate) const TTL: Duration = Duration::from_secs(2);

pub(crate) async fn single_key_client(endpoint: &str) -> SingleKeyClient {
    let builder =
        SingleKeyClient::builder(RedisConfig::new(endpoint)).request_timeout(Duration::from_secs(2));
    builder.connect().await.unwrap()
}

pub(crate) async fn lock(endpoint: &str) -> SingleKeyLock {
    single_key_client(endpoint).await.lock(KEY).ttl(TTL)
}

/// A key outside leasehold's own naming scheme.
pub(crate) const KEY: &str = "reports:nightly";

/// Records that this test shares a lock with redis-py. Call at the start of the test.
pub(crate) fn record_interop() -> InteropRecorder {
    let requirements = include_str!("../../../../../ci/peers/python-requirements.txt");
    let version = requirements.lines().find_map(|line| line.strip_prefix("redis=="));
    interop::record_interop("redis-py", version.expect("redis is pinned"), "lock on one key")
}

/// Starts the Python peer and waits until it is ready.
pub(crate) async fn python(server: &RedisServer, database: u32) -> Worker {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let interpreter = build_peer("python-venv.sh", &[]).await;
    let endpoint = server.endpoint();
    let (_, port) = endpoint.rsplit_once(':').unwrap();
    let program = here.join("tests/redis_backend/redis_py/worker.py");
    let arguments = [program.to_str().unwrap(), port, &database.to_string()].map(str::to_owned);
    let mut worker = Worker::start(&interpreter, arguments);
    worker.expect("ready").await;
    worker
}

/// Returns the key's value, or an empty string if the key is absent.
pub(crate) async fn token(server: &RedisServer) -> String {
    server.command(&["GET", KEY]).await.text()
}

/// Returns the milliseconds until the key expires.
pub(crate) async fn remaining_ms(server: &RedisServer) -> i64 {
    server.command(&["PTTL", KEY]).await.text().parse().unwrap()
}

/// Waits until a background release has deleted the key.
pub(crate) async fn until_free(server: &RedisServer) {
    until(async || token(server).await.is_empty()).await;
}
