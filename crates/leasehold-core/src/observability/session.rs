//! What becomes of the sessions of a coordinator.
//!
//! # Implementation
//!
//! Owned by the session manager, which is told of each change of the session's liveness. Changes that follow each other before the session manager
//! comes to run are one.

use std::sync::Arc;

use super::{Alert, AlertSink, events, metrics};
use crate::contract::backend::Session;
use crate::contract::backend_error::BackendError;
use crate::contract::session_deadline::{Liveness, LossReason};
use crate::util::environment::Timestamp;

/// The share of the TTL, as a divisor, that a renewal leaves unless it is late. The backends renew each third or more often.
const LATE_RENEWAL_DIVISOR: u32 = 4;

/// Follows one session.
pub(crate) struct SessionObserver {
    backend: &'static str,
    session: Arc<dyn Session>,
    alerts: AlertSink,
    suspect: bool,
    until: Option<Timestamp>,
}

impl SessionObserver {
    /// Of a session that was opened.
    pub(crate) fn new(backend: &'static str, session: Arc<dyn Session>, alerts: AlertSink) -> Self {
        metrics::session_changed(backend, "opened");
        events::session_opened(backend, &*session);
        let until = deadline(session.liveness().current());
        Self { backend, session, alerts, suspect: false, until }
    }

    /// Takes in a change.
    pub(crate) fn on_liveness_changed(&mut self, liveness: Liveness) {
        let backend = self.backend;
        let now = self.session.liveness().clock().now();
        match liveness {
            Liveness::Live { until } => {
                let left = self.until.map(|before| before.saturating_since(now));
                if let Some(left) = left.filter(|left| *left < self.session.ttl() / LATE_RENEWAL_DIVISOR) {
                    metrics::renewal_late(backend);
                    events::renewal_late(backend, &*self.session, left);
                }
                if std::mem::replace(&mut self.suspect, false) {
                    metrics::session_changed(backend, "recovered");
                    events::session_recovered(backend, &*self.session, until.saturating_since(now));
                }
            }
            Liveness::Suspect { until } if !self.suspect => {
                self.suspect = true;
                let remaining = until.saturating_since(now);
                metrics::session_changed(backend, "suspect");
                events::session_suspect(backend, &*self.session, remaining);
                self.alert("suspect", Alert::Suspect { backend, remaining });
            }
            Liveness::Suspect { .. } | Liveness::Lost(_) => {}
        }
        self.until = deadline(liveness);
    }

    /// The session is over.
    pub(crate) fn on_lost(&self, reason: LossReason) {
        let backend = self.backend;
        metrics::session_changed(backend, "lost");
        events::session_lost(backend, &*self.session, reason);
        self.alert("session_lost", Alert::SessionLost { backend, reason });
    }

    fn alert(&self, name: &'static str, alert: Alert) {
        metrics::alert(self.backend, name);
        self.alerts.raise(alert);
    }
}

fn deadline(liveness: Liveness) -> Option<Timestamp> {
    match liveness {
        Liveness::Live { until } | Liveness::Suspect { until } => Some(until),
        Liveness::Lost(_) => None,
    }
}

/// A session could not be opened.
pub(crate) fn session_refused(backend: &'static str, error: &BackendError) {
    metrics::session_changed(backend, "refused");
    events::session_refused(backend, error);
}

/// A session is being closed in order.
pub(crate) fn session_closed(backend: &'static str, session: &dyn Session) {
    metrics::session_changed(backend, "closed");
    events::session_closed(backend, session);
}
