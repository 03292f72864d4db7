//! The member's task, which joins the group, rejoins whenever the membership is lost, and finally
//! leaves.
//!
//! # Implementation
//!
//! 1. The task owns the membership, the [item tasks](super::item_tasks) and the [health
//!    state](super::health). All other state belongs to the current membership's [`Claimant`].
//! 2. **Losing the membership** revokes all items. The member rejoins as a newcomer with no claims.
//!    Even if this task is blocked, the driver [cancels](super::while_member) the acquisitions.
//! 3. **A stop request** drops the claimant or the pending join. The task revokes all items and
//!    leaves the group immediately, so that the other members can queue for them. It returns once
//!    all work has finished.
//! 4. **Aborting the task** aborts the item tasks and drops the membership. The engine withdraws
//!    their entries.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::claimant::{Claimant, RunState};
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::engine::acquisition::AcquireOptions;
use crate::error::Error;
use crate::recipes::group::MEMBER_MODE;
use crate::rules::AlwaysGranted;

pub(super) struct Member {
    group: KeyHandle,
    /// The application's value in the entry.
    value: Bytes,
    run: RunState,
    membership: Option<HeldGuard>,
}

impl Member {
    pub(super) fn new(group: KeyHandle, value: Bytes, run: RunState) -> Self {
        Self { group, value, run, membership: None }
    }

    /// Takes part in the partition until `stop` is cancelled or an error occurs.
    pub(super) async fn run(mut self, stop: CancellationToken) -> Result<(), Error> {
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            Err(error) = self.keep_joining() => Err(error),
        };

        let (stopped, ()) = tokio::join!(self.run.tasks.stop(), leave(&self.group, self.membership));
        outcome.and(stopped)
    }

    async fn keep_joining(&mut self) -> Result<!, Error> {
        loop {
            let claims = self.run.first_claims();
            let options = AcquireOptions::persistent("run", &AlwaysGranted, MEMBER_MODE, self.value.clone());
            let options = AcquireOptions { claims: Some(claims.encode().into()), ..options };
            let membership = self.membership.insert(self.group.acquire(options).await?);
            self.run.tasks.set_membership(membership.held().clone());

            let claimant = Claimant::new(&self.group, membership, claims, &mut self.run)?;
            tokio::select! {
                biased;
                _ = membership.lost() => {}
                Err(error) = claimant.run() => return Err(error),
            }

            self.membership = None;
            self.run.tasks.reconcile(BTreeSet::new());
        }
    }
}

/// Leaves the group. Ignores errors, because only releasing the items matters.
async fn leave(group: &KeyHandle, membership: Option<HeldGuard>) {
    let Some(membership) = membership else { return };

    // The entry expires with its session anyway, so don't keep waiting for a blocked driver.
    tokio::select! {
        biased;
        _ = membership.release() => {}
        () = group.coordinator().engine().wait_session_lost() => {}
    }
}
