//! Detects whether a connection has been interrupted.

use futures::FutureExt;
use zookeeper_client::{Client, SessionState, StateWatcher};

/// Tracks whether a client has stayed connected since a given moment.
#[derive(Debug, Clone)]
pub(crate) struct DisconnectTracker(StateWatcher);

impl DisconnectTracker {
    pub(crate) fn from_now(client: &Client) -> Self {
        Self(client.state_watcher())
    }

    /// The client reports a disconnection before any reply or event of the next connection.
    pub(crate) fn has_stayed_connected(&self) -> bool {
        self.0.clone().changed().now_or_never().is_none()
    }

    /// Waits until the client has a newer connection than it had at that moment.
    pub(crate) async fn wait_reconnected(&self) {
        let mut states = self.0.clone();
        loop {
            let state = states.changed().await;
            if state == SessionState::SyncConnected {
                return;
            }
        }
    }
}
