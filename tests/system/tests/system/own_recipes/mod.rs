//! The `work_queue` and `configuration` examples, with faults and on real servers.

mod configuration;
#[path = "../../../../../examples/work_queue/queue.rs"]
mod queue;
#[path = "../../../../../examples/configuration/tenants.rs"]
mod tenants;
mod work_queue;

use std::time::Duration;

use leasehold::Coordinator;

use crate::processes::process::Service;

const MINUTE: Duration = Duration::from_secs(60);

/// Connects with timeouts that a busy machine does not reach.
async fn connect(service: &Service) -> Coordinator {
    leasehold::connect(&format!("{}&request_timeout=60s", service.url(600))).await.unwrap()
}
