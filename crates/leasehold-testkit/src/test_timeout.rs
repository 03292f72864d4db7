//! How long a test waits.

use std::panic::Location;
use std::time::Duration;

use tokio::time::timeout;

/// The time after which an event that must come is taken for lost. It is long, so that a busy machine fails no test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for an event that must come.
///
/// # Panics
/// With the line of the call, if the event has not come within two minutes.
///
/// # Cancel safety
/// Dropping it drops the future.
#[track_caller]
pub fn soon<T>(event: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        timeout(TEST_TIMEOUT, event)
            .await
            .unwrap_or_else(|_| panic!("{caller}: nothing within {TEST_TIMEOUT:?}"))
    }
}
