//! The late write of a paused holder, with and without a fence.
//!
//! ```sh
//! cargo run --example paused_holder   # memory, no server
//! ci/with-servers.sh cargo run --example paused_holder --features etcd,zookeeper
//! cargo run --example paused_holder --features etcd -- --url etcd://host:2379
//! ```
//!
//! 1. Holder A acquires the lock, reads a number from two stores, and is paused.
//! 2. A's session expires. Holder B acquires the lock and increments the number ten times.
//! 3. A resumes and writes. Only the store with a fence (`leasehold::fencing`) rejects the write.
//!
//! In memory, the holders are threads, and A's runtime is blocked together with its session driver.
//! On a real service, they are processes, and A receives SIGSTOP. The example checks its results.

mod cut_off;
mod holder;
mod options;
mod scenario;
mod supervisor;
mod worker;

use std::error::Error;
use std::time::Duration;

use options::{Options, Role};

const RUN_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match Options::read()? {
        None => Ok(()),
        Some(Role::Worker(job)) => holder::work(job).await,
        Some(Role::Supervisor(options)) => supervise(options).await,
    }
}

async fn supervise(options: Options) -> Result<(), Box<dyn Error>> {
    for url in &options.urls {
        let told = async {
            if url.starts_with("memory:") {
                // The scenarios use separate services, so they can run concurrently.
                let (stopped, cut_off) = tokio::join!(
                    scenario::run_scenario(url, options.ttl),
                    cut_off::run_scenario(options.ttl)
                );
                return Ok::<_, Box<dyn Error>>([stopped?, cut_off?].join("\n"));
            }
            scenario::run_scenario(url, options.ttl).await
        };
        let told = tokio::time::timeout(RUN_TIMEOUT, told).await;
        println!("{}", told.map_err(|_| format!("{url}: timed out after {RUN_TIMEOUT:?}"))??);
    }
    Ok(())
}
