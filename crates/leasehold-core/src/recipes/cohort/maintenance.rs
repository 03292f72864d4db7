//! The task that acquires and releases a cohort's entry.
//!
//! # Implementation
//!
//! See [`crate::recipes::cohort`].
//!
//! 1. The task runs on the driver from when the first waiter arrives until there is neither an
//!    entry nor a waiter left.
//! 2. It wakes up when the entry's hold ends or `wake_maintenance` is notified.
//! 3. A wake-up carries no information: the task always reads the state again.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::queue_watch;
use super::shared::{CohortShared, WeakShared};
use super::state::MaintenanceAction;
use crate::client::held_guard::HeldGuard;
use crate::contract::loss::LossReason;
use crate::engine::acquisition::AcquireOptions;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;

/// Starts the maintenance task.
pub(super) fn start(shared: &Arc<CohortShared>) {
    let maintenance = CohortMaintenance { shared: Arc::downgrade(shared), has_ended: false };
    // If the runtime has shut down, the task is dropped immediately, which notifies the waiters.
    shared.mutex.key().coordinator().engine().driver.spawn(maintenance.run());
}

struct CohortMaintenance {
    shared: WeakShared,
    has_ended: bool,
}

impl CohortMaintenance {
    async fn run(mut self) {
        // `true` once the waiters have been notified of the shutdown.
        let mut shutdown_handled = false;
        while let Some(shared) = self.shared.upgrade() {
            let action = shared.state.lock().next_maintenance_action();
            match action {
                MaintenanceAction::Acquire { only_if_free } => acquire(&shared, only_if_free).await,
                MaintenanceAction::Release(entry, turn) => {
                    if let Some(turn) = turn {
                        // Makes the turn adopt the entry's loss reason.
                        let _ = turn.is_held();
                    }

                    release(entry).await;
                }
                MaintenanceAction::Hold { entry, idle } => {
                    let engine = shared.mutex.key().coordinator().engine().clone();
                    let wake_maintenance = shared.wake_maintenance.clone();
                    // Dropping the last handle and guard must release the entry even while we wait.
                    drop(shared);

                    tokio::select! {
                        biased;
                        _ = entry.lost() => {}
                        () = wake_maintenance.notified() => {}
                        () = engine.draining.cancelled(), if !shutdown_handled => {
                            shutdown_handled = true;
                            self.shut_down();
                        }
                        seen = queue_watch::watch_contention(&engine, &entry, idle) => {
                            if let (Some(seen), Some(shared)) = (seen, self.shared.upgrade()) {
                                shared.state.lock().record_contention(&entry, &seen);
                            }
                        }
                    }
                }
                MaintenanceAction::Exit => {
                    self.has_ended = true;
                    return;
                }
            }
        }

        self.has_ended = true;
    }

    /// Fails all waiters, because the coordinator is draining.
    fn shut_down(&self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let waiters = shared.state.lock().take_waiters();

        let key = shared.mutex.key();
        CohortShared::notify_waiters(waiters, || {
            Err(key.error(ErrorKind::Closed, "lock", "the coordinator is shut down"))
        });
    }
}

impl Drop for CohortMaintenance {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }

        if let Some(shared) = self.shared.upgrade() {
            let waiters = shared.state.lock().on_maintenance_dropped();
            let key = shared.mutex.key();
            let detail = LossReason::DriverGone.to_string();
            CohortShared::notify_waiters(waiters, || Err(key.error(ErrorKind::DriverGone, "lock", &detail)));
        }
    }
}

/// Releases an entry so that neither the cohort's next waiter nor any `try_lock` of the coordinator
/// runs into it. An unconfirmed release continues in the background.
async fn release(entry: HeldGuard) {
    entry.held().state().mark_leaving();
    let _ = entry.release().await;
}

/// Acquires an entry. Stops early if no waiter wants the entry any more.
async fn acquire(shared: &Arc<CohortShared>, only_if_free: bool) {
    let (operation, timeout) =
        if only_if_free { ("try_lock", AcquireTimeout::Immediate) } else { ("lock", AcquireTimeout::Never) };
    shared.others_ahead.store(false, Ordering::Relaxed);
    let request = shared.mutex.acquire_options(operation, timeout);
    let request = AcquireOptions { waiting_flag: Some(shared.others_ahead.clone()), ..request };

    let mut acquiring = pin!(shared.mutex.key().acquire_internal(request));
    let acquired: Result<Option<HeldGuard>, Error> = loop {
        tokio::select! {
            biased;
            acquired = &mut acquiring => break acquired,
            () = shared.wake_maintenance.notified() => {
                if !shared.state.lock().is_wanted(only_if_free) {
                    // The dropped acquisition cleans up. Later waiters get a new acquisition.
                    return;
                }
            }
        }
    };

    let (dismissed, answer) = match acquired {
        Ok(Some(entry)) => {
            if let Some(entry) = shared.on_granted(entry, only_if_free) {
                release(entry).await;
            }
            return;
        }
        // Only `try_lock` callers give up on a busy lock.
        Ok(None) => (shared.state.lock().take_try_lock_callers(), Ok(())),
        Err(error) if only_if_free => (shared.state.lock().take_try_lock_callers(), Err(error)),
        Err(error) => (shared.state.lock().take_waiters(), Err(error)),
    };
    CohortShared::notify_waiters(dismissed, || answer.clone().map(|()| None));
}
