//! Runs an election or schedule loop whose closure blocks.

use std::pin::pin;
use std::thread;
use std::time::Duration;

use leasehold_core::{CancellationToken, Error};

use super::wait::{wait, wait_for};

/// Runs a loop on this thread. A second thread waits for `shutdown` and then cancels the loop's
/// `stop` token.
#[track_caller]
pub(super) fn wait_for_loop(
    shutdown: impl Future + Send,
    stop: &CancellationToken,
    running: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let mut shutdown = pin!(shutdown);
    let first_poll = wait_for(shutdown.as_mut(), Duration::ZERO);
    if first_poll.is_some() {
        return Ok(());
    }

    // Whichever thread finishes first stops the other through `stop`, even if it panics.
    thread::scope(|scope| {
        scope.spawn(|| {
            let _stop_the_loop = stop.drop_guard_ref();
            wait(stop.run_until_cancelled(shutdown));
        });

        let _stop_the_thread = stop.drop_guard_ref();
        wait(running)
    })
}
