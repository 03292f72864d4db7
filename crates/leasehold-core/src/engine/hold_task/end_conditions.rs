//! The ways a hold can end that involve neither the guard nor the entry.

use std::sync::Arc;

use futures_util::future::OptionFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::contract::loss::LossReason;
use crate::contract::session_deadline::LivenessCell;
use crate::engine::Engine;
use crate::util::environment::sleep_until_deadline;

/// The session, the coordinator and the limits on which a hold depends.
pub(super) struct EndConditions {
    engine: Arc<Engine>,
    liveness: Arc<LivenessCell>,
    /// When the maximum hold time expires, or `None` if there is no limit or it overflows.
    max_hold_deadline: Option<Instant>,
    /// Cancelled if the grant fails verification. `None` if the grant isn't being verified.
    refuted: Option<CancellationToken>,
}

impl EndConditions {
    pub(super) fn new(
        engine: Arc<Engine>,
        liveness: Arc<LivenessCell>,
        max_hold_deadline: Option<Instant>,
    ) -> Self {
        Self { engine, liveness, max_hold_deadline, refuted: None }
    }

    /// Returns a token to cancel if the grant fails verification, which ends the hold.
    pub(super) fn add_refutation(&mut self) -> CancellationToken {
        self.refuted.insert(CancellationToken::new()).clone()
    }

    /// Waits until a condition ends the hold. Dropping the future has no effect.
    pub(super) async fn reached(&self) -> LossReason {
        let refuted = self.refuted.as_ref().map(CancellationToken::cancelled);
        tokio::select! {
            biased;
            reason = self.liveness.wait_loss_noticed() => reason,
            () = self.engine.abandon.cancelled() => LossReason::ShutDown,
            () = sleep_until_deadline(self.max_hold_deadline) => LossReason::MaxHoldPassed,
            Some(()) = OptionFuture::from(refuted) => LossReason::FalseGrant,
        }
    }
}
