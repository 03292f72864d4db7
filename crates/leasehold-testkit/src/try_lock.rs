//! Checks the result of a non-blocking attempt.

use leasehold_core::{Error, ErrorKind};

/// Returns `true` if a call such as `try_lock` failed with [`ErrorKind::Busy`].
///
/// If the call succeeded, this drops the guard and returns `false`.
///
/// # Panics
/// Panics on any other error, so that an outage is never mistaken for a busy or free lock.
#[track_caller]
#[must_use]
pub fn is_busy<G>(tried: Result<G, Error>) -> bool {
    match tried {
        Ok(_) => false,
        Err(error) if error.kind() == ErrorKind::Busy => true,
        Err(error) => panic!("expected a grant or a busy lock, got {error:?}"),
    }
}
