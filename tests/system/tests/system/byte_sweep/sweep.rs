//! The sweep over all byte offsets for a service.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use leasehold_core::admin::Recipe;
use leasehold_core::{Coordinator, CoordinatorBuilder};
use leasehold_testkit::conformance::is_nightly;

use super::conversation::{Direction, Outcome, REQUEST_TIMEOUT, TTL, run_with_cut};

/// The number of concurrent conversations. They mostly wait.
const CONCURRENCY: usize = 12;

/// The number of offsets tested before checking for cuts. Exceeds the variation in conversation
/// length, which comes from the number of digits in values.
const BATCH_SIZE: usize = 48;

pub(crate) struct Sweep {
    pub(crate) service: &'static str,
    pub(crate) endpoint: String,
    pub(crate) builder: fn(&str) -> CoordinatorBuilder,
    /// The default distance between tested offsets.
    pub(crate) stride: usize,
}

impl Sweep {
    /// Sweeps both directions. Anything left on the server expires within a TTL.
    pub(crate) async fn run(self) {
        let direct = (self.builder)(&self.endpoint).ttl(TTL).connect().await.unwrap();
        let stride = stride(self.stride);
        let service = self.service;
        let began = Instant::now();
        let this = Arc::new(self);

        for direction in [Direction::Requests, Direction::Replies] {
            // Warm-up: the first conversation may send data that the server caches, such as Redis
            // scripts.
            this.run_conversation(&direct, direction, usize::MAX).await;
            let whole = this.run_conversation(&direct, direction, usize::MAX - 1).await;
            assert_eq!(whole.counts.cut_after_bytes, 0, "{whole:?}");

            let outcomes = this.until_none_is_cut(&direct, direction, stride).await;
            let how_many =
                |such: fn(&Outcome) -> bool| outcomes.iter().filter(|outcome| such(outcome)).count();
            let was_cut = |outcome: &Outcome| outcome.counts.cut_after_bytes > 0;
            let slowest = outcomes.iter().map(|outcome| outcome.handoff_time).max().unwrap_or_default();
            let last = outcomes.iter().filter(|outcome| was_cut(outcome)).map(|outcome| outcome.bytes).max();
            let last = last.unwrap_or_default();

            println!(
                "{service}: {direction:?}: cut after 0, {stride}, {} … {last} bytes: {} cuts, {} failed first connects, {} releases not confirmed, handed over within {slowest:?}",
                2 * stride,
                how_many(was_cut),
                how_many(|outcome| outcome.reconnected),
                how_many(|outcome| outcome.release_unknown),
            );
            assert!(slowest < TTL - REQUEST_TIMEOUT, "waited for the end of a session: {slowest:?}");

            // Verify that the sweep covered the longest connection. Its length varies between runs
            // by less than half.
            let bytes = match direction {
                Direction::Requests => whole.counts.request_bytes,
                Direction::Replies => whole.counts.reply_bytes,
            };
            assert!(last + stride >= bytes / whole.counts.accepted / 4 * 3, "{last} of {whole:?}");

            let too_long = |outcome: &&Outcome| !was_cut(outcome) && outcome.bytes * 2 < last;
            let uncut = outcomes.iter().find(too_long);
            assert!(uncut.is_none(), "{uncut:?}");
        }

        assert_eq!(direct.admin().names(Recipe::Mutex, "").await.unwrap(), Vec::<String>::new());
        direct.shutdown(REQUEST_TIMEOUT).await.unwrap();
        println!("{service}: swept in {:?}", began.elapsed());
    }

    /// Runs batches until the offsets exceed the length of every connection.
    async fn until_none_is_cut(
        self: &Arc<Self>,
        direct: &Coordinator,
        direction: Direction,
        stride: usize,
    ) -> Vec<Outcome> {
        let mut outcomes: Vec<Outcome> = Vec::new();
        loop {
            let done = outcomes.len();
            let conversations = stream::iter(done..done + BATCH_SIZE).map(|number| {
                let this = Arc::clone(self);
                let direct = direct.clone();
                tokio::spawn(async move { this.run_conversation(&direct, direction, number * stride).await })
            });
            let more: Vec<Outcome> =
                conversations.buffer_unordered(CONCURRENCY).map(|joined| joined.unwrap()).collect().await;
            let cut = more.iter().any(|outcome| outcome.counts.cut_after_bytes > 0);
            outcomes.extend(more);
            if !cut {
                return outcomes;
            }
        }
    }

    async fn run_conversation(&self, direct: &Coordinator, direction: Direction, bytes: usize) -> Outcome {
        run_with_cut(&self.endpoint, self.builder, direct, direction, bytes).await
    }
}

fn stride(of_the_service: usize) -> usize {
    if is_nightly() {
        return 1;
    }
    match std::env::var("LEASEHOLD_SWEEP_STRIDE") {
        Ok(chosen) => chosen.parse().expect("LEASEHOLD_SWEEP_STRIDE is a number"),
        Err(_) => of_the_service,
    }
}

/// Waits until the service reports no leftovers. Lost sessions have to expire first.
pub(crate) async fn assert_no_leftovers(mut left: impl AsyncFnMut() -> Vec<String>) {
    let began = Instant::now();
    loop {
        let left = left().await;
        if left.is_empty() {
            return;
        }
        assert!(began.elapsed() < 2 * TTL, "{left:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
