//! Listing one queue, and what its users share of it.
//!
//! # Implementation
//!
//! Many waiters that look at the queue at once share listings. Looks are collected while a listing is under way, and the
//! next one answers them all; nobody is answered by a listing that was sent before they asked, since it may be older
//! than what they have been told. A task that lives for as long as there are looks does the listing: were it done
//! by the first of them, one that is dropped or merely not polled any more would keep the others waiting.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::AttemptId;
use leasehold_core::sync::Mutex;
use tokio::sync::oneshot;
use zookeeper_client::{Client, Error};

use crate::connection::Connection;
use crate::queue::layout::{Directory, Layout, NodeName};
use crate::queue::listing::{Children, Listing};
use crate::queue::listing_cache::ListingCache;
use crate::session::MAX_IN_FLIGHT;

type ListResult = Result<Arc<Listing>, Error>;

/// What the users of one queue share.
pub(crate) struct QueueReader {
    connection: Arc<Connection>,
    directory: Directory,
    pub(crate) cache: ListingCache,
    pending: Mutex<PendingReaders>,
    /// Whether the directory is ours to write to, as far as is known.
    can_count: AtomicBool,
}

#[derive(Default)]
struct PendingReaders {
    /// Who is answered by the next listing.
    waiting: Vec<oneshot::Sender<ListResult>>,
    /// Whether the task is there that takes them.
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

    /// Whether a creation can count the directory.
    pub(crate) fn can_count(&self) -> bool {
        self.can_count.load(Ordering::Relaxed)
    }

    /// Notes that it cannot: somebody has made the directory, and does not let this session write to it.
    pub(crate) fn disable_counting(&self) {
        self.can_count.store(false, Ordering::Relaxed);
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) fn path_of(&self, name: &NodeName) -> String {
        self.directory.path_of(name)
    }

    /// Notes that the entry of an attempt is gone, for good.
    pub(crate) fn mark_deleted(&self, attempt: AttemptId) {
        if self.directory.layout.can_insert_ahead() {
            self.cache.invalidate();
        } else {
            self.cache.remove(attempt);
        }
    }

    /// Lists the queue. The request is handed to the client when this is called.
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

    /// Brings children into the queue's order.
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

    /// The creation zxid of a node, if it is there.
    async fn read_creation_zxid(
        &self,
        client: &Client,
        name: NodeName,
    ) -> Result<Option<(NodeName, i64)>, Error> {
        let stat = client.check_stat(&self.path_of(&name)).await?;
        Ok(stat.map(|stat| (name, stat.czxid)))
    }

    /// A listing that is sent after this is polled first; shared with everybody who asks until then.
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
        // The task goes without answering only when the session has ended.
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
                // Whoever has gone does not need it.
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
