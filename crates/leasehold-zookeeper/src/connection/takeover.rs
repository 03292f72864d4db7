//! Lets a new client take over a session whose client was refused on reconnection.
//!
//! zookeeper-client 0.11.3 restores its watches before SASL authentication has finished. A server
//! that enforces SASL then closes the connection, and the client stops with `AuthFailed`. The
//! session is still alive, though, and a client without watches can continue it.
//!
//! **zookeeper-client 0.12 makes this workaround unnecessary.** When you upgrade, remove this file
//! and the special cases in other files, which all mention `takeover`. The same goes for
//! [`watch_restore`](super::watch_restore), which deals with servers that don't enforce SASL.
//!
//! # Implementation
//!
//! 1. The renewal task drives the takeover by polling [`session_states`]. Until the new client is
//!    ready, the session counts as disconnected, so short connections renew it and its local
//!    deadline limits how long we try.
//! 2. The old client has stopped for good, so the two never send requests side by side. It was
//!    refused before it sent any of its queued requests, which therefore fail as `Unavailable`.
//! 3. The old client fires all its watches when it stops. Each waiter then sets a new watch, and
//!    compares the node with what it last saw, so it can't miss a change in between.
//! 4. A server refuses a client that has seen a newer state than its own, but the new client hasn't
//!    seen anything. To keep the session's reads from going back in time, the client
//!    [brings its server up to date](crate::client::CatchUp) before anyone else gets to use it.
//! 5. Whatever relies on an unbroken connection sees `AuthFailed` as an interruption. Anything that
//!    keeps watching the states after that has to get them from the [`Connection`] again.
//! 6. The new client has no watches, so if it is refused too, the credentials are no longer valid
//!    and the session ends.
//! 7. **Dropping a connected client closes the session.** We drop the new client only if it has
//!    stopped or the session has ended locally, which is also the only time that the stream is
//!    dropped. A connection attempt that is dropped merely disconnects.

use std::sync::Arc;

use futures::{Stream, stream};
use tokio::time::sleep;
use zookeeper_client::{Client, Error, SessionInfo, SessionState, StateWatcher};

use super::{Connection, watch_retry};
use crate::client::CatchUp;
use crate::client::extra_client::Dialer;
use crate::client::spawner::connect_on_tokio;

/// Where the session's next state comes from.
enum Phase<'a> {
    /// The current client reports it.
    Following(StateWatcher),
    /// The client was refused, so it depends on the takeover.
    TakingOver(&'a Dialer),
    /// The takeover failed, and there are no more states.
    Ended,
}

/// Returns the states that follow the last one seen by `states`, and replaces the session's client
/// whenever it is refused. The application's own client is never replaced.
pub(crate) fn session_states(
    connection: &Connection,
    states: StateWatcher,
) -> impl Stream<Item = SessionState> {
    stream::unfold(Phase::Following(states), move |phase| async move {
        match phase {
            Phase::Following(mut states) => {
                let state = states.changed().await;
                Some(on_state(connection, state, states))
            }
            Phase::TakingOver(dialer) => match take_over(connection, dialer).await {
                Ok(mut states) => {
                    let state = states.state();
                    Some(on_state(connection, state, states))
                }
                Err(final_state) => Some((final_state, Phase::Ended)),
            },
            Phase::Ended => None,
        }
    })
}

/// Returns what a state of the client means for the session, and the next phase.
fn on_state(connection: &Connection, state: SessionState, states: StateWatcher) -> (SessionState, Phase<'_>) {
    match (state, connection.dialer()) {
        (SessionState::AuthFailed, Some(dialer)) => (SessionState::Disconnected, Phase::TakingOver(dialer)),
        _ => (state, Phase::Following(states)),
    }
}

/// Gives the session a new client and returns that client's states, or the state in which the
/// session has ended.
async fn take_over(connection: &Connection, dialer: &Dialer) -> Result<StateWatcher, SessionState> {
    let session = connection.client.lock().as_ref().map(|client| client.session().clone());
    let Some(session) = session else { return Err(SessionState::Closed) };

    let client = connect(dialer, session).await?;
    catch_up(&client, &connection.catch_up).await?;

    let states = client.state_watcher();
    *connection.states.lock() = states.clone();

    match &mut *connection.client.lock() {
        Some(current) => *current = Arc::new(client),
        None => return Err(SessionState::Closed),
    }
    Ok(states)
}

/// Connects a client to `session`, retrying for as long as the servers are unreachable.
async fn connect(dialer: &Dialer, session: SessionInfo) -> Result<Client, SessionState> {
    let Dialer { settings, ttl } = dialer;
    let mut backoff = watch_retry::new_backoff();
    loop {
        settings.refresh_certificates().await;
        let connector = settings.connector(*ttl).with_session(session.clone());

        match connect_on_tokio(connector, &settings.main_connect_string()).await {
            Ok(client) => return Ok(client),
            Err(Error::AuthFailed) => return Err(SessionState::AuthFailed),
            Err(Error::SessionExpired) => return Err(SessionState::Expired),
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

/// Brings the client's server up to date, retrying until the client stops.
async fn catch_up(client: &Client, catch_up: &CatchUp) -> Result<(), SessionState> {
    let mut backoff = watch_retry::new_backoff();
    loop {
        let outcome = catch_up.no_op().send(client, catch_up.node()).await;
        if outcome.is_ok() {
            return Ok(());
        }

        let state = client.state();
        if state.is_terminated() {
            return Err(state);
        }
        sleep(backoff.next_delay()).await;
    }
}
