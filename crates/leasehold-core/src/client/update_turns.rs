//! Makes a coordinator's tasks take turns when they update a register.
//!
//! Concurrent updates conflict, and each conflict costs the service a commit. Taking turns is only
//! an optimisation: every update is still protected by compare-and-set.
//!
//! # Implementation
//!
//! 1. The callers for a path form a [`TurnQueue`], which is a fair lock. A task on the driver
//!    holds the lock for each caller, because the caller's own future may never be polled again.
//! 2. The caller's requests count as its [`Activity`]. The turn ends when the caller is gone and
//!    its last request has ended.
//! 3. A caller that is inactive for [`MAX_IDLE_TIME`] or doesn't get a reply *abandons* the queue.
//!    Everyone in it then goes ahead at the same time, and joins a new queue after a conflict.
//!    However many callers block or requests fail, the others are only delayed once.
//! 4. A waiting task exits when its caller is dropped, the caller's deadline passes or the driver
//!    stops. The caller then goes ahead without a turn. The last task removes the queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::contract::key_path::KeyPath;
use crate::contract::path_cache::PathCache;
use crate::engine::driver::Driver;
use crate::util::environment::sleep_until_deadline;
use crate::util::sync::Mutex;

const MAX_IDLE_TIME: Duration = Duration::from_millis(250);

/// The current queue of each register.
#[derive(Default)]
pub(crate) struct UpdateTurns(PathCache<Mutex<Arc<TurnQueue>>>);

#[derive(Default)]
struct TurnQueue {
    lock: Arc<tokio::sync::Mutex<()>>,
    abandoned: CancellationToken,
}

impl TurnQueue {
    /// Waits until the caller whose activity is tracked by `counts` is gone, or abandons the queue
    /// if that caller stays inactive.
    async fn wait_for_end_of_turn(&self, counts: &mut watch::Receiver<usize>) {
        loop {
            let is_idle = *counts.borrow_and_update() == 0;
            tokio::select! {
                biased;
                changed = counts.changed() => if changed.is_err() {
                    return;
                },
                () = sleep(MAX_IDLE_TIME), if is_idle => {
                    self.abandoned.cancel();
                    return;
                }
            }
        }
    }
}

/// Counts how many requests and pauses a caller has in progress.
#[derive(Clone)]
pub(crate) struct Activity(watch::Sender<usize>);

/// A guard that counts towards an [`Activity`] until it is dropped.
pub(crate) struct ActivityGuard(Activity);

impl Activity {
    pub(crate) fn begin(&self) -> ActivityGuard {
        self.0.send_modify(|count| *count += 1);
        ActivityGuard(self.clone())
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let Self(Activity(count)) = self;
        count.send_modify(|count| *count -= 1);
    }
}

/// A caller's turn.
pub(crate) struct UpdateTurn {
    queue: Arc<TurnQueue>,
    pub(crate) activity: Activity,
}

impl UpdateTurn {
    pub(crate) fn abandon_queue(&self) {
        self.queue.abandoned.cancel();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.queue.abandoned.is_cancelled()
    }
}

impl UpdateTurns {
    /// Waits for a turn, but not beyond `deadline`.
    pub(crate) async fn take(
        &self,
        driver: &Driver,
        path: &KeyPath,
        deadline: Option<Instant>,
    ) -> UpdateTurn {
        let current = self.0.get_or_insert_with(path, Mutex::default);
        let queue = {
            let mut queue = current.lock();
            if queue.abandoned.is_cancelled() {
                *queue = Arc::default();
            }
            queue.clone()
        };

        let (activity, mut counts) = watch::channel(0);
        let (mut go, may_go) = oneshot::channel::<()>();
        let turn = UpdateTurn { queue: queue.clone(), activity: Activity(activity) };
        let free = queue.lock.clone().try_lock_owned();
        let must_wait = free.is_err();

        driver.spawn(async move {
            let _current = current;
            let _turn = match free {
                Ok(turn) => turn,
                Err(_) => tokio::select! {
                    biased;
                    () = go.closed() => return,
                    () = queue.abandoned.cancelled() => return,
                    () = sleep_until_deadline(deadline) => return,
                    turn = queue.lock.clone().lock_owned() => turn,
                },
            };
            drop(go);

            queue.wait_for_end_of_turn(&mut counts).await;
        });

        if must_wait {
            // Dropping the sender is the signal.
            let _ = may_go.await;
        }
        turn
    }
}
