//! Cases for concurrent non-blocking attempts.

use std::sync::Arc;

use leasehold_core::{Coordinator, OptionalExt, SemaphorePermit};

use crate::contract::TestService;
use crate::fixture::{Fixture, joined, spawn};

const CALLS: usize = 40;

/// Tries all `counts` at once, divided among the coordinators. Returns the granted permits.
async fn try_acquire_concurrently(
    coordinators: &[Coordinator],
    name: &str,
    limit: u32,
    counts: &[u32],
) -> Vec<SemaphorePermit> {
    let tries = counts.iter().zip(coordinators.iter().cycle()).map(|(&count, coordinator)| {
        let semaphore = coordinator.semaphore(name, limit);
        spawn(async move { semaphore.try_acquire_many(count).await })
    });
    let mut permits = Vec::new();
    for tried in tries.collect::<Vec<_>>() {
        permits.extend(joined("`try_acquire_many` returns", tried).await.optional().expect("answered"));
    }
    permits
}

pub(super) async fn concurrent_try_acquire_calls_take_exactly_the_available_permits(
    service: Arc<dyn TestService>,
) {
    let fixture = Fixture::new(&service);
    let coordinators = [
        fixture.coordinator().await,
        fixture.coordinator().await,
        fixture.coordinator().await,
        fixture.coordinator().await,
    ];
    let weighted: Vec<u32> = (1..=5).cycle().take(CALLS).collect();
    for (name, coordinators) in [("one session", &coordinators[..1]), ("several sessions", &coordinators[..])]
    {
        let all =
            try_acquire_concurrently(coordinators, &format!("{name}, all"), weighted.iter().sum(), &weighted)
                .await;
        assert_eq!(all.len(), CALLS, "{name}: there are enough permits for all calls");
        let some = try_acquire_concurrently(coordinators, &format!("{name}, some"), 25, &[1; CALLS]).await;
        assert_eq!(some.len(), 25, "{name}: each permit is granted once");
    }
    fixture.wait_until_empty().await;
}
