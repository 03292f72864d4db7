//! The connections of a generation, which all go to the same server.
//!
//! # Implementation
//!
//! A wait connection is opened under its own lock, so concurrent callers share the result. Callers
//! set the timeouts. A dropped caller closes its new socket, and the next caller connects again.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex as SyncMutex;
use leasehold_core::backend::{BackendError, Endpoint, Endpoints};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::backoff::ConnectBackoff;
use super::dialer::{Dialer, OpenClient};
use super::replication::{Lane, WaitConnection};

pub(super) struct ServerConnection {
    pub(super) generation: u64,
    pub(super) endpoint: Endpoint,
    /// All addresses of the endpoint's host.
    pub(super) candidates: Endpoints,
    pub(super) opened: Arc<OpenClient>,
    for_requests: WaitSlot,
    for_renewals: WaitSlot,
    /// When the last attempt to replace this connection started.
    replacement_at: SyncMutex<Option<Instant>>,
}

type WaitSlot = Mutex<(Option<Arc<WaitConnection>>, ConnectBackoff)>;

impl ServerConnection {
    pub(super) fn new(
        generation: u64,
        endpoint: Endpoint,
        candidates: Endpoints,
        opened: OpenClient,
    ) -> Self {
        Self {
            generation,
            endpoint,
            candidates,
            opened: Arc::new(opened),
            for_requests: WaitSlot::default(),
            for_renewals: WaitSlot::default(),
            replacement_at: SyncMutex::default(),
        }
    }

    /// Records an attempt to replace this connection, or returns `false` if the previous one
    /// started less than `spacing` ago.
    pub(super) fn begin_replacement(&self, spacing: Duration) -> bool {
        let mut last = self.replacement_at.lock();
        if last.is_some_and(|last| last.elapsed() < spacing) {
            return false;
        }

        *last = Some(Instant::now());
        true
    }

    /// Returns the lane's wait connection, connecting first if necessary.
    pub(super) async fn wait_connection(
        &self,
        lane: Lane,
        dialer: &Dialer,
        what: &str,
        request_timeout: Duration,
    ) -> Result<Arc<WaitConnection>, BackendError> {
        let asked_at = Instant::now();
        let slot = match lane {
            Lane::Requests => &self.for_requests,
            Lane::Renewals => &self.for_renewals,
        };

        let (current, backoff) = &mut *slot.lock().await;
        if let Some(current) = current {
            let is_reused = current.try_reuse();
            if is_reused {
                return Ok(current.clone());
            }
        }

        let opening = async {
            let opened = dialer.open(what, &self.endpoint).await;
            if opened.is_err() {
                // If the server is gone, this request closes the main connection. Otherwise that
                // connection stays open for releases.
                let _ = self.opened.request(&redis::cmd("PING")).await;
            }

            let replicas = dialer.config().required_replicas();
            WaitConnection::new(opened?, lane, self.endpoint.clone(), replicas, request_timeout).await
        };

        let opened = backoff.run(asked_at, Box::pin(opening)).await?;
        Ok(current.insert(Arc::new(opened)).clone())
    }
}
