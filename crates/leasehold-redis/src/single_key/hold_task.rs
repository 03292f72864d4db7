//! Renewal and release of a held key.
//!
//! # Implementation
//!
//! 1. The task renews the key until the lock is released or lost.
//! 2. To release the lock, the guard marks the liveness cell as ended and then sends a [`Removal`],
//!    with no await in between. This ensures that the task never waits on the channel forever after
//!    `Released`.
//! 3. After a missed deadline, the key may still exist, and a renewal in flight may extend it
//!    without a holder. To prevent that, the task removes the key.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::backend::{Liveness, LivenessCell, LossReason, keep_renewed, renewal_timeout};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::guard::{Removal, SingleKeyGuard};
use super::held::SingleKeyHeld;
use super::lock::SingleKeyLock;
use super::owner::{KeyOwner, RemoveOutcome};

pub(super) struct HoldTask {
    owner: KeyOwner,
    lock: SingleKeyLock,
    liveness: FailClosed,
    released: oneshot::Receiver<Removal>,
}

/// Ends the hold when the task is dropped.
struct FailClosed(Arc<LivenessCell>);

impl Drop for FailClosed {
    fn drop(&mut self) {
        self.0.end(LossReason::DriverGone);
    }
}

/// Starts holding a newly acquired key.
pub(super) fn begin(
    owner: KeyOwner,
    liveness: Arc<LivenessCell>,
    lock: SingleKeyLock,
) -> (SingleKeyGuard, HoldTask) {
    lock.client.deadlines.add(&liveness);

    let (release, released) = oneshot::channel();
    let held = SingleKeyHeld::new(lock.key.clone(), liveness.clone(), lock.client.deadlines.timer().clone());
    let guard = SingleKeyGuard::new(held, lock.client.withdrawals.clone(), release);
    (guard, HoldTask { owner, lock, liveness: FailClosed(liveness), released })
}

impl HoldTask {
    /// Renews the key until the lock is released or lost.
    pub(super) async fn run(mut self) {
        let ttl = self.owner.ttl();
        let FailClosed(liveness) = &self.liveness;
        let by_schedule = Notify::new();
        tokio::select! {
            _ = liveness.lost() => {}
            () = keep_renewed(liveness, ttl, renewal_timeout(ttl), &by_schedule, || self.owner.renew()) => {}
        }

        match liveness.current() {
            Liveness::Lost(LossReason::Released) => {
                let request = (&mut self.released).await;
                match request {
                    // The withdrawal lasts until the removal finishes, so that a local `try_lock`
                    // waits.
                    Ok((_withdrawal, reply)) => self.remove(reply).await,
                    Err(_) => self.remove(None).await,
                }
            }
            Liveness::Lost(LossReason::EntryRemoved) => {}
            _ => self.owner.clean_up().await,
        }
    }

    /// Removes the key. Replies when done, or after the request timeout.
    async fn remove(&self, reply: Option<oneshot::Sender<RemoveOutcome>>) {
        let mut removal = pin!(self.owner.remove());
        let in_time = timeout(self.lock.client.connection.request_timeout(), &mut removal).await;
        let is_done = in_time.is_ok();

        if let Some(reply) = reply {
            // The caller may have been cancelled.
            let _ = reply.send(in_time.unwrap_or(RemoveOutcome::Unknown));
        }

        if !is_done {
            removal.await;
        }
        self.lock.local_waiters.released.notify_one();
    }
}
