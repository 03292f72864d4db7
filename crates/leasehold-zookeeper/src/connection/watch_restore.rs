//! Stops waiters from relying on a watch that was restored before SASL authentication.
//!
//! This has the same cause as the [`takeover`](super::takeover), but affects servers that don't
//! enforce SASL. They accept the restored watches, and fire those whose node changed during the
//! outage. From 3.8.7 and 3.9.6, however, they withhold the event if the still anonymous connection
//! may not read the node. The watch is then used up, and the client waits for it forever.
//!
//! **zookeeper-client 0.12 makes this workaround unnecessary**, because it authenticates first.
//! When you upgrade, remove this file and the uses of [`WatchRestore`].
//!
//! # Implementation
//!
//! 1. If a session may use SASL, each one-shot watch fires as soon as the client has a newer
//!    connection than it had before the watch was requested. The waiter then sets a new watch and
//!    compares the node with what it last saw, so it can't miss a change in between.
//! 2. The client reports a connection before it has authenticated, but holds all new requests back
//!    until it has. The new watch is therefore never anonymous.
//! 3. A watch that was requested during the outage fires too, which only costs a read.
//! 4. Persistent watches need no help, because their users start over after every reconnect.

use std::future::pending;

use crate::client::DisconnectTracker;

/// Whether a client's one-shot watches still work after it has reconnected.
#[derive(Clone, Copy)]
pub(super) enum WatchRestore {
    Reliable,
    Unreliable,
}

impl WatchRestore {
    /// Waits until a watch may have been lost. `tracker` must be older than the watch's request.
    pub(super) async fn wait_possibly_lost(self, tracker: &DisconnectTracker) {
        match self {
            Self::Reliable => pending().await,
            Self::Unreliable => tracker.wait_reconnected().await,
        }
    }
}
