//! A persistent recursive watch on a directory of registers.
//!
//! The server can't filter by name, so the session receives an event for every register in the
//! directory. All of a client's watches on a directory share a single one on the server.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::Relaxed;

use futures::FutureExt;
use leasehold_core::backend::BackendError;
use zookeeper_client::{AddWatchMode, Error, EventType, PersistentWatcher};

use crate::connection::Connection;
use crate::connection::watches::Reservation;

pub(super) struct DirectoryWatch {
    watcher: PersistentWatcher,
    _reservation: Reservation,
}

impl DirectoryWatch {
    /// Returns `None` if the server rejects persistent watches, or the path budget is exhausted.
    /// The directory need not exist.
    pub(super) async fn open(connection: &Connection, directory: &str) -> Result<Option<Self>, BackendError> {
        let watches = &connection.watches;
        if watches.lacks_persistent.load(Relaxed) {
            return Ok(None);
        }
        let request = connection.request("watching registers")?;
        let Some(reservation) = watches.reserve_persistent(request.client(), directory) else {
            return Ok(None);
        };

        let add = async {
            match request.client().watch(directory, AddWatchMode::PersistentRecursive).await {
                Ok(watcher) => Ok(Some(Self { watcher, _reservation: reservation })),
                // The server reports every exception with this code.
                Err(Error::MarshallingError) => {
                    watches.lacks_persistent.store(true, Relaxed);
                    Ok(None)
                }
                Err(error) => Err(request.read_error(error)),
            }
        };
        request.run(add).await
    }

    /// Returns the path of the next node that changes. Returns `None` once the connection has
    /// broken, because a restored watch doesn't report the changes that it missed. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<String> {
        // The watcher panics if the client's task was dropped.
        let event = AssertUnwindSafe(self.watcher.changed()).catch_unwind().await.ok()?;
        if event.event_type == EventType::Session { None } else { Some(event.path) }
    }
}
