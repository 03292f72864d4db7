//! The status of a coordinator, for health endpoints.

use std::time::Duration;

/// The state of a coordinator's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SessionState {
    /// The coordinator has no session and is opening one. Acquisitions wait.
    Connecting,
    /// The session is alive.
    Live,
    /// The service is not replying. Locks stay held until the local deadline.
    Suspect,
    /// The coordinator is shutting down: it rejects new acquisitions and waits for releases.
    Draining,
    /// The coordinator is shut down.
    Closed,
}

/// The status of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The session state.
    pub state: SessionState,
    /// The backend name.
    pub backend: &'static str,
    /// The service's address, without secrets.
    pub endpoint: String,
    /// The service's id for the current session, if any.
    pub session: Option<String>,
    /// The granted TTL, which may differ from the requested TTL.
    pub ttl: Option<Duration>,
    /// The reason for the latest session loss or failure to open a session.
    pub last_error: Option<String>,
}

impl Status {
    /// Returns `true` if the state is [`SessionState::Live`], so acquisitions can be served.
    pub fn is_healthy(&self) -> bool {
        self.state == SessionState::Live
    }
}
