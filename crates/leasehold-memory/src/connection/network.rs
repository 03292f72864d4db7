//! The network between a backend and its service, which a test can break.

use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Connectivity {
    Open,
    RepliesLost,
    Cut,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkState {
    connectivity: Connectivity,
    /// The number of disconnections so far. A disconnection loses all pending replies.
    disconnects: u64,
    drops_notifications: bool,
}

impl NetworkState {
    pub(crate) fn is_cut(self) -> bool {
        self.connectivity == Connectivity::Cut
    }

    pub(crate) fn carries_replies(self) -> bool {
        self.connectivity == Connectivity::Open
    }

    pub(crate) fn carries_notifications(self) -> bool {
        self.carries_replies() && !self.drops_notifications
    }

    pub(crate) fn broken_since(self, earlier: NetworkState) -> bool {
        self.disconnects != earlier.disconnects
    }
}

/// The connection shared by a backend's clones and sessions.
#[derive(Debug)]
pub(crate) struct Network {
    state: watch::Sender<NetworkState>,
}

impl Network {
    pub(crate) fn new() -> Self {
        let state =
            NetworkState { connectivity: Connectivity::Open, disconnects: 0, drops_notifications: false };
        Self { state: watch::Sender::new(state) }
    }

    pub(crate) fn state(&self) -> NetworkState {
        *self.state.borrow()
    }

    fn subscribe(&self) -> watch::Receiver<NetworkState> {
        self.state.subscribe()
    }

    pub(crate) fn cut(&self) {
        self.state.send_modify(|state| {
            state.connectivity = Connectivity::Cut;
            state.disconnects += 1;
        });
    }

    pub(crate) fn lose_replies(&self) {
        self.state.send_modify(|state| state.connectivity = Connectivity::RepliesLost);
    }

    pub(crate) fn drop_notifications(&self) {
        self.state.send_modify(|state| state.drops_notifications = true);
    }

    pub(crate) fn heal(&self) {
        self.state.send_modify(|state| {
            state.connectivity = Connectivity::Open;
            state.drops_notifications = false;
        });
    }

    /// Breaks the connection, but allows an immediate reconnect.
    pub(crate) fn interrupt(&self) {
        self.state.send_modify(|state| state.disconnects += 1);
    }

    /// Waits for a disconnection after `since`.
    pub(crate) async fn wait_broken(&self, since: NetworkState) {
        // The sender is in `self`, so the channel cannot close meanwhile.
        let _ = self.subscribe().wait_for(|state| state.broken_since(since)).await;
    }

    pub(crate) async fn wait_until(&self, condition: impl Fn(NetworkState) -> bool) {
        let _ = self.subscribe().wait_for(|state| condition(*state)).await;
    }
}
