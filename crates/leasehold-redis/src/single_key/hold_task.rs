//! How a key is kept, and given up.
//!
//! # Implementation
//!
//! The task of a hold renews the key until the guard gives it up or it is lost. The guard ends the liveness and then
//! says whom to tell, or closes the channel, in the same breath; so an end as `Released` is followed by one of the two,
//! whichever the task hears first.
//!
//! A key that was lost by the deadline may still be there, and a renewal may be on its way that prolongs it, held by
//! nobody; so it is undone.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::{Liveness, LivenessCell, LossReason, keep_renewed, renewal_timeout};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::guard::SingleKeyGuard;
use super::lock::SingleKeyLock;
use super::owner::{KeyOwner, RemoveOutcome};

pub(super) struct HoldTask {
    owner: KeyOwner,
    lock: SingleKeyLock,
    liveness: FailClosed,
    released: oneshot::Receiver<oneshot::Sender<RemoveOutcome>>,
}

/// Ends the hold when the task is gone.
struct FailClosed(Arc<LivenessCell>);

impl Drop for FailClosed {
    fn drop(&mut self) {
        self.0.end(LossReason::DriverGone);
    }
}

/// Begins the hold of a key that was got.
pub(super) fn begin(
    owner: KeyOwner,
    liveness: Arc<LivenessCell>,
    lock: SingleKeyLock,
) -> (SingleKeyGuard, HoldTask) {
    let (release, released) = oneshot::channel();
    let guard = SingleKeyGuard::new(lock.key.clone(), liveness.clone(), release);
    (guard, HoldTask { owner, lock, liveness: FailClosed(liveness), released })
}

impl HoldTask {
    /// Keeps the key until it is given up or lost.
    pub(super) async fn run(mut self) {
        let ttl = self.owner.ttl();
        let (liveness, by_schedule) = (&*self.liveness.0, Notify::new());
        tokio::select! {
            _ = liveness.lost() => {}
            () = keep_renewed(liveness, ttl, renewal_timeout(ttl), &by_schedule, || self.owner.renew()) => {}
        }
        match liveness.current() {
            Liveness::Lost(LossReason::Released) => {
                let reply = (&mut self.released).await.ok();
                self.remove(reply).await;
            }
            Liveness::Lost(LossReason::EntryRemoved) => {}
            _ => self.owner.clean_up().await,
        }
    }

    /// Removes the key, and answers when that is done or has taken too long.
    async fn remove(&self, reply: Option<oneshot::Sender<RemoveOutcome>>) {
        let mut removal = pin!(self.owner.remove());
        let in_time = timeout(self.lock.client.connection.request_timeout(), &mut removal).await;
        let done = in_time.is_ok();
        if let Some(reply) = reply {
            // Whoever asked may be gone.
            let _ = reply.send(in_time.unwrap_or(RemoveOutcome::Unknown));
        }
        if !done {
            removal.await;
        }
        self.lock.local_waiters.released.notify_one();
    }
}
