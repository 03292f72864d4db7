//! Shared listings of a queue.
//!
//! # Implementation
//!
//! 1. Callers that arrive during a pending listing all share the next listing.
//! 2. A caller never gets a listing requested before its call, which could be older than changes
//!    the caller has seen.
//! 3. A separate task runs the listings while callers wait. If the first caller did so, cancelling
//!    or not polling this caller would block the rest.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::AttemptId;
use leasehold_core::backend::sync::Mutex;
use tokio::sync::oneshot;
use zookeeper_client::{Client, Error};

use crate::connection::Connection;
use crate::queue::layout::{Directory, Layout, NodeName};
use crate::queue::listing::{Children, Listing};
use crate::queue::listing_cache::ListingCache;
use crate::session::MAX_IN_FLIGHT;

type ListResult = Result<Arc<Listing>, Error>;

/// The listing state shared by all users of a queue.
pub(crate) struct QueueReader {
    connection: Arc<Connection>,
    directory: Directory,
    pub(crate) cache: ListingCache,
    pending: Mutex<PendingReaders>,
    /// `true` for a native directory, until a write to the directory is denied.
    can_count: AtomicBool,
}

#[derive(Default)]
struct PendingReaders {
    /// The callers waiting for the next listing.
    waiting: Vec<oneshot::Sender<ListResult>>,
    /// `true` while `serve_readers` runs.
    task_running: bool,
}

impl QueueReader {
    pub(crate) fn new(connection: Arc<Connection>, directory: Directory) -> Self {
        let counts = AtomicBool::new(directory.layout == Layout::Native);
        Self {
            connection,
            directory,
            cache: ListingCache::default(),
            pending: Mutex::default(),
            can_count: counts,
        }
    }

    /// Returns `true` if a creation can also count the entries.
    pub(crate) fn can_count(&self) -> bool {
        self.can_count.load(Ordering::Relaxed)
    }

    /// Records that this session has no write permission on the directory.
    pub(crate) fn disable_counting(&self) {
        self.can_count.store(false, Ordering::Relaxed);
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) fn path_of(&self, name: &NodeName) -> String {
        self.directory.path_of(name)
    }

    /// Records the permanent deletion of an attempt's entry.
    pub(crate) fn mark_deleted(&self, attempt: AttemptId) {
        if self.directory.layout.can_insert_ahead() {
            self.cache.invalidate();
        } else {
            self.cache.remove(attempt);
        }
    }

    /// Lists the queue. Passes the request to the client before the future is polled.
    pub(crate) fn list<'a>(&'a self, client: &'a Client) -> impl Future<Output = ListResult> + Send + 'a {
        let (sent, reply) = self.cache.stamp_request(|| client.get_children(&self.directory.path));
        async move {
            let (children, stat) = match reply.await {
                Err(Error::NoNode) => return Ok(self.cache.insert(sent, Listing::default())),
                reply => reply?,
            };
            let children = Children::new(self.directory.layout, &children, stat.pzxid);
            Ok(self.cache.insert(sent, self.sort_children(client, children).await?))
        }
    }

    async fn sort_children(&self, client: &Client, children: Children) -> Result<Listing, Error> {
        if !children.is_saturated() {
            return Ok(children.by_sequence());
        }
        let newest = self.cache.newest();
        let mut created = HashMap::with_capacity(children.names.len());
        let mut unknown = Vec::new();
        for name in &children.names {
            match newest.creation_zxid(name) {
                Some(zxid) => drop(created.insert(*name, zxid)),
                None => unknown.push(self.read_creation_zxid(client, *name)),
            }
        }
        let asked: Vec<_> = stream::iter(unknown).buffer_unordered(MAX_IN_FLIGHT).try_collect().await?;
        created.extend(asked.into_iter().flatten());
        Ok(children.by_creation(created))
    }

    /// Returns `None` if the node no longer exists.
    async fn read_creation_zxid(
        &self,
        client: &Client,
        name: NodeName,
    ) -> Result<Option<(NodeName, i64)>, Error> {
        let stat = client.check_stat(&self.path_of(&name)).await?;
        Ok(stat.map(|stat| (name, stat.czxid)))
    }

    /// Returns a listing requested after the first poll. Concurrent callers share the listing.
    pub(crate) async fn list_shared(self: &Arc<Self>) -> ListResult {
        let (answer, answered) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            pending.waiting.push(answer);
            if !pending.task_running {
                pending.task_running = true;
                tokio::spawn(self.clone().serve_readers());
            }
        }
        // The task drops the sender only if the session has ended.
        answered.await.unwrap_or(Err(Error::ClientClosed))
    }

    async fn serve_readers(self: Arc<Self>) {
        while let Some(waiting) = self.take_readers() {
            let Ok(client) = self.connection.client() else { continue };
            let answer = tokio::select! {
                biased;
                () = self.connection.wait_shutdown() => continue,
                answer = self.list(&client) => answer,
            };
            for waiter in waiting {
                // The caller may have cancelled.
                let _ = waiter.send(answer.clone());
            }
        }
    }

    fn take_readers(&self) -> Option<Vec<oneshot::Sender<ListResult>>> {
        let mut pending = self.pending.lock();
        pending.waiting.retain(|waiter| !waiter.is_closed());
        pending.task_running = !pending.waiting.is_empty();
        pending.task_running.then(|| std::mem::take(&mut pending.waiting))
    }
}
