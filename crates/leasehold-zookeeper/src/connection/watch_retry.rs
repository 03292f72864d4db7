//! Watch operations that retry across disconnections.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind, Backoff};
use zookeeper_client::Error;

use crate::client::wait_connected;
use crate::connection::watches::{InitialState, NodeEvent, RegisteredWatch, Watch, WatchKind};
use crate::connection::{Connection, session_lost};
use crate::error::{self, Idempotency};

/// Returns the backoff to use when a connected server rejects a request.
pub(crate) fn new_backoff() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(1))
}

const WHAT: &str = "waiting for a change";

/// Registers a watch. Waits without a timeout while disconnected.
///
/// # Errors
/// Fails on any permanent error, or with `SessionLost` if the session ends.
pub(crate) async fn register_watch(
    connection: &Connection,
    kind: WatchKind,
    path: &str,
) -> Result<WatchHandle, BackendError> {
    let mut backoff = new_backoff();
    loop {
        let watch = connection.watches.watch(&connection.client()?, kind, path);
        let registered = tokio::select! {
            biased;
            () = connection.wait_shutdown() => return Err(session_lost()),
            registered = watch.register() => registered,
        };

        match registered {
            Ok(registered) => {
                return Ok(WatchHandle { initial: registered.initial.clone(), registered, _watch: watch });
            }
            Err(error) => wait_before_retry(connection, error, &mut backoff).await?,
        }
    }
}

/// Waits for the first change after the registration.
///
/// # Errors
/// Returns `SessionLost` if the session ends.
pub(crate) async fn wait_fired(
    connection: &Connection,
    handle: WatchHandle,
) -> Result<NodeEvent, BackendError> {
    let WatchHandle { registered, _watch: _share, .. } = handle;
    tokio::select! {
        biased;
        // Checked first, because the end of a session also fires the watches on its entries.
        () = connection.wait_shutdown() => Err(session_lost()),
        fired = registered.wait_fired() => match fired {
            NodeEvent::SessionEnded => Err(session_lost()),
            fired => Ok(fired),
        },
    }
}

/// Waits until a failed read can be retried.
///
/// # Errors
/// Returns `error` if it is permanent.
pub(crate) async fn wait_before_retry(
    connection: &Connection,
    error: Error,
    backoff: &mut Backoff,
) -> Result<(), BackendError> {
    if error::kind_of(&error, Idempotency::ReadOnly) != BackendErrorKind::Unavailable {
        return Err(error::backend_error(WHAT, Idempotency::ReadOnly, error));
    }

    let client = connection.client()?;
    let ready = async {
        // After a disconnection, the client's state changes before the request fails, so we can
        // rely on `wait_connected`. After any other error, the client may still appear to be
        // connected.
        if error != Error::ConnectionLoss {
            tokio::time::sleep(backoff.next_delay()).await;
        }

        match wait_connected(&client).await {
            // The next attempt gets the new client once the `takeover` has finished.
            Err(Error::AuthFailed) => Ok(()),
            connected => connected,
        }
    };

    tokio::select! {
        biased;
        ready = ready => ready.map_err(|error| error::backend_error(WHAT, Idempotency::ReadOnly, error)),
        () = connection.wait_shutdown() => Err(session_lost()),
    }
}

/// A waiter's reference to a registered watch.
pub(crate) struct WatchHandle {
    pub(crate) initial: InitialState,
    pub(crate) registered: RegisteredWatch,
    _watch: Arc<Watch>,
}
