//! Statistics for the acquisitions through a handle.
//!
//! # Implementation
//!
//! 1. Histogram buckets are log-linear in microseconds. Each power of two has [`SUB_BUCKETS`]
//!    buckets of equal width. Values below `SUB_BUCKETS` have a bucket each. So a bucket's width is
//!    at most an eighth of its minimum, or a microsecond.
//! 2. Times above [`MAX_MICROS`] go into the last bucket. The maximum is stored exactly.
//! 3. The recorder is a fixed array of atomics, so tasks record without blocking. A snapshot may
//!    miss concurrent updates.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::contract::session_deadline::LossReason;

/// The outcomes, wait times and hold times of the acquisitions through a handle and its clones.
///
/// The statistics are local to this process, and start at zero for each new handle from the
/// coordinator. An acquisition is counted when it ends: as acquired (in [`waits`](Stats::waits)),
/// contended, timed out, cancelled or failed. A hold is also counted when it ends.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Tries that found the lock busy.
    pub contended: u64,
    /// Acquisitions that timed out while waiting in the queue.
    pub timed_out: u64,
    /// Acquisitions dropped before the grant. A drop at the moment of the grant may count as
    /// acquired and released.
    pub cancelled: u64,
    /// Acquisitions that ended with an error.
    pub failed: u64,
    /// Holds that ended without a release or drop of the guard.
    pub losses: u64,
    /// The times from the call to the grant.
    pub waits: Histogram,
    /// The times from the grant to the release, drop or loss. Excludes any remaining minimum hold.
    pub holds: Histogram,
}

impl Stats {
    /// Returns the number of granted acquisitions.
    pub fn acquisitions(&self) -> u64 {
        self.waits.count()
    }

    /// Adds the statistics of another handle or process.
    pub fn merge(&mut self, other: &Stats) {
        self.contended += other.contended;
        self.timed_out += other.timed_out;
        self.cancelled += other.cancelled;
        self.failed += other.failed;
        self.losses += other.losses;
        self.waits.merge(&other.waits);
        self.holds.merge(&other.holds);
    }
}

/// The outcome of an acquisition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireOutcome {
    /// Granted after this wait.
    Acquired(Duration),
    /// A try found the lock busy.
    Contended,
    /// The lock stayed busy until the timeout.
    TimedOut,
    /// The caller dropped the future.
    Cancelled,
    Failed,
}

/// The counters for a handle and its clones.
#[derive(Debug, Default)]
pub(crate) struct StatsRecorder {
    contended: AtomicU64,
    timed_out: AtomicU64,
    cancelled: AtomicU64,
    failed: AtomicU64,
    losses: AtomicU64,
    waits: TimeRecorder,
    holds: TimeRecorder,
}

impl StatsRecorder {
    /// Counts an acquisition. Call this only from [`Reporter`](crate::observability::Reporter), so
    /// statistics, metrics and events agree. The exception is the turns of a
    /// [cohort](crate::recipes::cohort), which appear only in the statistics.
    pub(crate) fn record_acquisition(&self, outcome: AcquireOutcome) {
        let counter = match outcome {
            AcquireOutcome::Acquired(waited) => return self.waits.record(waited),
            AcquireOutcome::Contended => &self.contended,
            AcquireOutcome::TimedOut => &self.timed_out,
            AcquireOutcome::Cancelled => &self.cancelled,
            AcquireOutcome::Failed => &self.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a hold, with the same restriction as [`StatsRecorder::record_acquisition`].
    pub(crate) fn record_hold(&self, held: Duration, reason: LossReason) {
        if reason != LossReason::Released {
            self.losses.fetch_add(1, Ordering::Relaxed);
        }
        self.holds.record(held);
    }

    pub(crate) fn snapshot(&self) -> Stats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            contended: count(&self.contended),
            timed_out: count(&self.timed_out),
            cancelled: count(&self.cancelled),
            failed: count(&self.failed),
            losses: count(&self.losses),
            waits: self.waits.snapshot(),
            holds: self.holds.snapshot(),
        }
    }
}

/// The base-2 logarithm of the number of buckets per power of two.
const SUB_BUCKET_BITS: u32 = 3;
const SUB_BUCKETS: u64 = 1 << SUB_BUCKET_BITS;

/// The histogram's range in bits of microseconds (12.7 days).
const BITS: u32 = 40;
const MAX_MICROS: u64 = (1 << BITS) - 1;

const BUCKETS: usize = bucket_of(MAX_MICROS) + 1;

/// Returns the bucket for a time in microseconds.
const fn bucket_of(micros: u64) -> usize {
    let micros = if micros > MAX_MICROS { MAX_MICROS } else { micros };
    if micros < SUB_BUCKETS {
        return micros as usize;
    }
    let shift = micros.ilog2() - SUB_BUCKET_BITS;
    // The leading bit of the shifted value adds another `SUB_BUCKETS` to the index.
    (shift as u64 * SUB_BUCKETS + (micros >> shift)) as usize
}

/// Returns a bucket's minimum in microseconds.
const fn bucket_min(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < 2 * SUB_BUCKETS {
        return bucket;
    }
    let shift = bucket / SUB_BUCKETS - 1;
    (bucket % SUB_BUCKETS + SUB_BUCKETS) << shift
}

/// Returns a bucket's maximum in whole microseconds.
const fn bucket_max(bucket: usize) -> u64 {
    if bucket + 1 < BUCKETS { bucket_min(bucket + 1) - 1 } else { MAX_MICROS }
}

/// A histogram recorder. Allocates about 2.5 kB on first use.
#[derive(Debug, Default)]
pub(crate) struct TimeRecorder(OnceLock<Box<Atomics>>);

#[derive(Debug)]
struct Atomics {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
    max: AtomicU64,
}

impl TimeRecorder {
    pub(crate) fn record(&self, time: Duration) {
        let atomics = self.0.get_or_init(|| {
            let counts = std::array::from_fn(|_| AtomicU64::new(0));
            Box::new(Atomics { counts, sum: AtomicU64::new(0), max: AtomicU64::new(0) })
        });
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        atomics.sum.fetch_add(micros, Ordering::Relaxed);
        atomics.max.fetch_max(micros, Ordering::Relaxed);
        // Written last and read first, so a snapshot's maximum covers every counted time.
        atomics.counts[bucket_of(micros)].fetch_add(1, Ordering::Release);
    }

    pub(crate) fn snapshot(&self) -> Histogram {
        let Some(atomics) = self.0.get() else { return Histogram::default() };
        let counts: Vec<_> = atomics.counts.iter().map(|count| count.load(Ordering::Acquire)).collect();
        let (sum, max) = (atomics.sum.load(Ordering::Relaxed), atomics.max.load(Ordering::Relaxed));
        Histogram { counts, sum, max }
    }
}

/// A snapshot of a histogram of durations.
///
/// A bucket's width is at most an eighth of its values, or a microsecond. So a
/// [`quantile`](Histogram::quantile) is at most 12.5 % (or a microsecond) too high, and never below
/// the true value in whole microseconds. Only [`max`](Histogram::max) distinguishes durations of
/// 12.7 days or more.
///
/// All histograms have the same buckets, so they can be [merged](Histogram::merge) across handles
/// and processes.
#[derive(Clone, Default)]
pub struct Histogram {
    /// Empty if nothing was recorded.
    counts: Vec<u64>,
    sum: u64,
    max: u64,
}

/// A non-empty bucket of a [`Histogram`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bucket {
    /// The inclusive lower bound.
    pub min: Duration,
    /// The inclusive upper bound, in whole microseconds.
    pub max: Duration,
    /// The number of durations in the bucket.
    pub count: u64,
}

impl Histogram {
    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the maximum, exact to the microsecond, or zero if empty.
    pub fn max(&self) -> Duration {
        Duration::from_micros(self.max)
    }

    /// Returns the mean, or zero if empty.
    pub fn mean(&self) -> Duration {
        Duration::from_micros(self.sum.checked_div(self.count()).unwrap_or_default())
    }

    /// Returns a quantile: for example, 0.99 gives the 99th percentile. Returns `None` if the
    /// histogram is empty or `share` is not in `0.0..=1.0`.
    ///
    /// See [`Histogram`] for the precision.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        if !(0.0..=1.0).contains(&share) {
            return None;
        }
        let rank = ((self.count() as f64 * share).ceil() as u64).max(1);
        let mut below = 0;
        let bucket = self.counts.iter().position(|count| {
            below += count;
            below >= rank
        })?;
        // The last bucket is bounded only by the maximum.
        let greatest = if bucket + 1 < BUCKETS { bucket_max(bucket).min(self.max) } else { self.max };
        Some(Duration::from_micros(greatest))
    }

    /// Returns the median, or zero if empty.
    pub fn p50(&self) -> Duration {
        self.quantile(0.5).unwrap_or_default()
    }

    /// Returns the 90th percentile, or zero if empty.
    pub fn p90(&self) -> Duration {
        self.quantile(0.9).unwrap_or_default()
    }

    /// Returns the 99th percentile, or zero if empty.
    pub fn p99(&self) -> Duration {
        self.quantile(0.99).unwrap_or_default()
    }

    /// Returns the non-empty buckets in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = Bucket> + '_ {
        self.counts.iter().enumerate().filter(|(_, count)| **count > 0).map(|(bucket, count)| Bucket {
            min: Duration::from_micros(bucket_min(bucket)),
            max: Duration::from_micros(if bucket + 1 < BUCKETS { bucket_max(bucket) } else { self.max }),
            count: *count,
        })
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Histogram) {
        if self.counts.is_empty() {
            self.counts.clone_from(&other.counts);
        } else {
            self.counts.iter_mut().zip(&other.counts).for_each(|(count, more)| *count += more);
        }
        self.sum = self.sum.saturating_add(other.sum);
        self.max = self.max.max(other.max);
    }
}

impl std::fmt::Debug for Histogram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Histogram")
            .field("count", &self.count())
            .field("p50", &self.p50())
            .field("p90", &self.p90())
            .field("p99", &self.p99())
            .field("max", &self.max())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns values around every power of two, also beyond the histogram's range.
    fn samples() -> Vec<u64> {
        let powers = (0..64).map(|bits| 1_u64 << bits);
        let near =
            powers.flat_map(|power| [power - 1, power, power + 1, power + power / 3, power + power / 8]);
        let mut samples: Vec<_> = near.chain(0..5_000).collect();
        samples.sort_unstable();
        samples.dedup();
        samples
    }

    #[test]
    fn buckets_join_without_gaps_and_are_narrow() {
        assert_eq!(bucket_min(0), 0);
        for bucket in 0..BUCKETS - 1 {
            let (least, greatest) = (bucket_min(bucket), bucket_max(bucket));
            assert!(least <= greatest && greatest + 1 == bucket_min(bucket + 1), "{bucket}");
            assert_eq!((bucket_of(least), bucket_of(greatest)), (bucket, bucket));
            assert!(greatest - least <= least / SUB_BUCKETS, "{least}..={greatest}");
        }
        assert_eq!((bucket_of(MAX_MICROS), bucket_of(u64::MAX)), (BUCKETS - 1, BUCKETS - 1));
    }

    #[test]
    fn a_quantile_is_at_most_an_eighth_above_the_truth() {
        let recorder = TimeRecorder::default();
        let samples: Vec<_> = samples().into_iter().filter(|micros| *micros <= MAX_MICROS).collect();
        for micros in &samples {
            recorder.record(Duration::from_micros(*micros));
        }
        let histogram = recorder.snapshot();
        assert_eq!(histogram.count(), samples.len() as u64);
        for step in 0..=1_000 {
            let share = f64::from(step) / 1_000.0;
            let rank = ((samples.len() as f64 * share).ceil() as usize).max(1);
            let truth = samples[rank - 1];
            let said = histogram.quantile(share).unwrap().as_micros() as u64;
            assert!(said >= truth && said - truth <= truth / SUB_BUCKETS, "{said} for {truth} at {share}");
        }
        assert_eq!(histogram.quantile(1.0), Some(histogram.max()));
        let counted: u64 = histogram.buckets().map(|bucket| bucket.count).sum();
        assert_eq!(counted, histogram.count());
    }

    #[test]
    fn histogram_handles_extreme_times_and_invalid_quantiles() {
        let nothing = TimeRecorder::default().snapshot();
        assert_eq!((nothing.count(), nothing.quantile(0.5), nothing.mean()), (0, None, Duration::ZERO));
        assert_eq!(
            (nothing.p50(), nothing.max(), nothing.buckets().count()),
            (Duration::ZERO, Duration::ZERO, 0)
        );
        let recorder = TimeRecorder::default();
        recorder.record(Duration::MAX);
        recorder.record(Duration::from_nanos(999));
        let histogram = recorder.snapshot();
        assert_eq!(histogram.max(), Duration::from_micros(u64::MAX));
        assert_eq!(histogram.quantile(1.0), Some(histogram.max()));
        assert_eq!(histogram.quantile(0.0), Some(Duration::ZERO));
        for share in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert_eq!(histogram.quantile(share), None, "{share}");
        }
    }

    #[test]
    fn merged_histograms_count_like_one() {
        let (one, other, both) = (TimeRecorder::default(), TimeRecorder::default(), TimeRecorder::default());
        for (nth, micros) in samples().into_iter().filter(|micros| *micros < 1 << 50).enumerate() {
            let time = Duration::from_micros(micros);
            if nth % 3 == 0 {
                one.record(time)
            } else {
                other.record(time)
            }
            both.record(time);
        }
        let mut merged = Histogram::default();
        merged.merge(&one.snapshot());
        merged.merge(&other.snapshot());
        merged.merge(&Histogram::default());
        let both = both.snapshot();
        assert_eq!(merged.buckets().collect::<Vec<_>>(), both.buckets().collect::<Vec<_>>());
        assert_eq!((merged.mean(), merged.max()), (both.mean(), both.max()));
    }

    #[test]
    fn threads_lose_no_count() {
        let recorder = TimeRecorder::default();
        std::thread::scope(|scope| {
            for thread in 0..4_u64 {
                let recorder = &recorder;
                scope.spawn(move || {
                    (0..10_000).for_each(|nth| recorder.record(Duration::from_micros(nth * thread)));
                });
            }
        });
        let histogram = recorder.snapshot();
        assert_eq!((histogram.count(), histogram.max()), (40_000, Duration::from_micros(9_999 * 3)));
    }
}
