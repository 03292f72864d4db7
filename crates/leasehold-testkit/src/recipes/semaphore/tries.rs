//! Cases for concurrent non-blocking attempts.

use std::sync::Arc;

use leasehold_core::{Coordinator, OptionalExt, SemaphorePermit};

use crate::contract::TestService;
use crate::fixture::{Fixture, joined, spawn};

const TRIES: usize = 40;

/// Tries all `counts` at once, divided among the nodes. Returns the granted permits.
async fn try_all(nodes: &[Coordinator], name: &str, limit: u32, counts: &[u32]) -> Vec<SemaphorePermit> {
    let tries = counts.iter().zip(nodes.iter().cycle()).map(|(&count, node)| {
        let semaphore = node.semaphore(name, limit);
        spawn(async move { semaphore.try_acquire_many(count).await })
    });
    let mut permits = Vec::new();
    for tried in tries.collect::<Vec<_>>() {
        permits.extend(joined("a try answers", tried).await.optional().expect("answered"));
    }
    permits
}

pub(super) async fn concurrent_tries_get_exactly_the_free_permits(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await, fixture.node().await];
    let weighted: Vec<u32> = (1..=5).cycle().take(TRIES).collect();
    for (name, nodes) in [("one session", &nodes[..1]), ("several sessions", &nodes[..])] {
        let all = try_all(nodes, &format!("{name}, all"), weighted.iter().sum(), &weighted).await;
        assert_eq!(all.len(), TRIES, "{name}: the permits suffice for all tries");
        let some = try_all(nodes, &format!("{name}, some"), 25, &[1; TRIES]).await;
        assert_eq!(some.len(), 25, "{name}: each permit is granted once");
    }
    fixture.wait_until_empty().await;
}
