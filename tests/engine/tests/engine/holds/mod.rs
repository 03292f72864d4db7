//! Hold limits and forced release, on paused time over the memory service with injected faults.

mod drops;
mod force_release;
mod jobs;
mod limits;
mod loops;
mod process_pauses;
mod stop_checks;
mod warnings;

use std::time::Duration;

use leasehold::memory::MemoryBackend;
use leasehold::{Coordinator, Error, ErrorKind, LossReason};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::fixture::*;

/// Connects a coordinator with the default request timeout. The test can cut `backend`.
async fn connect_via(backend: &MemoryBackend) -> Coordinator {
    Coordinator::builder(backend.clone()).ttl(TTL).runtime(Handle::current()).connect().await.unwrap()
}

async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (future.await, start.elapsed())
}

/// Returns the loss reason of a late release.
#[track_caller]
fn lost(released: Result<(), Error>) -> Option<LossReason> {
    match released {
        Err(error) if error.kind() == ErrorKind::Lost => error.loss_reason(),
        other => panic!("not lost: {other:?}"),
    }
}
