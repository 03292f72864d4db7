//! Notifies the application of a lost session, even if the driver is blocked.
//!
//! # Implementation
//!
//! 1. Each session has a task on the [timer](super::driver), which enforces the deadline and exits
//!    when the session ends. If the session is lost, the task publishes the loss and ends the
//!    session's holds.
//! 2. The session manager also publishes the loss before it opens the next session. A flag
//!    protected by the status lock lets only the first of the two through, so the loss is reported
//!    once and a late timer never overwrites the status of a newer session.
//! 3. The timer ends the holds either way, because the driver can block at any point.
//! 4. The task does not keep the status open, so a receiver sees when the coordinator is gone.
//! 5. If the driver is gone, the state is already `Closed` by the time the session expires. Nobody
//!    asked for a shutdown, so the loss is still reported, but it doesn't change the state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::contract::loss::{Loss, LossReason};
use crate::contract::session::Session;
use crate::contract::session_deadline::LivenessCell;
use crate::engine::Engine;
use crate::engine::open_holds::OpenHolds;
use crate::observability::status::{SessionState, Status};
use crate::observability::{self, AlertSink, Origin};

/// Everything that must be notified when a session is lost.
pub(super) struct SessionEnd {
    session_id: String,
    liveness: Arc<LivenessCell>,
    origin: Origin,
    alerts: Arc<AlertSink>,
    status: Weak<watch::Sender<Arc<Status>>>,
    holds: Arc<OpenHolds>,
    draining: CancellationToken,
    is_published: AtomicBool,
}

impl SessionEnd {
    /// Spawns the timer task for a session that has already been published in the status.
    pub(super) fn watch(engine: &Engine, session: &dyn Session) -> Arc<Self> {
        let end = Arc::new(Self {
            session_id: session.id(),
            liveness: session.liveness().clone(),
            origin: engine.origin(),
            alerts: engine.alerts.clone(),
            status: Arc::downgrade(&engine.status),
            holds: engine.holds.clone(),
            draining: engine.draining.clone(),
            is_published: AtomicBool::new(false),
        });

        engine.timer.spawn(end.clone().run());
        end
    }

    async fn run(self: Arc<Self>) {
        let reason = self.liveness.enforce_deadline().await;
        self.publish(reason);
        self.holds.check_sessions();
    }

    /// Records the loss in the status and reports it. Does nothing if called a second time or
    /// during a shutdown.
    pub(super) fn publish(&self, reason: LossReason) {
        if self.draining.is_cancelled() {
            return;
        }

        let Some(status) = self.status.upgrade() else { return };
        let loss = self.liveness.explain(reason);

        let has_changed = status.send_if_modified(|status| self.record(status, &loss));
        if has_changed {
            observability::session_lost(self.origin, &self.alerts, self.session_id.clone(), loss);
        }
    }

    /// Returns `true` if the status has changed.
    fn record(&self, status: &mut Arc<Status>, loss: &Loss) -> bool {
        let was_published = self.is_published.swap(true, Ordering::Relaxed);
        if was_published {
            return false;
        }

        let status = Arc::make_mut(status);
        if status.can_enter(SessionState::Connecting) {
            status.state = SessionState::Connecting;
        }
        status.session = None;
        status.last_error = Some(loss.to_string());
        status.last_loss = Some(loss.clone());
        true
    }
}
