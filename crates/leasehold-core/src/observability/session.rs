//! Events, metrics and alerts for sessions.
//!
//! # Implementation
//!
//! The session manager owns the observer and passes each liveness change to it. If several changes
//! happen before the manager runs, only the last is seen.

use std::sync::Arc;
use std::time::Duration;

use super::{Alert, AlertSink, Origin, events, metrics};
use crate::contract::backend_error::BackendError;
use crate::contract::loss::Loss;
use crate::contract::server_report::Finding;
use crate::contract::session::Session;
use crate::contract::session_deadline::Liveness;
use crate::util::environment::Timestamp;

/// A renewal is late if the remaining time is less than the TTL divided by this value. Backends
/// renew at least three times per TTL.
const LATE_RENEWAL_DIVISOR: u32 = 4;

/// Reports a session's state changes.
pub(crate) struct SessionObserver {
    origin: Origin,
    session: Arc<dyn Session>,
    alerts: Arc<AlertSink>,
    suspect: bool,
    until: Option<Timestamp>,
}

impl SessionObserver {
    /// Reports a newly opened session and starts observing it.
    pub(crate) fn new(origin: Origin, session: Arc<dyn Session>, alerts: Arc<AlertSink>) -> Self {
        metrics::start_at_zero(origin);
        metrics::session_changed(origin, "opened");
        events::session_opened(origin, &*session);

        let until = deadline(session.liveness().current());
        Self { origin, session, alerts, suspect: false, until }
    }

    pub(crate) fn on_liveness_changed(&mut self, liveness: Liveness) {
        let origin = self.origin;
        let now = self.session.liveness().clock().now();

        match liveness {
            Liveness::Live { until } => {
                let left = self.until.map(|before| before.saturating_since(now));
                if let Some(left) = left
                    && left < self.session.ttl() / LATE_RENEWAL_DIVISOR
                {
                    metrics::renewal_late(origin);
                    events::renewal_late(origin, &*self.session, left);
                }

                if self.suspect {
                    self.suspect = false;
                    metrics::session_changed(origin, "recovered");
                    events::session_recovered(origin, &*self.session, until.saturating_since(now));
                }
            }
            Liveness::Suspect { until } if !self.suspect => {
                self.suspect = true;
                let remaining = until.saturating_since(now);
                metrics::session_changed(origin, "suspect");
                events::session_suspect(origin, &*self.session, remaining);

                metrics::alert(origin, "suspect");
                self.alerts.raise(Alert::SessionSuspect { backend: origin.backend, remaining });
            }
            Liveness::Suspect { .. } | Liveness::Lost(_) => {}
        }

        self.until = deadline(liveness);
    }
}

fn deadline(liveness: Liveness) -> Option<Timestamp> {
    match liveness {
        Liveness::Live { until } | Liveness::Suspect { until } => Some(until),
        Liveness::Lost(_) => None,
    }
}

/// Reports the loss of the session with this `id`.
pub(crate) fn session_lost(origin: Origin, alerts: &AlertSink, id: String, loss: Loss) {
    metrics::session_changed(origin, "lost");
    events::session_lost(origin, id, loss.clone());

    metrics::alert(origin, "session_lost");
    alerts.raise(Alert::SessionLost { backend: origin.backend, loss });
}

/// Reports a failure to open a session.
pub(crate) fn session_refused(origin: Origin, error: &BackendError) {
    metrics::session_changed(origin, "refused");
    events::session_refused(origin, error);
}

/// Reports that the service has granted less than the `requested` TTL.
pub(crate) fn ttl_shortened(origin: Origin, session: &dyn Session, requested: Duration) {
    events::ttl_shortened(origin, session, requested);
}

/// Reports a new warning from a session.
pub(crate) fn risky_setup(origin: Origin, warning: Finding) {
    events::risky_setup(origin, warning);
}

/// Reports that a session was closed cleanly.
pub(crate) fn session_closed(origin: Origin, session: &dyn Session) {
    metrics::session_changed(origin, "closed");
    events::session_closed(origin, session);
}
