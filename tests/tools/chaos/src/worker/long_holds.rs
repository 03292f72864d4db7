//! Holds that last long enough to reveal a deadline that is too late.
//!
//! The ordinary rounds can't show that a replaced leader extends deadlines. Their holds end within
//! a second, their pending writes hold up renewals on ZooKeeper, and their sessions soon move to
//! another server. A long holder therefore has a session of its own, which only knows one server
//! and sends no writes during a hold.
//!
//! All long holders share a semaphore, so that whichever of them is cut off, there is a waiter on
//! another server to take over its permit.

use std::time::Duration;

use leasehold_core::backend::{KeyKind, Mode};
use leasehold_history::acquiring;

use super::Io;
use super::holder::{AcquireStyle, Actor};

/// The name of the long holders' semaphore.
pub(crate) const LONG_HOLDS: &str = "long-holds";

impl Actor {
    /// Acquires one of `limit` permits and keeps it until it is lost. Repeats until stopped.
    pub(super) async fn run_long_holds(mut self, limit: u32) -> Io<()> {
        let semaphore = self.coordinator.semaphore(LONG_HOLDS, limit);
        let mode = Mode::Permits { count: 1, limit, marked: false };
        let target = self.lock_target(KeyKind::Semaphore, LONG_HOLDS, mode);
        // Permits only change hands after a fault, so an unlimited wait would count as stuck.
        let style = AcquireStyle::For(Duration::from_millis(self.plan.ttl_ms));

        while !*self.stopping.borrow() {
            let acquire = acquiring!(semaphore.acquire_many(1), try_acquire_many, try_acquire_many_for);
            let Some((op, guard)) = self.acquire(&target, style, acquire).await else { continue };

            tokio::select! {
                // Recording a release could hide the loss from the check of deadlines.
                _ = guard.lost() => continue,
                _ = self.stopping.wait_for(|stop| *stop) => {}
            }
            self.release(op, guard).await;
        }
        Ok(())
    }
}
