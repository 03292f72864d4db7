//! Everything that works without a leasehold session: choosing a server, connecting to it and
//! sending single requests.

pub(crate) mod acl;
mod catch_up;
mod disconnect_tracker;
pub(crate) mod ensemble;
pub(crate) mod extra_client;
mod mute_logs;
pub(crate) mod probe;
pub(crate) mod root;
pub(crate) mod shared_request;
pub(crate) mod spawner;
pub(crate) mod survey;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod transaction;

use zookeeper_client::{Client, Error, SessionState, StateWatcher};

pub(crate) use self::catch_up::{CatchUp, NoOp};
pub(crate) use self::disconnect_tracker::DisconnectTracker;

pub(crate) async fn wait_connected(client: &Client) -> Result<(), Error> {
    if client.state() == SessionState::SyncConnected {
        return Ok(());
    }

    let mut states = client.state_watcher();
    loop {
        match states.peek_state() {
            SessionState::SyncConnected => return Ok(()),
            SessionState::AuthFailed => return Err(Error::AuthFailed),
            SessionState::Expired => return Err(Error::SessionExpired),
            SessionState::Closed => return Err(Error::ClientClosed),
            _ => states.changed().await,
        };
    }
}

/// Returns the first state that `is_awaited` accepts, starting with the current one.
pub(crate) async fn wait_for_state(
    mut states: StateWatcher,
    is_awaited: impl Fn(SessionState) -> bool,
) -> SessionState {
    let mut state = states.state();
    while !is_awaited(state) {
        state = states.changed().await;
    }
    state
}
