//! The task of a run: joins the group, joins again after each loss, and finally leaves.
//!
//! # Implementation
//!
//! 1. The task owns the membership, the [items' tasks](super::item_tasks) and the
//!    [health](super::health). All further state belongs to the [`Claimant`] of one membership.
//! 2. **A loss** revokes all items. The next membership is new, and has no claims.
//! 3. **A stop** drops the claimant or the join. The task revokes all items, and leaves the group
//!    at once, so the remaining members queue for its items. It returns when all work has ended.
//! 4. **An abort** aborts the items' tasks and drops the membership. The engine withdraws their
//!    entries.

use std::collections::BTreeSet;
use std::convert::Infallible;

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

    /// Takes part in the partition, until `stop` is cancelled or an error.
    pub(super) async fn run(mut self, stop: CancellationToken) -> Result<(), Error> {
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            Err(error) = self.keep_joining() => Err(error),
        };

        let (stopped, ()) = tokio::join!(self.run.tasks.stop(), leave(&self.group, self.membership));
        outcome.and(stopped)
    }

    async fn keep_joining(&mut self) -> Result<Infallible, Error> {
        loop {
            let claims = self.run.first_claims();
            let options = AcquireOptions::persistent("run", &AlwaysGranted, MEMBER_MODE, self.value.clone());
            let options = AcquireOptions { claims: Some(claims.encode().into()), ..options };
            let membership = self.membership.insert(self.group.acquire(options).await?);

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

    // The entry also ends with its session, so a blocked driver does not keep this task waiting.
    tokio::select! {
        biased;
        _ = membership.release() => {}
        () = group.coordinator().engine().wait_session_lost() => {}
    }
}
