//! Stopping a loop's work: the stop request and the grace period that follows it.
//!
//! # Implementation
//!
//! 1. **The hold's cancellation token is a child of the loop's token**, so stopping the loop
//!    cancels it immediately, without involving a task. A release request also cancels it.
//! 2. **The grace period starts when the token is cancelled.** The hold's task runs the timer, so
//!    the period ends even if the application never polls its work again.
//! 3. The state survives when the waiting future is dropped, so other events during the hold don't
//!    restart the period.
//! 4. A loop with a timer of its own can [end the period](StopPolicy::give_up) earlier.
//! 5. A loop that isn't running any work doesn't need a grace period, and can [end the
//!    hold](StopPolicy::not_polled) without a stop request.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::contract::loss::LossReason;
use crate::engine::held::HoldState;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// How a loop stops its work.
#[derive(Clone)]
pub(crate) struct StopPolicy {
    /// Asks the work to stop. Must be a descendant of the engine's `draining`.
    pub(crate) request: CancellationToken,
    /// The time from a stop request to the end of the hold. `Duration::MAX` is unlimited.
    pub(crate) grace: Duration,
    /// Ends the grace period immediately.
    pub(crate) give_up: CancellationToken,
    /// Ends the hold and frees the lock immediately. No work may be running.
    pub(crate) not_polled: CancellationToken,
}

impl StopPolicy {
    pub(crate) fn new(request: CancellationToken, grace: Duration) -> Self {
        Self { request, grace, give_up: CancellationToken::new(), not_polled: CancellationToken::new() }
    }
}

/// The grace period of a hold.
pub(super) struct Grace {
    period: Period,
    give_up: CancellationToken,
    not_polled: CancellationToken,
}

enum Period {
    /// No stop has been requested.
    NotBegun(Duration),
    /// `None` is unlimited.
    Until(Option<Instant>),
}

impl Grace {
    pub(super) fn new(policy: &StopPolicy) -> Self {
        Self {
            period: Period::NotBegun(policy.grace),
            give_up: policy.give_up.clone(),
            not_polled: policy.not_polled.clone(),
        }
    }

    /// Waits until the policy ends the hold.
    pub(super) async fn wait_loss(&mut self, state: &HoldState) -> LossReason {
        let not_polled = self.not_polled.clone();
        tokio::select! {
            biased;
            () = not_polled.cancelled() => LossReason::NotPolled,
            () = self.wait_passed(state) => LossReason::GracePassed,
        }
    }

    /// Waits for a stop request, and then until the period has passed.
    async fn wait_passed(&mut self, state: &HoldState) {
        let end = match self.period {
            Period::Until(end) => end,
            Period::NotBegun(period) => {
                state.stop_token().cancelled().await;

                let end = deadline_after(Instant::now(), period);
                self.period = Period::Until(end);
                end
            }
        };

        self.give_up.run_until_cancelled(sleep_until_deadline(end)).await;
    }
}
