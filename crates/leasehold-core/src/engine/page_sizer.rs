//! Chooses how many values to read per request.

use std::time::Duration;

use tokio::time::Instant;

use super::batch::{REPLY_BYTES, size_within};
use crate::contract::backend_error::BackendError;

/// A page that takes longer than this speed explains was probably delayed by latency, which a
/// smaller page wouldn't save.
const SLOW_BYTES_PER_SECOND: f64 = 256_000.0;

/// Roughly what a value's name and the protocol add to its size.
const OVERHEAD_BYTES: usize = 128;

/// The factors by which a page can grow, before and after the first failure.
const FIRST_GROWTH: usize = 16;
const CAUTIOUS_GROWTH: usize = 2;

/// The number of failures in a row after which we give up. On an ordered connection, the retries
/// time out too until the reply that was too large has passed.
const MAX_FAILURES: usize = 5;

/// Sizes the pages of a listing whose values may be large.
///
/// Services can't limit a reply by its size, so each page is sized by the one before, to take a
/// quarter of the request timeout. Huge values can still follow small ones, and that page would
/// time out on every retry. After a failure, the next page therefore has a single value, and from
/// then on the pages at most double.
#[derive(Debug)]
pub struct PageSizer {
    size: usize,
    max_size: usize,
    /// Half the size of the smallest page that has failed. Only pages that arrive in good time
    /// lead to a larger one.
    safe_size: usize,
    growth: usize,
    page_time: Duration,
    /// The number of failures since the last success, or `None` before the first success.
    failures: Option<usize>,
    started: Instant,
}

impl PageSizer {
    /// Creates a sizer whose pages start with `first_size` values, and never exceed `max_size`.
    pub fn new(first_size: usize, max_size: usize, request_timeout: Duration) -> Self {
        Self {
            size: first_size,
            max_size,
            safe_size: max_size,
            growth: FIRST_GROWTH,
            page_time: request_timeout / 4,
            failures: None,
            started: Instant::now(),
        }
    }

    /// Returns the size of the page that you are about to request.
    pub fn start_page(&mut self) -> usize {
        self.started = Instant::now();
        self.size
    }

    /// Records that the page had `count` values, with a total of `bytes`.
    pub fn record_page(&mut self, count: usize, bytes: usize) {
        self.failures = Some(0);
        let Some(bytes_per_value) = bytes.checked_div(count) else { return };

        let in_time = size_within(self.page_time, count, self.started.elapsed());
        let small_page_bytes = (SLOW_BYTES_PER_SECOND * self.page_time.as_secs_f64()) as usize;
        let small = self.safe_size.min(small_page_bytes / (bytes_per_value + OVERHEAD_BYTES));

        let fitting = in_time.max(small).min(REPLY_BYTES / bytes_per_value.max(1));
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

        self.shrink();
        Ok(())
    }

    /// Records that the page may have failed because it was too large.
    pub(crate) fn shrink(&mut self) {
        if self.size > 1 {
            self.safe_size = self.safe_size.min(self.size / 2);
        }
        self.size = 1;
        self.growth = CAUTIOUS_GROWTH;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::backend_error::BackendErrorKind;

    const TIMEOUT: Duration = Duration::from_secs(4);

    fn sizer(first_size: usize, max_size: usize) -> PageSizer {
        PageSizer::new(first_size, max_size, TIMEOUT)
    }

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

        assert_eq!(read(&mut sizer(1, 1024), 100, latency).await, [1, 16, 256, 1024, 1024]);
        assert_eq!(read(&mut sizer(1, 1024), 900_000, Duration::ZERO).await, [1; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_takes_a_quarter_of_the_request_timeout() {
        for (timeout_millis, size) in [(500, 125), (2_000, 500)] {
            let mut sizer = PageSizer::new(128, 1024, Duration::from_millis(timeout_millis));

            assert_eq!(read(&mut sizer, 1_000, Duration::ZERO).await[4], size);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pages_stay_below_a_size_that_has_failed() {
        let mut sizer = sizer(16, 1024);

        assert!(fail(&mut sizer, BackendErrorKind::Indeterminate));

        assert_eq!(read(&mut sizer, 100, Duration::from_secs(2)).await, [1, 2, 4, 8, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn pages_grow_back_after_a_pause() {
        let mut sizer = sizer(16, 16);
        read(&mut sizer, 100, Duration::ZERO).await;

        let retries = [(); 4].map(|()| fail(&mut sizer, BackendErrorKind::Indeterminate));

        assert_eq!(retries, [true; 4]);
        assert_eq!(read(&mut sizer, 100, Duration::ZERO).await, [1, 2, 4, 8, 16]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_or_a_refusal_is_reported() {
        let retries =
            |sizer: &mut PageSizer| (0..).take_while(|_| fail(sizer, BackendErrorKind::Unavailable)).count();
        let mut after_success = sizer(1, 16);
        read(&mut after_success, 100, Duration::ZERO).await;

        assert_eq!(retries(&mut sizer(1, 16)), 0);
        assert_eq!(retries(&mut sizer(16, 16)), 1);
        assert_eq!(retries(&mut after_success), MAX_FAILURES - 1);
        assert!(!fail(&mut sizer(16, 16), BackendErrorKind::PermissionDenied));
    }
}
