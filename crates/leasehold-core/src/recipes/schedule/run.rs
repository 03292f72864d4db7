//! The arguments of a schedule's closures.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use super::state::SkippedRange;
use crate::engine::held::Held;

/// An attempt of an occurrence, passed to the work. Dereferences to its [`Held`].
#[derive(Debug, Clone)]
pub struct Run {
    pub(super) due: SystemTime,
    pub(super) attempt: u32,
    pub(super) is_requested: bool,
    pub(super) held: Held,
    pub(super) has_failed: Arc<AtomicBool>,
}

impl Run {
    /// Returns the due time, which names the occurrence: it is the same in all attempts.
    ///
    /// Select the run's data by this time, because the run may be late. The due time of an extra
    /// occurrence from [`Admin::run_now`](crate::admin::Admin::run_now) is its first start.
    pub fn due(&self) -> SystemTime {
        self.due
    }

    /// Returns the number of the attempt, from 1. After a stop, the same number starts again.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns `true` if [`Admin::run_now`](crate::admin::Admin::run_now) has started this attempt.
    pub fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Returns the hold, with its fencing token. The hold ends when the work returns.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Makes the work's error spend the attempt even after a stop request. For the `leasehold`
    /// command, which knows whether the request has reached its job.
    #[doc(hidden)]
    pub fn mark_failed(&self) {
        self.has_failed.store(true, Ordering::SeqCst);
    }
}

impl Deref for Run {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

/// A range of occurrences that a schedule has skipped.
///
/// The first occurrence may have had attempts before a newer occurrence replaced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The due time of the first skipped occurrence.
    pub first: SystemTime,
    /// The due time of the last skipped occurrence. Equals `first` for a single occurrence.
    pub last: SystemTime,
}

impl From<SkippedRange> for Skipped {
    fn from(range: SkippedRange) -> Self {
        Self { first: range.first.into(), last: range.last.into() }
    }
}
