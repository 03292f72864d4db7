//! Shared listings of a queue.
//!
//! # Implementation
//!
//! 1. Callers that arrive during a pending listing all share the next listing.
//! 2. A caller never gets a listing requested before its call, which could be older than changes
//!    the caller has seen.
//! 3. A separate task runs the listings while callers wait. If the first caller ran them, the rest
//!    would be stuck whenever that caller was cancelled or stopped being polled.
//! 4. The last listing is kept for looking up node names and starting a
//!    [handoff](crate::queue::handoff), but is never used to answer a read.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::AttemptId;
use leasehold_core::backend::sync::Mutex;
use tokio::sync::oneshot;
use zookeeper_client::{Client, Error};

use crate::client::DisconnectTracker;
use crate::connection::{Connection, MAX_IN_FLIGHT};
use crate::layout::listing::{Children, Listing};
use crate::layout::{Directory, Layout, NodeName};

pub(super) type ListResult = Result<Arc<Listing>, Error>;

/// The listing state shared by all users of a queue.
pub(crate) struct QueueReader {
    connection: Arc<Connection>,
    directory: Directory,
    last: Mutex<Option<Arc<Listing>>>,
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
        let can_count = AtomicBool::new(directory.layout == Layout::Native);
        Self { connection, directory, last: Mutex::default(), pending: Mutex::default(), can_count }
    }

    /// Returns `true` if the transaction that creates an entry can also count the entries.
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

    /// Returns the last listing, however old.
    pub(crate) fn last_listing(&self) -> Option<Arc<Listing>> {
        self.last.lock().clone()
    }

    /// Makes the next handoff begin from a new listing.
    pub(crate) fn forget_last_listing(&self) {
        *self.last.lock() = None;
    }

    /// Returns the last known name of an attempt's node, without a request.
    pub(crate) fn known_name(&self, attempt: AttemptId) -> Option<NodeName> {
        match self.connection.attempts.status(attempt) {
            Some(status) => status.name(),
            None => self.last_listing()?.name_of(attempt),
        }
    }

    /// Lists the queue. Passes the request to the client before the future is polled.
    pub(crate) fn list<'a>(&'a self, client: &'a Client) -> impl Future<Output = ListResult> + Send + 'a {
        let disconnect_tracker = DisconnectTracker::from_now(client);
        let mut reply = client.get_children(&self.directory.path);

        async move {
            let mut created = HashMap::new();
            let mut listed_before: Option<HashSet<AttemptId>> = None;
            let mut listing = loop {
                let mut children = match reply.await {
                    Ok((names, stat)) => Children::new(self.directory.layout, &names, stat.pzxid),
                    Err(Error::NoNode) => Children::default(),
                    Err(error) => return Err(error),
                };
                if let Some(listed) = &listed_before {
                    children.names.retain(|name| listed.contains(&name.attempt));
                }

                if !children.is_saturated() {
                    break children.by_sequence();
                }

                created = self.creation_zxids(client, &children, &created).await?;
                if children.names.iter().all(|name| created.contains_key(name)) {
                    break children.by_creation(created);
                }

                // Skipping the deleted node would hide earlier changes, such as its replacement. We
                // leave out newer entries so that the loop terminates even in a busy queue.
                listed_before = Some(children.names.iter().map(|name| name.attempt).collect());
                reply = client.get_children(&self.directory.path);
            };

            if listed_before.is_some() {
                // Make sure that anyone waiting for the queue to change finds the entries that we
                // left out.
                listing.contenders.set_revision(listing.revision().saturating_sub(1));
            }
            listing.disconnect_tracker = Some(disconnect_tracker);

            let listing = Arc::new(listing);
            *self.last.lock() = Some(listing.clone());
            Ok(listing)
        }
    }

    /// Returns the creation zxids of the children, omitting any that turn out to have been deleted.
    async fn creation_zxids(
        &self,
        client: &Client,
        children: &Children,
        known: &HashMap<NodeName, i64>,
    ) -> Result<HashMap<NodeName, i64>, Error> {
        let last = self.last_listing().unwrap_or_default();
        let mut created = HashMap::with_capacity(children.names.len());
        let mut unknown = Vec::new();

        for name in &children.names {
            let known_zxid = known.get(name).copied().or_else(|| last.creation_zxid(name));
            if let Some(zxid) = known_zxid {
                created.insert(*name, zxid);
            } else {
                unknown.push(self.read_creation_zxid(client, *name));
            }
        }

        let asked: Vec<_> = stream::iter(unknown).buffer_unordered(MAX_IN_FLIGHT).try_collect().await?;
        created.extend(asked.into_iter().flatten());
        Ok(created)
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
        if !pending.task_running {
            return None;
        }
        Some(std::mem::take(&mut pending.waiting))
    }
}
