//! Closes a session on the server, even if its main client can't.
//!
//! A client closes its session when its last handle is dropped, but only once it is connected. A
//! disconnected client backs off for about as long as the outage has lasted, and a restarted server
//! or a new leader gives every session a fresh TTL. If we waited for that client, the session's
//! entries would block other contenders long after the service is back, including those of this
//! process's next session.
//!
//! # Implementation
//!
//! 1. Closing a session hands its locks over. A [`SessionCloser`] therefore only exists if the
//!    local deadline has passed or the session was shut down, which the engine only does once the
//!    holders have finished or had a TTL to stop.
//! 2. If a server has reported the session as expired, it may belong to another ensemble, in which
//!    case the session is alive and its holders are still stopping. The main client could yet reach
//!    the right ensemble, so we [keep it](drop_after_ttl) for as long as an expiry would take.
//! 3. A connected main client goes first, because a new connection would displace it. It gets one
//!    silence timeout, since a forgotten handle or a runtime that has shut down can hold it up
//!    forever. After that, or as soon as it disconnects, new clients try until one gets an answer.
//! 4. Closing is idempotent, so the main client and any number of calls can race. A client that is
//!    displaced counts as a failed attempt. The first confirmation cancels `closed`, which ends all
//!    current and future calls.
//! 5. A closer has no task. If a call is dropped, a connection attempt merely disconnects, while a
//!    client that has already connected carries on closing the session by itself.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zookeeper_client::{Client, Error, SessionInfo, SessionState, StateWatcher};

use super::watch_retry;
use crate::client::extra_client::Dialer;
use crate::client::wait_for_state;

/// A handle for closing a session whose main client has been dropped.
pub(super) struct SessionCloser {
    session: SessionInfo,
    dialer: Dialer,
    main_states: StateWatcher,
    /// Cancelled once the service has confirmed that the session is gone.
    closed: CancellationToken,
}

impl SessionCloser {
    /// Drops the main client, which starts to close the session.
    pub(super) fn start(client: Arc<Client>, dialer: Dialer) -> Self {
        let session = client.session().clone();
        let main_states = client.state_watcher();
        drop(client);

        Self { session, dialer, main_states, closed: CancellationToken::new() }
    }

    /// Waits until the session is gone or its credentials are refused, retrying for as long as the
    /// servers are unreachable.
    pub(super) async fn close(&self) {
        let main_closed = wait_for_state(self.main_states.clone(), |state| state == SessionState::Closed);
        let outcome = tokio::select! {
            biased;
            () = self.closed.cancelled() => Ok(()),
            _ = main_closed => Ok(()),
            outcome = self.close_with_new_clients() => outcome,
        };

        if outcome.is_ok() {
            self.closed.cancel();
        }
    }

    async fn close_with_new_clients(&self) -> Result<(), Error> {
        let main_stopped =
            wait_for_state(self.main_states.clone(), |state| state != SessionState::SyncConnected);
        let main_state = timeout(self.dialer.silence_timeout(), main_stopped).await;
        if main_state == Ok(SessionState::Closed) {
            return Ok(());
        }

        let mut backoff = watch_retry::new_backoff();
        loop {
            match self.dialer.close(self.session.clone()).await {
                Ok(()) | Err(Error::SessionExpired) => return Ok(()),
                Err(Error::AuthFailed) => return Err(Error::AuthFailed),
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }
}

/// Keeps a client from closing its session until a TTL has passed or the client has stopped.
pub(super) fn drop_after_ttl(client: Arc<Client>) {
    let Ok(runtime) = Handle::try_current() else { return };
    runtime.spawn(async move {
        let stopped = wait_for_state(client.state_watcher(), SessionState::is_terminated);
        let _ = timeout(client.session_timeout(), stopped).await;
        drop(client);
    });
}
