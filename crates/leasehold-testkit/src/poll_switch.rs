//! An application that stops polling a future.

use std::pin::pin;

use tokio::sync::watch;

/// A switch that stops the polls of a future, as a blocked runtime does. Works on paused time.
#[derive(Debug, Clone, Default)]
pub struct PollSwitch {
    is_stopped: watch::Sender<bool>,
}

impl PollSwitch {
    /// Stops the polls.
    pub fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Lets the polls go on.
    pub fn resume(&self) {
        self.is_stopped.send_replace(false);
    }

    /// Runs `future`, except while the polls are stopped.
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub async fn run<F: Future>(self, future: F) -> F::Output {
        let mut changes = self.is_stopped.subscribe();
        let mut future = pin!(future);
        loop {
            let is_stopped = *changes.borrow_and_update();
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                output = &mut future, if !is_stopped => return output,
            }
        }
    }
}
