//! Multi-locks that are large enough to try their members in batches.

mod contention;
mod costs;
mod failures;

use std::time::Duration;

use leasehold::composite::MultiLock;
use leasehold::memory::{Call, Fault, MemoryService, Operation};
use leasehold::{Coordinator, Mutex};

use crate::fixture::path;

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Returns a name that sorts by `index`.
fn name_of(index: usize) -> String {
    format!("{index:04}")
}

fn mutex_at(coordinator: &Coordinator, index: usize) -> Mutex {
    coordinator.mutex(name_of(index))
}

fn multi_lock_of(coordinator: &Coordinator, indices: impl IntoIterator<Item = usize>) -> MultiLock {
    let add = |multi: MultiLock, index| multi.member("service", mutex_at(coordinator, index));
    indices.into_iter().fold(MultiLock::new(), add)
}

/// Makes each request take a round trip.
fn add_latency(service: &MemoryService) {
    service.on_call(|_| Fault::Delay(ROUND_TRIP));
}

fn is_enqueue_of(call: &Call, index: usize) -> bool {
    call.operation == Operation::Enqueue && call.path == Some(path(&name_of(index)))
}

/// Returns the number of entries of each of the first `members` mutexes.
fn queue_lengths(service: &MemoryService, members: usize) -> Vec<usize> {
    (0..members).map(|index| service.entries(&path(&name_of(index))).len()).collect()
}
