//! The guard's side of a hold, and its commands to the task.
//!
//! # Implementation
//!
//! 1. **The guard sends commands** through the channel in its [`Grant`]. Commands run in order, so
//!    a change never starts after a later release. A closed channel means that the guard was
//!    dropped.
//! 2. **Once sent, a command runs** even if the future waiting for its reply is dropped. A change
//!    is only discarded if the hold ends.
//! 3. **We can't use tokio's channel.** Each command contains the sender for its reply. When the
//!    task is dropped, the queued commands must be dropped too, because the closed reply channel
//!    tells the guard to stop waiting. If a send races with dropping the receiver, tokio's channel
//!    keeps the command while a sender exists. The guard is that sender, so it would wait forever.
//! 4. **A release waits at most until the deadline**, even if the driver is blocked. Work that
//!    returns at its early warning would otherwise never get back to its caller.

use std::sync::Arc;

use futures_channel::mpsc;
use tokio::sync::oneshot;

use super::granted_entry::{ChangeError, EntryPatch};
use crate::contract::loss::LossReason;
use crate::engine::held::{Held, HoldState};
use crate::engine::queue_entry::ReleaseOutcome;
use crate::error::Error;

/// The guard's side of a hold. Dropping it releases the lock.
pub(crate) struct Grant {
    held: Held,
    commands: mpsc::UnboundedSender<HoldCommand>,
}

/// A command from the guard to the hold task.
pub(super) enum HoldCommand {
    Release(ReleaseReply),
    /// Boxed, because every hold's channel allocates space for a command, and changes are rare.
    Change(Box<EntryPatch>, ChangeReply),
}

pub(super) type ReleaseReply = oneshot::Sender<ReleaseOutcome>;
pub(super) type ChangeReply = oneshot::Sender<Result<(), ChangeError>>;

impl Grant {
    /// Returns the grant, and the task's end of its channel.
    pub(super) fn new(state: Arc<HoldState>) -> (Self, mpsc::UnboundedReceiver<HoldCommand>) {
        let (commands, receiver) = mpsc::unbounded();
        (Self { held: Held::new(state), commands }, receiver)
    }

    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    /// Records that the application received the grant, which enables the minimum hold time. A
    /// grant stays undelivered if the caller is gone or a larger acquisition fails.
    pub(crate) fn mark_delivered(&self) {
        self.held.state().mark_delivered();
    }

    /// Releases the lock and waits for the service's confirmation.
    pub(crate) async fn release(self) -> Result<(), Error> {
        let state = self.held.state();
        // `end` keeps the first reason, so a loss between the two calls is still reported.
        let reason = match state.end_reason() {
            Some(reason) => reason,
            None => state.end(LossReason::Released),
        };
        if reason != LossReason::Released {
            return Err(state.error("release", reason));
        }

        let (reply, outcome) = oneshot::channel();
        self.send(HoldCommand::Release(reply));
        let outcome = tokio::select! {
            biased;
            outcome = outcome => outcome,
            cause = state.wait_deadline_passed() => return Err(state.unconfirmed_release_error(Some(cause))),
        };

        match outcome {
            Ok(ReleaseOutcome::Done) => Ok(()),
            Ok(ReleaseOutcome::Lost(reason)) => Err(state.error("release", reason)),
            Ok(ReleaseOutcome::Unknown(cause)) => Err(state.unconfirmed_release_error(cause)),
            // The driver's runtime is gone.
            Err(_) => Err(state.unconfirmed_release_error(None)),
        }
    }

    /// Changes the entry. Waits until the service confirms the change or the hold ends.
    pub(crate) async fn change(&self, operation: &'static str, patch: EntryPatch) -> Result<(), Error> {
        let state = self.held.state();
        if let Some(reason) = state.end_reason() {
            return Err(state.error(operation, reason));
        }

        let (reply, outcome) = oneshot::channel();
        self.send(HoldCommand::Change(Box::new(patch), reply));

        match outcome.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(ChangeError::HoldEnded(reason))) => Err(state.error(operation, reason)),
            Ok(Err(ChangeError::Refused(error))) => {
                Err(state.add_context(Error::from_backend(operation, Arc::new(error))))
            }
            Err(_) => Err(state.error(operation, state.end_reason().unwrap_or(LossReason::DriverGone))),
        }
    }

    /// Sends a command. If the task has ended, drops the command, which closes its reply channel.
    fn send(&self, command: HoldCommand) {
        let _ = self.commands.unbounded_send(command);
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        let state = self.held.state();
        state.mark_leaving();

        // Check first, so a passed deadline is recorded as a loss and not as a release.
        if state.end_reason().is_none() {
            state.end(LossReason::Released);
        }
    }
}
