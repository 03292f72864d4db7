//! The examples of the guide's page "Your own recipe", with faults and on real servers.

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

#[test]
fn guide_matches_the_tested_code() {
    let page = include_str!("../../../../../crates/leasehold/src/guide/own_recipes.md");
    let queue = include_str!("../../../../../examples/work_queue/queue.rs");
    let tenants = include_str!("../../../../../examples/configuration/tenants.rs");

    for source in [queue, tenants] {
        let (header, code) = source.split_once("\n\n").unwrap();
        assert!(page.contains(&format!("```rust\n{code}```")), "copy this file to the page:\n{header}");
    }
}
