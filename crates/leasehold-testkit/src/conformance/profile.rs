//! The choice of cases for one of leasehold's own backends.

use super::plan::Sample;
use super::skip_reasons::SkipReasons;

/// Selects the cases that run on a backend. The public entry points use the default.
#[derive(Debug, Clone, Copy)]
pub struct Profile {
    /// The behaviours that don't apply to the backend.
    pub skip_reasons: SkipReasons,
    /// The cases to run outside the nightly tests.
    pub sample: Sample,
}

impl Default for Profile {
    fn default() -> Self {
        Self { skip_reasons: &[], sample: Sample::Rotating { offset: 0 } }
    }
}
