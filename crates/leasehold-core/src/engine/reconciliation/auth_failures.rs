//! How a live session tolerates authentication failures.
//!
//! The credentials were valid when the session opened, so a later failure usually means that they
//! are being rotated and have been updated in only one place so far: the service or the credential
//! file. We treat the failure as transient for one TTL, during which callers retry. After that they
//! get the error, so that nobody waits forever.

use std::time::Duration;

use tokio::time::Instant;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::sync::Mutex;

/// Longer than the delay between a caller's retries, even with a short TTL.
const MIN_GAP: Duration = Duration::from_secs(5);

pub(super) struct AuthFailures {
    ttl: Duration,
    series: Mutex<Option<Series>>,
}

/// When the first and last failures in a series occurred. A long gap starts a new series.
struct Series {
    first: Instant,
    last: Instant,
}

impl AuthFailures {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, series: Mutex::default() }
    }

    /// Turns an authentication failure into `Unavailable` during the first TTL of its series.
    pub(super) fn tolerate<T>(&self, result: Result<T, BackendError>) -> Result<T, BackendError> {
        let Err(error) = result else { return result };
        if !matches!(error.kind(), BackendErrorKind::Unauthenticated | BackendErrorKind::Untrusted) {
            return Err(error);
        }

        let now = Instant::now();
        let mut series = self.series.lock();
        let first = match &*series {
            Some(ongoing) if now - ongoing.last < self.ttl.max(MIN_GAP) => ongoing.first,
            _ => now,
        };
        *series = Some(Series { first, last: now });

        if now - first < self.ttl { Err(error.into_unavailable()) } else { Err(error) }
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn each_streak_of_auth_failures_is_tolerated_for_one_ttl() {
    use BackendErrorKind::{PermissionDenied, Unauthenticated, Unavailable};

    let auth_failures = AuthFailures::new(Duration::from_secs(10));
    let after = async |seconds, kind| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        auth_failures.tolerate::<()>(Err(BackendError::new(kind, "no"))).unwrap_err().kind()
    };

    assert_eq!(after(0, PermissionDenied).await, PermissionDenied);
    for (seconds, kind) in [(0, Unavailable), (9, Unavailable), (1, Unauthenticated), (10, Unavailable)] {
        assert_eq!(after(seconds, Unauthenticated).await, kind);
    }
}
