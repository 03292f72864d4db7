//! Chooses how many values to read per request.

use std::time::Duration;

use tokio::time::Instant;

use crate::contract::backend_error::BackendError;
use crate::engine::batch::{REPLY_BYTES, size_within};

/// How long a page should take, unless it is so small that its size can't be the cause.
const PAGE_TIME: Duration = Duration::from_secs(1);
const SMALL_PAGE_BYTES: usize = 256 << 10;

/// The factors by which a page can grow, before and after the first failure.
const FIRST_GROWTH: usize = 16;
const CAUTIOUS_GROWTH: usize = 2;

const SHRINKAGE: usize = 8;

/// The number of failures in a row after which we give up. On an ordered connection, the retries
/// time out too until the reply that was too large has passed.
const MAX_FAILURES: usize = 5;

/// Sizes the pages of a listing whose values may be large.
///
/// Services can't limit a reply by its size, so each page is sized by the one before. Huge values
/// can still follow small ones, and that page would time out on every retry. It is therefore
/// retried with fewer values.
#[derive(Debug)]
pub struct PageSizer {
    size: usize,
    max_size: usize,
    growth: usize,
    /// The number of failures since the last success, or `None` before the first success.
    failures: Option<usize>,
    started: Instant,
}

impl PageSizer {
    /// Creates a sizer whose pages start with `first_size` values, and never exceed `max_size`.
    pub fn new(first_size: usize, max_size: usize) -> Self {
        Self { size: first_size, max_size, growth: FIRST_GROWTH, failures: None, started: Instant::now() }
    }

    /// Returns the size of the page that you are about to request.
    pub fn start_page(&mut self) -> usize {
        self.started = Instant::now();
        self.size
    }

    /// Records that the page had `count` values, with a total of `bytes`.
    pub fn record_page(&mut self, count: usize, bytes: usize) {
        self.failures = Some(0);

        let Some(bytes_per_value) = bytes.max(count).checked_div(count) else { return };
        let in_time = size_within(PAGE_TIME, count, self.started.elapsed());
        let fitting = in_time.clamp(SMALL_PAGE_BYTES / bytes_per_value, REPLY_BYTES / bytes_per_value);
        self.size = fitting.clamp(1, self.max_size.min(self.size * self.growth));
    }

    /// Records that the page has failed, and returns `Ok` if you should retry it.
    ///
    /// # Errors
    /// Returns `error` if it is permanent, or if the size of the page doesn't explain it.
    pub fn record_failure(&mut self, error: BackendError) -> Result<(), BackendError> {
        self.failures = self.failures.map(|failures| failures + 1);
        let may_retry = self.failures.map_or(self.size > 1, |failures| failures < MAX_FAILURES);
        if !(error.is_transient() && may_retry) {
            return Err(error);
        }

        self.size = self.size.div_ceil(SHRINKAGE);
        self.growth = CAUTIOUS_GROWTH;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::backend_error::BackendErrorKind;

    /// Returns the sizes of the next pages, on a link with this latency and a megabyte per second.
    async fn read(sizer: &mut PageSizer, bytes_per_value: usize, latency: Duration) -> [usize; 5] {
        let mut sizes = [0; 5];
        for size in &mut sizes {
            *size = sizer.start_page();
            let bytes = *size * bytes_per_value;
            tokio::time::sleep(latency + Duration::from_micros(bytes as u64)).await;
            sizer.record_page(*size, bytes);
        }
        sizes
    }

    fn fail(sizer: &mut PageSizer, kind: BackendErrorKind) -> bool {
        sizer.record_failure(BackendError::new(kind, "failed")).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn pages_grow_with_small_values_despite_latency_but_not_with_large_ones() {
        let latency = Duration::from_secs(2);

        assert_eq!(read(&mut PageSizer::new(1, 1024), 100, latency).await, [1, 16, 256, 1024, 1024]);
        assert_eq!(read(&mut PageSizer::new(1, 1024), 900_000, Duration::ZERO).await, [1; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn pages_grow_back_after_a_pause() {
        let mut sizer = PageSizer::new(16, 16);
        read(&mut sizer, 100, Duration::ZERO).await;

        let retries = [(); 4].map(|()| fail(&mut sizer, BackendErrorKind::Indeterminate));

        assert_eq!(retries, [true; 4]);
        assert_eq!(read(&mut sizer, 100, Duration::ZERO).await, [1, 2, 4, 8, 16]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_or_a_refusal_is_reported() {
        let retries =
            |sizer: &mut PageSizer| (0..).take_while(|_| fail(sizer, BackendErrorKind::Unavailable)).count();
        let mut after_success = PageSizer::new(1, 16);
        read(&mut after_success, 100, Duration::ZERO).await;

        assert_eq!(retries(&mut PageSizer::new(1, 16)), 0);
        assert_eq!(retries(&mut PageSizer::new(16, 16)), 2);
        assert_eq!(retries(&mut after_success), MAX_FAILURES - 1);
        assert!(!fail(&mut PageSizer::new(16, 16), BackendErrorKind::PermissionDenied));
    }
}
