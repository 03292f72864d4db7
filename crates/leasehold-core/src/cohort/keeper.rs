//! The task that sees to the entry of a cohort.
//!
//! # Implementation
//!
//! See [`crate::cohort`]. It runs on the driver from the first who waits for an entry until there is neither an entry nor anybody who
//! waits. It is woken by the end of the entry's hold, whoever has ended it, and by the bell; then it looks at the state, and concludes
//! nothing from the waking itself.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::members::{Known, Members};
use super::state::Task;
use super::watch;
use crate::budget::Patience;
use crate::coordinator::{Acquire, HeldGuard};
use crate::error::{Error, ErrorKind};
use crate::liveness::LossReason;

/// Starts the keeper.
pub(super) fn start(members: &Arc<Members>) {
    let keeper = Keeper { members: Arc::downgrade(members), has_ended: false };
    // On a runtime that is gone it is dropped at once, which tells those who wait.
    members.mutex.named().coordinator().engine().driver.spawn(keeper.run());
}

struct Keeper {
    members: Known,
    has_ended: bool,
}

impl Keeper {
    async fn run(mut self) {
        // Whether those who wait were told of the shutdown.
        let mut is_told = false;
        while let Some(members) = self.members.upgrade() {
            let task = members.state.lock().task();
            match task {
                Task::Acquire { only_if_free } => acquire(&members, only_if_free).await,
                Task::Leave(entry, turn) => {
                    if let Some(turn) = turn {
                        // It takes over the reason, and is counted.
                        turn.is_held();
                    }
                    // Awaited, so that who tries to lock next does not meet it. A release that nobody confirms goes on.
                    let _ = entry.release().await;
                }
                Task::Keep { entry, rest } => {
                    let engine = members.mutex.named().coordinator().engine().clone();
                    let bell = members.bell.clone();
                    // From here on the members may go, and the entry with them.
                    drop(members);
                    tokio::select! {
                        biased;
                        _ = entry.lost() => {}
                        () = bell.notified() => {}
                        () = engine.draining.cancelled(), if !is_told => {
                            is_told = true;
                            self.shut_down();
                        }
                        seen = watch::others(&engine, &entry, rest) => {
                            if let (Some(seen), Some(members)) = (seen, self.members.upgrade()) {
                                members.state.lock().seen(&entry, &seen);
                            }
                        }
                    }
                }
                Task::End => {
                    self.has_ended = true;
                    return;
                }
            }
        }
        self.has_ended = true;
    }

    /// The coordinator drains: nobody gets a turn any more.
    fn shut_down(&self) {
        let Some(members) = self.members.upgrade() else { return };
        let waiters = members.state.lock().dismiss(false);
        let named = members.mutex.named();
        Members::tell(waiters, || {
            Err(named.error(ErrorKind::Closed, "lock", "the coordinator is shut down"))
        });
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        if let Some(members) = self.members.upgrade() {
            let waiters = members.state.lock().abandoned();
            let named = members.mutex.named();
            let detail = LossReason::DriverGone.to_string();
            Members::tell(waiters, || Err(named.error(ErrorKind::DriverGone, "lock", &detail)));
        }
    }
}

/// Acquires an entry for those who wait, as long as somebody does.
async fn acquire(members: &Arc<Members>, only_if_free: bool) {
    let (operation, patience) =
        if only_if_free { ("try_lock", Patience::Try) } else { ("lock", Patience::Forever) };
    members.others_ahead.store(false, Ordering::Relaxed);
    let request = members.mutex.request(operation, patience);
    let request = Acquire { waits: Some(members.others_ahead.clone()), ..request };
    let mut acquired = pin!(members.mutex.named().acquire_part(request));
    let acquired: Result<Option<HeldGuard>, Error> = loop {
        tokio::select! {
            biased;
            acquired = &mut acquired => break acquired,
            () = members.bell.notified() => {
                if !members.state.lock().is_wanted(only_if_free) {
                    // Dropped, it leaves nothing. Who came since is asked for anew.
                    return;
                }
            }
        }
    };
    let (dismissed, answer) = match acquired {
        Ok(Some(entry)) => {
            if let Some(entry) = members.granted(entry, only_if_free) {
                // Awaited for those who came since.
                let _ = entry.release().await;
            }
            return;
        }
        // Only who does not wait is told that others are there.
        Ok(None) => (members.state.lock().dismiss(true), Ok(())),
        Err(error) => (members.state.lock().dismiss(only_if_free), Err(error)),
    };
    Members::tell(dismissed, || answer.clone().map(|()| None));
}
