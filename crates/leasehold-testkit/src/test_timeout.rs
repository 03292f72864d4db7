//! The timeout for expected events in tests.

use std::panic::Location;
use std::time::Duration;

use tokio::time::timeout;

/// The longest wait for an expected event. Generous, so that tests pass on a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for an expected event and returns its output.
///
/// # Panics
/// If the event does not happen within two minutes. The message names the line of the call.
///
/// # Cancel safety
/// Cancelling drops `event`.
#[track_caller]
pub fn soon<T>(event: impl Future<Output = T>) -> impl Future<Output = T> {
    within_test_timeout(Location::caller(), event)
}

pub(crate) async fn within_test_timeout<T>(
    what: impl std::fmt::Display,
    event: impl Future<Output = T>,
) -> T {
    timeout(TEST_TIMEOUT, event).await.unwrap_or_else(|_| panic!("{what}: timed out after {TEST_TIMEOUT:?}"))
}
