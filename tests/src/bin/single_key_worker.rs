//! A worker process that acquires a single-key lock and prints `held`. Holds the lock until the
//! process is killed or its standard input is closed.
//!
//! `leasehold-test-single-key-worker ENDPOINT KEY TTL-IN-MS`

use std::error::Error;
use std::io;
use std::time::Duration;

use leasehold::redis::{RedisConfig, SingleKeyClient};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, key, ttl] = arguments.as_slice() else {
        return Err("usage: leasehold-test-single-key-worker ENDPOINT KEY TTL-IN-MS".into());
    };
    let keys = SingleKeyClient::builder(RedisConfig::new(endpoint)).connect().await?;
    let guard = keys.lock(key).ttl(Duration::from_millis(ttl.parse()?)).lock().await?;
    println!("held");
    // Blocks the runtime. Renewals run on their own thread.
    io::stdin().lines().for_each(drop);
    guard.release().await?;
    Ok(())
}
