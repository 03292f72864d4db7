//! Single-key locks while the library's driver thread is blocked. The thread serves the whole
//! process, so this test has a program of its own.

#![cfg(target_os = "linux")]

use std::thread;
use std::time::Duration;

use leasehold_core::backend::driver_runtime;
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use leasehold_redis::{RedisConfig, SingleKeyClient};
use leasehold_testkit::recipes::blocked_driver::WaitingHolders;

#[tokio::test]
async fn single_key_locks_expire_while_the_driver_is_blocked() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let builder = SingleKeyClient::builder(RedisConfig::new(server.endpoint()));
    let client = builder.connect_within(Duration::from_secs(60)).await.unwrap();

    let mut holders = WaitingHolders::default();
    for (key, ttl) in [("first", 12), ("second", 8)] {
        let lock = client.lock(key).ttl(Duration::from_secs(ttl));
        holders.add(lock.lock().await.unwrap()).await;
    }

    driver_runtime().unwrap().spawn(async {
        loop {
            thread::park();
        }
    });

    holders.wait_until_notified().await;
}
