//! A periodic job that survives a rolling restart of three processes and a `kill -9`.
//!
//! ```sh
//! cargo run --example rolling_job   # memory, no server: threads instead of processes
//! ci/with-servers.sh cargo run --example rolling_job --features etcd,zookeeper,redis
//! cargo run --example rolling_job --features etcd -- --url etcd://host:2379
//! ```
//!
//! The leader runs a tick every 100 ms.
//!
//! 1. Each leader receives SIGTERM during a tick, finishes the tick and resigns. The next worker
//!    leads within milliseconds.
//! 2. A leader is killed during a tick. After the TTL, the next worker repeats the tick and catches
//!    up.
//!
//! The supervisor keeps a fenced log (`leasehold::fencing`), which accepts any tick from the
//! current leader. A new leader raises the fence when it asks for the next tick. The run fails if
//! the log has a missing or duplicate tick. The interrupted tick starts twice but is logged once.
//! No service can guarantee more for external effects.

mod log;
mod options;
mod rollout;
mod scenario;
mod worker;

use std::error::Error;
use std::time::Duration;

use options::Role;

const RUN_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match Role::read()? {
        Role::Worker(job) => worker::main(job).await,
        Role::Supervisor(urls) => {
            for url in urls {
                let told = tokio::time::timeout(RUN_TIMEOUT, scenario::run_scenario(&url)).await;
                told.map_err(|_| format!("{url}: timed out after {RUN_TIMEOUT:?}"))??;
            }
            Ok(())
        }
    }
}
