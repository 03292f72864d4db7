//! A burst on a slow link. Its backlog would last far longer than the request timeout.

use std::time::Duration;

use futures::future::join;
use futures::{StreamExt, TryStreamExt, stream};

use super::growth::Participants;
use crate::fixture::Fixture;

const LOCKS: usize = 600;
const BYTES_PER_SECOND: usize = 12_000;
const TTL: Duration = Duration::from_secs(40);
/// The coordinator's default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn a_burst_of_acquisitions_succeeds_over_a_slow_link(fixture: Fixture) {
    let (paced, burst) = join(acquire_all(&fixture, 32), acquire_all(&fixture, LOCKS)).await;
    println!("{paced} request bytes with 32 calls at a time, {burst} with all at once");
    assert!(burst <= 2 * paced, "the burst sent {burst} bytes instead of {paced}");
}

/// Acquires uncontended locks, `width` at a time, and returns the number of request bytes sent.
async fn acquire_all(fixture: &Fixture, width: usize) -> usize {
    let participants = Participants::new(fixture, 1).await;
    let coordinator =
        participants.fixture.connect(participants.builder().ttl(TTL).request_timeout(REQUEST_TIMEOUT)).await;
    let unrelated = coordinator.mutex("unrelated").lock().await.expect("free");
    participants.proxy.throttle(BYTES_PER_SECOND);
    let before = participants.proxy.counts().request_bytes;
    let calls = stream::iter(0..LOCKS).map(async |index| coordinator.mutex(index.to_string()).lock().await);
    let guards: Vec<_> = calls.buffer_unordered(width).try_collect().await.expect("no call fails");
    let bytes = participants.proxy.counts().request_bytes - before;
    assert!(unrelated.is_held() && guards.iter().all(|guard| guard.is_held()), "{width} at a time: a loss");
    participants.proxy.heal();
    bytes
}
