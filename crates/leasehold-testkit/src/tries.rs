//! The outcome of a try.

use leasehold_core::{Error, ErrorKind};

/// Returns `true` if a try has failed with [`ErrorKind::Busy`], and `false` if it has succeeded.
/// Drops the guard.
///
/// # Panics
/// On any further error, so that an outage never passes for a busy or a free lock.
#[track_caller]
#[must_use]
pub fn is_busy<G>(tried: Result<G, Error>) -> bool {
    match tried {
        Ok(_) => false,
        Err(error) if error.kind() == ErrorKind::Busy => true,
        Err(error) => panic!("expected a grant or a busy lock, got {error:?}"),
    }
}
