//! Other clients for a session: to renew it while its own client has no connection, and to close it.
//!
//! A client closes its session when its last handle is dropped. Without a connection it tries that for longer than the TTL, and then ends.
//! The service may keep the session all the same: a leader counts the TTL of every session anew when it begins. Then a [`SessionCloser`] is left, by
//! which another client can close the session.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use zookeeper_client::{Client, Connector, Error, SessionInfo, SessionState};

/// Connects another client to a session.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) connector: Connector,
    pub(crate) connect_string: String,
    /// How long a server may be silent before the client gives it up.
    pub(crate) silence_timeout: Duration,
    pub(crate) ttl: Duration,
}

impl Dialer {
    /// Renews the session by a connection that ends at once.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] also if the server grants a shorter TTL than before: then the session ends earlier than it is believed to.
    pub(crate) async fn touch(&self, session: SessionInfo) -> Result<(), Error> {
        let connector = self.connector.clone().with_session(session).with_detached();
        let connecting = timeout(3 * self.silence_timeout, connector.connect(&self.connect_string));
        let client = connecting.await.unwrap_or(Err(Error::Timeout))?;
        if client.session_timeout() < self.ttl { Err(Error::SessionExpired) } else { Ok(()) }
    }
}

/// What it takes to close a session that its client has left.
#[derive(Clone)]
pub(crate) struct SessionCloser {
    session: SessionInfo,
    dialer: Dialer,
}

/// Closes the client's session. Returns what is left to do if the service did not confirm it.
pub(crate) async fn close_session(client: Arc<Client>, dialer: Dialer) -> Option<SessionCloser> {
    // A client whose runtime was shut down never tells that it has ended.
    let limit = client.session_timeout() * 2;
    let closer = SessionCloser { session: client.session().clone(), dialer };
    (timeout(limit, drop_and_wait_terminated(client)).await != Ok(SessionState::Closed)).then_some(closer)
}

impl SessionCloser {
    /// Closes the session by a new client; returns `false` if the service was not reached.
    pub(crate) async fn close(&self) -> bool {
        let connector = self.dialer.connector.clone().with_session(self.session.clone());
        match connector.connect(&self.dialer.connect_string).await {
            Ok(client) => drop_and_wait_terminated(Arc::new(client)).await == SessionState::Closed,
            Err(error) => error == Error::SessionExpired,
        }
    }
}

/// Drops a handle, and returns the client's last state. The client ends when all its handles are dropped.
async fn drop_and_wait_terminated(client: Arc<Client>) -> SessionState {
    let mut states = client.state_watcher();
    drop(client);
    let mut state = states.state();
    while !state.is_terminated() {
        state = states.changed().await;
    }
    state
}
