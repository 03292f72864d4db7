//! The conformance suite for network costs.
//!
//! It checks how an operation's traffic grows with the number of participants, and how a backend
//! copes with a burst of requests on a slow link.
//!
//! Each case's name says how fast the traffic may grow. Your backend must either run each case or
//! [give a reason for skipping it](crate::conformance#skipped-cases).
//!
//! # Implementation
//!
//! 1. Each case runs with a small and a large group of participants. Each group connects through a
//!    proxy that counts the bytes in both directions.
//! 2. The byte counts include unrelated traffic from session renewals and from watches that are
//!    still being opened or closed. To filter it out, the case repeats the operation and compares
//!    the large group's *lowest* count with the small group's *median* count.
//! 3. The case passes as soon as the large group's traffic is within the limit, and doesn't fail
//!    until the test timeout has elapsed. As a result, a busy machine can hide a bug but cannot
//!    cause a spurious failure.

mod burst;
mod locks;
mod multi_lock;
mod shared_state;

use std::time::Duration;

use futures::future::{join, join_all};
use leasehold_core::Coordinator;
use tokio::time::{Instant, sleep};

use crate::contract::Access;
use crate::fixture::{Fixture, TEST_TIMEOUT, soon};
use crate::proxy::Proxy;

crate::recipes::table! {
    locks::mutex_traffic_is_independent_of_waiter_count [91]
    locks::read_lock_traffic_is_independent_of_reader_count [91]
    locks::semaphore_traffic_is_independent_of_holder_count [91]
    locks::semaphore_traffic_is_at_most_linear_in_waiter_count [92]
    locks::rw_lock_traffic_is_at_most_linear_in_waiter_count [92]
    shared_state::group_join_traffic_is_at_most_linear_in_member_count [92]
    shared_state::election_traffic_is_at_most_linear_in_observer_count [92]
    shared_state::write_traffic_is_at_most_linear_in_watcher_count [92]
    shared_state::partition_join_traffic_is_at_most_linear_in_member_count [92]
    shared_state::watch_traffic_is_independent_of_local_watcher_count [93]
    shared_state::counter_traffic_is_at_most_linear_in_task_count [94]
    multi_lock::multi_lock_traffic_is_at_most_linear_in_member_count [94]
    locks::job_traffic_is_independent_of_history_size [95]
    locks::job_traffic_is_at_most_linear_in_replica_count [96]
    locks::single_flight_traffic_is_at_most_linear_in_caller_count [96]
    locks::double_barrier_traffic_is_at_most_quadratic_in_party_count [96]
    locks::prefix_listing_traffic_is_independent_of_unrelated_names [97]
    burst::a_burst_of_acquisitions_succeeds_over_a_slow_link [98]
}

const SMALL: usize = 3;
const LARGE: usize = 4 * SMALL;

/// The bytes that an operation may add at any size: a few renewals or pings.
const SLACK: usize = 600;

/// The time after which holders and waiters have opened their watches.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long the link must be idle for a measurement to be complete.
const QUIET_TIME: Duration = Duration::from_millis(100);

/// How an operation's traffic may grow with the number of participants.
#[derive(Debug, Clone, Copy)]
enum Growth {
    Constant,
    Linear,
    Quadratic,
}

impl Growth {
    /// Returns the limit at the large size, halfway to the next class of growth.
    fn limit(self, small_bytes: usize) -> usize {
        2 * small_bytes * (LARGE / SMALL).pow(self as u32) + SLACK
    }
}

/// The participants of one size, in their own namespace and behind their own proxy.
struct Participants {
    size: usize,
    fixture: Fixture,
    proxy: Proxy,
}

impl Participants {
    async fn new(fixture: &Fixture, size: usize) -> Self {
        let proxy = Proxy::start(&fixture.service.address()).await;
        Self { size, fixture: Fixture::new(&fixture.service), proxy }
    }

    fn builder(&self) -> leasehold_core::CoordinatorBuilder {
        self.fixture.builder_with(self.fixture.service.backend_with(Access::new([self.proxy.endpoint()])))
    }

    /// Connects a coordinator whose traffic is measured.
    async fn coordinator(&self) -> Coordinator {
        self.fixture.connect(self.builder()).await
    }

    async fn coordinators(&self) -> Vec<Coordinator> {
        join_all((0..self.size).map(|_| self.coordinator())).await
    }

    /// Connects a coordinator that bypasses the proxy.
    async fn unmetered(&self) -> Coordinator {
        self.fixture.direct_coordinator().await
    }

    fn bytes(&self) -> usize {
        let counts = self.proxy.counts();
        counts.request_bytes + counts.reply_bytes
    }

    /// Returns the number of bytes transferred by the operation and anything it triggers.
    async fn measure(&self, operation: impl Future<Output = ()>) -> usize {
        let before = self.bytes();
        soon("the operation ends", operation).await;
        for _ in 0..10 {
            let seen = self.bytes();
            sleep(QUIET_TIME).await;
            if self.bytes() == seen {
                break;
            }
        }
        self.bytes() - before
    }
}

/// Asserts that the traffic from `operate` grows no faster than allowed. `prepare` sets up the
/// participants.
async fn assert_growth<S>(
    fixture: &Fixture,
    growth: Growth,
    prepare: impl AsyncFn(&Participants) -> S,
    operate: impl AsyncFn(&mut S, usize),
) {
    let (small, large) = join(Participants::new(fixture, SMALL), Participants::new(fixture, LARGE)).await;
    let (mut few, mut many) =
        soon("the participants are ready", join(prepare(&small), prepare(&large))).await;
    sleep(SETTLE_TIME).await;

    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut small_runs = Vec::new();
    let mut cheapest = usize::MAX;
    for round in 0.. {
        let (small_bytes, large_bytes) =
            join(small.measure(operate(&mut few, round)), large.measure(operate(&mut many, round))).await;
        small_runs.push(small_bytes);
        small_runs.sort_unstable();
        cheapest = cheapest.min(large_bytes);

        let median = small_runs[small_runs.len() / 2];
        if round >= 2 && cheapest <= growth.limit(median) {
            println!("{median} bytes at size {SMALL}, {cheapest} at size {LARGE}");
            return;
        }
        assert!(
            round < 2 || Instant::now() < deadline,
            "{median} bytes at size {SMALL} and {cheapest} at size {LARGE}: more than {growth:?}"
        );
    }
}

/// Returns a value that outweighs the fixed cost of a request.
fn large_value(round: usize) -> String {
    format!("{round:500}")
}
