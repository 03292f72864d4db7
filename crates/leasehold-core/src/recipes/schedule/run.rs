//! The arguments passed to a schedule's closures.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use super::state::SkippedRange;
use crate::engine::held::Held;

/// One attempt at an occurrence, as passed to your closure.
///
/// This type dereferences to [`Held`].
#[derive(Debug, Clone)]
pub struct Run {
    pub(super) due: SystemTime,
    pub(super) attempt: u32,
    pub(super) is_requested: bool,
    pub(super) held: Held,
    pub(super) has_failed: Arc<AtomicBool>,
}

impl Run {
    /// Returns the due time, which identifies the occurrence and is the same for every attempt.
    ///
    /// Since a run can start late, use this rather than the current time to decide which data to
    /// process. For an extra occurrence triggered by
    /// [`Admin::run_now`](crate::admin::Admin::run_now), the due time is when the first attempt
    /// started.
    pub fn due(&self) -> SystemTime {
        self.due
    }

    /// Returns the attempt number, starting at 1.
    ///
    /// Stopping and restarting a run doesn't change its attempt number.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns `true` if this attempt was triggered by
    /// [`Admin::run_now`](crate::admin::Admin::run_now).
    pub fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Returns this run's [`Held`], which carries the fencing token. The `Held` becomes invalid
    /// when your closure returns.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Marks the run as failed: if it returns an error, it uses up its attempt even if it was asked
    /// to stop. This is for the CLI, which knows whether the stop request actually reached its job.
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
/// The first occurrence in the range may already have been attempted before a newer occurrence
/// superseded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The due time of the first skipped occurrence.
    pub first: SystemTime,
    /// The due time of the last skipped occurrence, which equals `first` if only one was skipped.
    pub last: SystemTime,
}

impl From<SkippedRange> for Skipped {
    fn from(range: SkippedRange) -> Self {
        Self { first: range.first.into(), last: range.last.into() }
    }
}
