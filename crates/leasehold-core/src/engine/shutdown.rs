//! Starts a coordinator's shutdown and enforces its time limit.
//!
//! # Implementation
//!
//! 1. **The first caller starts the shutdown.** It asks the holders to stop and spawns a task on
//!    the [timer](super::driver), so neither step depends on the driver. The [session
//!    manager](super::session_manager) then drains the holds and closes the session.
//! 2. **The first result wins**, and all callers wait for it. The manager sets the result when it
//!    exits, even if it is dropped with its runtime. Dropping a caller has no effect.
//! 3. **The timer sets the result if the manager is late.** It first ends the remaining holds and
//!    cancels `abandon`, so that if the driver resumes, it won't free a lock that is still in use.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::contract::loss::LossReason;
use crate::engine::Engine;
use crate::engine::open_holds::OpenHolds;
use crate::engine::unfinished::Unfinished;
use crate::observability::Delivery;
use crate::observability::status::{SessionState, Status, set_state};
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// Asks the holders to stop and starts the shutdown timer.
pub(crate) fn begin(engine: &Engine, grace: Duration) {
    engine.begin_draining();

    let timeout = ShutdownTimeout {
        duration: grace.saturating_add(engine.request_timeout),
        result: engine.shutdown_result.clone(),
        acquisitions: engine.acquisitions.clone(),
        abandon: engine.abandon.clone(),
        holds: engine.holds.clone(),
        status: Arc::downgrade(&engine.status),
        delivery: engine.origin().delivery,
    };
    engine.timer.spawn(timeout.enforce());
}

/// The timer's task for a shutdown.
struct ShutdownTimeout {
    duration: Duration,
    result: Arc<SetOnce<Unfinished>>,
    acquisitions: TaskTracker,
    abandon: CancellationToken,
    holds: Arc<OpenHolds>,
    status: Weak<watch::Sender<Arc<Status>>>,
    delivery: Delivery,
}

impl ShutdownTimeout {
    async fn enforce(self) {
        let deadline = deadline_after(Instant::now(), self.duration);
        tokio::select! {
            biased;
            _ = self.result.wait() => return,
            () = sleep_until_deadline(deadline) => {}
        }

        let unfinished = Unfinished::of(&self.acquisitions, &self.holds);
        if !unfinished.is_empty() {
            self.abandon.cancel();
            self.holds.lose_all(LossReason::ShutDown);
        }
        if let Some(status) = self.status.upgrade() {
            set_state(&status, SessionState::Closed);
        }

        self.delivery.flush().await;
        let _ = self.result.set(unfinished);
    }
}
