//! Extra clients, which renew or close a session while its main client is disconnected.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_client::{Client, Error, SessionInfo, SessionState};

use crate::client::ensemble::{ClientSettings, TLS_PREFIX, silence_timeout};
use crate::client::spawner::connect_on_tokio;
use crate::client::{NoOp, wait_for_state};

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

    /// Makes one attempt to close the session over a short connection.
    pub(crate) async fn close(&self, session: SessionInfo) -> Result<(), Error> {
        let client = self.connect(session, OnDrop::CloseSession).await?;
        let states = client.state_watcher();
        drop(client);

        match wait_for_state(states, |state| state != SessionState::SyncConnected).await {
            SessionState::Closed => Ok(()),
            _ => Err(Error::ConnectionLoss),
        }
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
