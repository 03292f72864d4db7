//! Extra clients, which renew or close a session while its main client is disconnected.
//!
//! A client closes its session when its last handle is dropped. If it is disconnected, it keeps
//! trying for longer than the TTL before giving up. The session may still exist at that point,
//! because a new leader restarts every session's TTL. A [`SessionCloser`] can then close it using a
//! new client.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_client::{Client, Error, SessionInfo, SessionState};

use crate::client::NoOp;
use crate::client::ensemble::{ClientSettings, TLS_PREFIX, silence_timeout};
use crate::client::spawner::connect_on_tokio;

/// The effect of dropping an extra client.
enum OnDrop {
    /// The client only disconnects.
    KeepSession,
    /// The client closes the session on the server.
    CloseSession,
}

/// The settings for connecting an extra client to a session.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) settings: ClientSettings,
    pub(crate) ttl: Duration,
}

impl Dialer {
    /// Returns how long the client waits before giving up on an unresponsive server.
    pub(crate) fn silence_timeout(&self) -> Duration {
        silence_timeout(self.ttl)
    }

    async fn connect(&self, session: SessionInfo, on_drop: OnDrop) -> Result<Client, Error> {
        self.settings.refresh_certificates().await;

        let connector = self.settings.connector(self.ttl).with_session(session);
        let connector = match on_drop {
            OnDrop::KeepSession => connector.with_detached(),
            OnDrop::CloseSession => connector,
        };

        let connect = |connect_string: String| {
            let connector = connector.clone();
            async move { connect_on_tokio(connector, &connect_string).await }
        };
        self.settings.connect_to_any(connect).await
    }

    /// Renews the session over a short connection, and returns the granted TTL. A deposed leader
    /// accepts connections too, so we also wait for the reply to `no_op` on `node`.
    pub(crate) async fn touch(
        &self,
        session: SessionInfo,
        no_op: NoOp,
        node: &str,
    ) -> Result<Duration, Error> {
        let touch = async {
            let client = self.connect(session, OnDrop::KeepSession).await?;
            no_op.send(&client, node).await?;
            Ok(client.session_timeout())
        };
        timeout(3 * self.silence_timeout(), touch).await.unwrap_or(Err(Error::Timeout))
    }

    /// Returns the cause of a failed connection, which the client hides.
    pub(crate) async fn find_cause(self) -> Option<BackendError> {
        tokio::select! {
            Some(cause) = self.find_connection_refused() => Some(cause),
            Some(cause) = self.clone().find_dns_failure() => Some(cause),
            else => None,
        }
    }

    /// Returns an error if DNS problems prevent the client from reaching any server.
    pub(crate) async fn find_dns_failure(self) -> Option<BackendError> {
        self.settings.find_dns_failure(self.ttl).await
    }

    /// Returns an error if all hosts refuse a connection.
    async fn find_connection_refused(&self) -> Option<BackendError> {
        let servers = &self.settings.servers;
        let entries: Vec<_> =
            servers.iter().flat_map(|server| self.settings.direct_entries(server)).collect();
        let addresses = entries.iter().map(|entry| entry.trim_start_matches(TLS_PREFIX));
        let tries =
            timeout(self.silence_timeout(), join_all(addresses.map(TcpStream::connect))).await.ok()?;

        let mut last_refusal = None;
        for tried in tries {
            match tried {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => last_refusal = Some(error),
                _ => return None,
            }
        }
        let refusal = last_refusal?;

        let names: Vec<_> = servers.iter().map(ToString::to_string).collect();
        let message = format!("renewal: ZooKeeper at {}: {refusal}", names.join(","));
        Some(BackendError::new(BackendErrorKind::Unavailable, message))
    }
}

/// A handle for closing a session after its client has stopped.
#[derive(Clone)]
pub(crate) struct SessionCloser {
    session: SessionInfo,
    dialer: Dialer,
}

/// Closes the client's session. Returns a closer for retrying if the service did not confirm.
pub(crate) async fn close_session(client: Arc<Client>, dialer: Dialer) -> Option<SessionCloser> {
    // If its runtime has shut down, the client never reports that it has terminated.
    let time_limit = client.session_timeout() * 2;
    let closer = SessionCloser { session: client.session().clone(), dialer };

    match timeout(time_limit, drop_and_wait_terminated(client)).await {
        Ok(SessionState::Closed) => None,
        _ => Some(closer),
    }
}

impl SessionCloser {
    /// Closes the session with a new client. Returns `false` if the service was unreachable.
    pub(crate) async fn close(&self) -> bool {
        match self.dialer.connect(self.session.clone(), OnDrop::CloseSession).await {
            Ok(client) => {
                let final_state = drop_and_wait_terminated(Arc::new(client)).await;
                final_state == SessionState::Closed
            }
            Err(error) => error == Error::SessionExpired,
        }
    }
}

/// Drops a handle and returns the client's final state, once all handles are dropped.
async fn drop_and_wait_terminated(client: Arc<Client>) -> SessionState {
    let mut states = client.state_watcher();
    drop(client);

    let mut state = states.state();
    while !state.is_terminated() {
        state = states.changed().await;
    }
    state
}
