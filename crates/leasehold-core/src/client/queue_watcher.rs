//! A watcher of a queue's entries and values without joining the queue.
//!
//! # Implementation
//!
//! 1. Each watcher has a task on the driver. The task reads the queue, publishes a changed state in
//!    a `watch` channel, and waits for the next change.
//! 2. After a lost session or connection, the task reads again. So the channel may skip states, but
//!    always reaches the newest state.
//! 3. No change is missed. The task waits on the revision and versions of the published state. It
//!    reads the revision before the entries, so a change in between fires immediately.
//! 4. [`QueueStates`] returns the newest unseen state, even if the channel is already closed.
//! 5. The task ends when the receiver is dropped or the coordinator shuts down. It is dropped only
//!    with its runtime. In all cases the channel closes.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::{FutureExt, select_all};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::ReusableBoxFuture;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{Entry, Queue, QueueScope, WatchTarget};
use crate::contract::session_deadline::LossReason;
use crate::engine::queue_entry::transient_backoff;
use crate::engine::stall::Stall;
use crate::engine::{Engine, NoSession};
use crate::error::Error;

/// The part of a queue to watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchScope {
    /// Only the first entry. Later entries cost nothing.
    First,
    /// All entries. Each costs a watch if the service watches entries individually.
    All,
}

/// A state of the queue, or `None` before the first read.
type LatestEntries = Option<Arc<[Entry]>>;

/// Watches a queue until the returned value is dropped.
pub(crate) fn watch_queue(engine: &Arc<Engine>, path: KeyPath, scope: WatchScope) -> QueueStates {
    let (sender, receiver) = watch::channel(None);
    let watcher = QueueWatcher { engine: engine.clone(), path, scope, sender };
    engine.driver.spawn(watcher.run());
    QueueStates { next: ReusableBoxFuture::new(next(receiver)) }
}

/// A stream of queue states. It may skip states, but never the newest.
pub(crate) struct QueueStates {
    next: ReusableBoxFuture<'static, (bool, watch::Receiver<LatestEntries>)>,
}

/// Waits for the next state. Returns `false` if the channel is closed.
async fn next(mut states: watch::Receiver<LatestEntries>) -> (bool, watch::Receiver<LatestEntries>) {
    let changed = states.changed().await;
    (changed.is_ok(), states)
}

impl QueueStates {
    /// Polls for the newest unseen state. Keeps returning `None` once the watcher has ended.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<[Entry]>>> {
        loop {
            let (changed, mut states) = ready!(self.next.poll(context));
            let snapshot = states.borrow_and_update().clone();
            self.next.set(next(states));
            if !changed {
                return Poll::Ready(None);
            }
            // Otherwise nothing has been read yet.
            if snapshot.is_some() {
                return Poll::Ready(snapshot);
            }
        }
    }
}

struct QueueWatcher {
    engine: Arc<Engine>,
    path: KeyPath,
    scope: WatchScope,
    sender: watch::Sender<LatestEntries>,
}

/// The entries of a queue, with the revision read before them.
struct EntriesSnapshot {
    revision: u64,
    entries: Arc<[Entry]>,
}

impl QueueWatcher {
    async fn run(self) {
        let mut backoff = transient_backoff(&self.engine.random_source);
        let mut stall = Stall::new(&self.engine);
        loop {
            let live = tokio::select! {
                () = self.sender.closed() => return,
                () = self.engine.draining.cancelled() => return,
                live = self.engine.live_session() => live,
            };
            let live = match live {
                Ok(live) => live,
                // The stream cannot report errors. Retry, since access may be granted later.
                Err(NoSession::Refused(error)) => {
                    stall.record(&self.error(error));
                    tokio::select! {
                        () = self.sender.closed() => return,
                        () = self.engine.draining.cancelled() => return,
                        () = sleep(backoff.next_delay()) => continue,
                    }
                }
                Err(NoSession::Closed | NoSession::DriverGone) => return,
            };
            let queue = live.session.queue(&self.path);
            let stepped = tokio::select! {
                () = self.sender.closed() => return,
                () = self.engine.draining.cancelled() => return,
                _ = live.liveness().wait_loss_noticed() => continue,
                stepped = self.publish_and_wait(&*queue, &mut stall) => stepped,
            };
            match stepped {
                Ok(()) => backoff = transient_backoff(&self.engine.random_source),
                Err(error) => {
                    if error.kind() == BackendErrorKind::SessionLost {
                        live.liveness().end(LossReason::SessionEnded);
                    }
                    stall.record(&self.error(Arc::new(error)));
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    fn error(&self, error: Arc<BackendError>) -> Error {
        Error::from_backend("watch", error).with_name(self.path.name()).with_backend(self.engine.backend_name)
    }

    /// Reads, publishes, and waits for the next change.
    async fn publish_and_wait(&self, queue: &dyn Queue, stall: &mut Stall) -> Result<(), BackendError> {
        let snapshot = self.read(queue).await?;
        stall.end();
        self.sender.send_if_modified(|published| {
            let differs = published.as_ref() != Some(&snapshot.entries);
            *published = Some(snapshot.entries.clone());
            differs
        });
        let of_entry = |entry: &Entry| {
            let (attempt, mode, version) = (entry.attempt, entry.mode, Some(entry.version));
            queue.wait(QueueScope::Whole, WatchTarget::Entry { attempt, mode, version })
        };
        let of_queue = || queue.wait(QueueScope::Whole, WatchTarget::Queue { revision: snapshot.revision });
        let changed = match (self.scope, snapshot.entries.first()) {
            (WatchScope::First, Some(first)) => of_entry(first).await,
            (WatchScope::First, None) => of_queue().await,
            (WatchScope::All, _) => {
                let changes = snapshot.entries.iter().map(of_entry).chain([of_queue()]);
                select_all(changes.map(FutureExt::boxed)).await.0
            }
        };
        changed.map(drop)
    }

    async fn read(&self, queue: &dyn Queue) -> Result<EntriesSnapshot, BackendError> {
        loop {
            let (mut revision, mut first) = (0, None);
            queue
                .view(QueueScope::Whole, &mut |contenders| {
                    revision = contenders.revision();
                    first = contenders.first().map(|contender| (contender.attempt, contender.mode));
                })
                .await?;
            let entries: Arc<[Entry]> = match (self.scope, first) {
                (WatchScope::All, _) => queue.entries().await?.into(),
                (WatchScope::First, None) => Arc::new([]),
                (WatchScope::First, Some((first, mode))) => match queue.entry(first).await? {
                    Some(entry) => Arc::new([entry]),
                    // The entry was just removed. Wait until the local view shows the removal.
                    None => {
                        queue
                            .wait(
                                QueueScope::Whole,
                                WatchTarget::Entry { attempt: first, mode, version: None },
                            )
                            .await?;
                        continue;
                    }
                },
            };
            return Ok(EntriesSnapshot { revision, entries });
        }
    }
}
