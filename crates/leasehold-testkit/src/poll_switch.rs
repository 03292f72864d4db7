//! Simulates an application that stops polling a future.

use std::pin::pin;

use tokio::sync::watch;

/// A switch that stops a future from being polled, as if its runtime were blocked.
///
/// It works even when Tokio's clock is paused.
#[derive(Debug, Clone, Default)]
pub struct PollSwitch {
    is_stopped: watch::Sender<bool>,
}

impl PollSwitch {
    /// Stops polling the future.
    pub fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Resumes polling the future.
    pub fn resume(&self) {
        self.is_stopped.send_replace(false);
    }

    /// Runs `future` under the control of this switch. After you call `stop`, the future isn't
    /// polled until you call `resume`.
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
