//! The timeout for expected events in tests.

use std::cell::RefCell;
use std::panic::Location;
use std::time::Duration;

use tokio::time::timeout;

/// How long a test waits for an expected event.
///
/// The limit is generous so that tests still pass on a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the `event` future to complete and returns its output.
///
/// # Panics
/// Panics if the event does not happen within two minutes. The message includes the caller's line
/// number.
///
/// # Cancel safety
/// Cancelling this call drops `event`.
#[track_caller]
pub fn soon<T>(event: impl Future<Output = T>) -> impl Future<Output = T> {
    within_test_timeout("an expected event", event)
}

/// Like [`soon`], but the message also describes the event.
#[track_caller]
pub(crate) fn within_test_timeout<F: Future>(
    what: &str,
    event: F,
) -> impl Future<Output = F::Output> + use<F> {
    let description = format!("{what} ({})", Location::caller());

    async move {
        LAST_WAIT.set(Some(description.clone()));

        let outcome = timeout(TEST_TIMEOUT, event).await;
        outcome.unwrap_or_else(|_| panic!("timed out after {TEST_TIMEOUT:?} waiting for: {description}"))
    }
}

thread_local! {
    static LAST_WAIT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the event that this thread most recently started to wait for, and forgets it.
pub(crate) fn take_last_wait() -> Option<String> {
    LAST_WAIT.take()
}
