//! Lets a session's streams and listings share the names in a directory.
//!
//! The server can't filter by name, so every prefix needs all of them.
//!
//! # Implementation
//!
//! 1. A caller only uses a [listing that was sent after it arrived](SharedRequest), and through its
//!    own client. The listing therefore follows the caller's watch and its earlier requests.
//! 2. All streams check their names at the same times, so a round takes about two listings.
//! 3. The names are sorted by a separate task, which ends when the last caller is dropped. If the
//!    callers did it in turns, a thousand of them would keep the driver as busy as a single sort.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, collect_yielding};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use zookeeper_client::{Client, Error};

use crate::client::shared_request::SharedRequest;
use crate::connection::Request;

#[derive(Default)]
pub(super) struct ChildNames {
    sorted: BTreeSet<String>,
    /// The directory's `pzxid`, or 0 if it doesn't exist.
    pub(super) zxid: i64,
}

impl ChildNames {
    pub(super) fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> + Send {
        let rest = self.sorted.range::<str, _>((Included(prefix), Unbounded));
        rest.take_while(move |name| name.starts_with(prefix))
    }
}

/// The listings of one directory through one client.
#[derive(Default)]
struct Directory {
    client: Weak<Client>,
    listing: Arc<SharedRequest<Arc<ChildNames>>>,
}

pub(super) struct SharedListings {
    directories: Mutex<HashMap<String, Directory>>,
    created: Instant,
}

impl SharedListings {
    pub(super) fn new() -> Self {
        Self { directories: Mutex::default(), created: Instant::now() }
    }

    /// Returns the next time at which the session's streams check their names.
    pub(super) fn next_check(&self, interval: Duration) -> Instant {
        let rounds = self.created.elapsed().div_duration_f64(interval).floor();
        self.created + interval.mul_f64(rounds + 1.0)
    }

    pub(super) async fn list(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> Result<Arc<ChildNames>, BackendError> {
        let listing = self.listing_of(request.client(), path);
        let reply = request.reply(listing.begin(list(request.client().clone(), path.to_owned()))).await;
        request.read(reply).await
    }

    fn listing_of(&self, client: &Arc<Client>, path: &str) -> Arc<SharedRequest<Arc<ChildNames>>> {
        let client = Arc::downgrade(client);
        let mut directories = self.directories.lock();
        let directory = directories.entry(path.to_owned()).or_default();
        if !directory.client.ptr_eq(&client) {
            *directory = Directory { client, listing: Arc::default() };
        }
        directory.listing.clone()
    }
}

async fn list(client: Arc<Client>, path: String) -> Result<Arc<ChildNames>, Error> {
    let (names, stat) = match client.get_children(&path).await {
        Err(Error::NoNode) => return Ok(Arc::default()),
        listed => listed?,
    };

    let sorting = AbortOnDropHandle::new(tokio::spawn(collect_yielding(names)));
    // The task only fails if the runtime is shutting down.
    let sorted = sorting.await.map_err(|_| Error::ClientClosed)?;
    Ok(Arc::new(ChildNames { sorted, zxid: stat.pzxid }))
}
