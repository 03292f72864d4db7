//! Cases that race the operations which the contract requires to be atomic or ordered.
//!
//! # Implementation
//!
//! 1. Every assertion holds for every interleaving, and sessions have long TTLs and timeouts. A
//!    busy machine can therefore hide a bug, but it can't fail a correct backend.
//! 2. Most cases repeat a race for several [`rounds`], and [`stagger`] the competitors differently
//!    each time. This finds gaps of about a round trip or more, even inside the server.
//! 3. [`while_stalled`] doesn't depend on luck. It stops an operation after its first request,
//!    which exposes a backend that checks in one request and writes in the next.

mod guarded_writes;
mod queues;
mod registers;

use std::pin::pin;
use std::time::Duration;

use futures::future::{join, join_all, maybe_done};
use leasehold_core::backend::Mode;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::{guarded_writes::*, queues::*, registers::*};
use super::queue_client::{Fixture, QUIET_PERIOD, QueueClient, soon};
use crate::conformance::is_nightly;
use crate::fixture::SHORT_TIMEOUT;

const PERMIT: Mode = Mode::Permits { count: 1, limit: 2, marked: false };

/// How many times more rounds a nightly run has.
const NIGHTLY_FACTOR: usize = 10;

/// No round starts after this time, so that a slow server doesn't run into the case timeout.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Returns the round numbers of a race that normally has `count` rounds.
fn rounds(count: usize) -> impl Iterator<Item = usize> {
    let count = if is_nightly() { count * NIGHTLY_FACTOR } else { count };
    let deadline = Instant::now() + TIME_LIMIT;

    (0..count).take_while(move |_| Instant::now() < deadline)
}

/// Runs `operation` after a delay of a few milliseconds at most, which depends on `step`.
async fn stagger<T>(step: usize, operation: impl Future<Output = T>) -> T {
    // The length is prime, so a case that rotates through variants tries each with every delay.
    const DELAYS_IN_MILLIS: [u64; 5] = [0, 1, 0, 2, 3];

    let delay = Duration::from_millis(DELAYS_IN_MILLIS[step % DELAYS_IN_MILLIS.len()]);
    if !delay.is_zero() {
        sleep(delay).await;
    }
    operation.await
}

/// Opens `count` sessions, each with a handle to the queue `q`.
async fn competitors(fixture: &Fixture, count: usize) -> Vec<QueueClient> {
    join_all((0..count).map(|_| fixture.direct_client())).await
}

/// Holds back the first reply to `operation` while `interference` runs on a direct connection.
async fn while_stalled<A, B>(
    fixture: &Fixture,
    operation: impl Future<Output = A>,
    interference: impl Future<Output = B>,
) -> (A, B) {
    let interfering = async {
        sleep(QUIET_PERIOD).await;

        // A correct backend may block the interference until the operation has finished.
        let mut interference = pin!(maybe_done(interference));
        let _ = timeout(SHORT_TIMEOUT, &mut interference).await;
        fixture.service.heal().await;

        interference.as_mut().await;
        interference.take_output().expect("the future has finished")
    };

    fixture.service.hold_replies().await;
    join(soon("the stalled operation finishes", operation), interfering).await
}
