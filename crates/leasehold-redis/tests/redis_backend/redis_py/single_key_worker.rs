//! A worker process that acquires a single-key lock and prints `held`. Holds the lock until the
//! process is killed or its standard input is closed.
//!
//! The arguments are the endpoint, the key and the TTL in milliseconds.

use std::error::Error;
use std::io;
use std::time::Duration;

use leasehold::redis::{RedisConfig, SingleKeyClient};
use leasehold_fixtures::process::test_arguments;

#[tokio::test]
#[ignore = "the process that the tests start"]
async fn run() -> Result<(), Box<dyn Error>> {
    let Some([endpoint, key, ttl]) = &test_arguments() else { return Ok(()) };
    let keys = SingleKeyClient::builder(RedisConfig::new(endpoint)).connect().await?;
    let guard = keys.lock(key).ttl(Duration::from_millis(ttl.parse()?)).lock().await?;
    println!("held");
    // Blocks the runtime. Renewals run on their own thread.
    io::stdin().lines().for_each(drop);
    guard.release().await?;
    Ok(())
}
