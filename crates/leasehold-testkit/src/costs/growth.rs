//! Comparing an operation's traffic at two sizes.

use std::time::Duration;

use futures::future::{join, join_all};
use leasehold_core::Coordinator;
use tokio::time::{Instant, sleep};

use crate::contract::Access;
use crate::fixture::{Fixture, TEST_TIMEOUT, soon};
use crate::proxy::Proxy;

const SMALL: usize = 3;
pub(super) const LARGE: usize = 4 * SMALL;

/// The bytes that an operation may add at any size: a few renewals or pings.
const SLACK: usize = 600;

/// The time after which holders and waiters have opened their watches.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long the link must be idle for a measurement to be complete.
pub(super) const QUIET_TIME: Duration = Duration::from_millis(100);

/// How an operation's traffic may grow with the number of participants.
#[derive(Debug, Clone, Copy)]
pub(super) enum Growth {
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
pub(super) struct Participants {
    pub(super) size: usize,
    pub(super) fixture: Fixture,
    pub(super) proxy: Proxy,
}

impl Participants {
    pub(super) async fn new(fixture: &Fixture, size: usize) -> Self {
        let proxy = Proxy::start(&fixture.service.address()).await;
        Self { size, fixture: Fixture::new(&fixture.service), proxy }
    }

    pub(super) fn builder(&self) -> leasehold_core::CoordinatorBuilder {
        self.fixture.builder_with(self.fixture.service.backend_with(Access::new([self.proxy.endpoint()])))
    }

    /// Connects a coordinator whose traffic is measured.
    pub(super) async fn coordinator(&self) -> Coordinator {
        self.fixture.connect(self.builder()).await
    }

    pub(super) async fn coordinators(&self) -> Vec<Coordinator> {
        join_all((0..self.size).map(|_| self.coordinator())).await
    }

    /// Connects a coordinator that bypasses the proxy.
    pub(super) async fn unmetered(&self) -> Coordinator {
        self.fixture.direct_coordinator().await
    }

    pub(super) fn bytes(&self) -> usize {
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
pub(super) async fn assert_growth<S>(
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
pub(super) fn large_value(round: usize) -> String {
    format!("{round:500}")
}
