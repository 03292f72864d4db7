//! More cache misses than the service can grant locks for, with and without the cap that the guide
//! recommends under "Overload".

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fixture::*;

/// The number of locks that the service can grant per second.
const CAPACITY: u32 = 100;
const TIMEOUT: Duration = Duration::from_millis(500);
const SPIKE_SECONDS: u32 = 10;

/// Makes the service handle its writes one at a time. Each lock takes two of them.
fn limit_capacity(service: &MemoryService) {
    let idle_at = Mutex::new(Instant::now());
    service.on_call(move |call| {
        if !matches!(call.operation, Operation::Enqueue | Operation::Withdraw) {
            return Fault::None;
        }

        let mut idle_at = idle_at.lock().unwrap();
        *idle_at = Instant::now().max(*idle_at) + secs(1) / (2 * CAPACITY);
        Fault::Delay(*idle_at - Instant::now())
    });
}

/// Handles a miss like the `cache_refresh` example. Returns `true` if it loaded the value.
async fn handle_miss(coordinator: Coordinator, misses: Arc<Semaphore>, user: u32) -> bool {
    let Ok(_permit) = misses.try_acquire() else { return false };

    let lookup = async || Ok::<_, ()>(None);
    let load = async |_| {
        sleep(millis(50)).await;
        Ok(())
    };
    let flight = coordinator.single_flight(format!("profile/{user}"));
    match flight.try_get_or_load_for(TIMEOUT, lookup, load).await {
        Ok(loaded) => loaded.is_ok(),
        Err(error) if matches!(error.kind(), ErrorKind::Busy | ErrorKind::Unavailable) => false,
        Err(error) => panic!("{error}"),
    }
}

/// Sends misses at twice the service's capacity. Returns the percentage of that capacity that went
/// into successful calls during the second half of the spike.
async fn useful_capacity(permits: usize) -> u32 {
    let (service, [coordinator]) = setup().await;
    limit_capacity(&service);
    let misses = Arc::new(Semaphore::new(permits));

    let rate = 2 * CAPACITY;
    let users = rate * SPIKE_SECONDS;
    let start = Instant::now();
    let mut calls = JoinSet::new();
    for user in 0..users {
        sleep_until(start + secs(1) * user / rate).await;
        let call = handle_miss(coordinator.clone(), misses.clone(), user);
        calls.spawn(async move { call.await && user >= users / 2 });
    }

    let loaded = calls.join_all().await.into_iter().filter(|is_loaded| *is_loaded).count();
    100 * loaded as u32 / (CAPACITY * SPIKE_SECONDS / 2)
}

#[tokio::test(start_paused = true)]
async fn a_cap_on_misses_keeps_an_overloaded_service_useful() {
    let permits = (TIMEOUT * CAPACITY / 2).as_secs() as usize;

    let percent = useful_capacity(permits).await;

    assert!(percent >= 90, "{percent}%");
}

#[tokio::test(start_paused = true)]
async fn without_a_cap_an_overloaded_service_fails_nearly_every_call() {
    let percent = useful_capacity(Semaphore::MAX_PERMITS).await;

    assert!(percent <= 10, "{percent}%");
}
