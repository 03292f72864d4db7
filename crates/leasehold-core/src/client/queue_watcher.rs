//! Following a queue from outside: who is first, or who is in it, with their values.
//!
//! # Implementation
//!
//! One task per queue watcher, on the driver. It reads the queue, publishes what it read in a `watch` channel if that differs from
//! the last, and waits for the next change; a lost session or a broken connection is waited out, after which the queue is read anew. So the
//! channel always ends up with the newest state, may skip states in between, and never ends before the coordinator does.
//!
//! *Nothing is missed.* The revision and the versions that are waited on are those of the state that was published: the
//! revision was looked up before the entries were read, so a change in between is reported at once.
//!
//! [`QueueStates`] takes the newest state from the channel. Of a channel that was closed it takes what is new first.
//!
//! The task ends when the receiver is gone, or when there will be no session any more; then the channel is closed. It is
//! dropped only with its runtime, which closes the channel as well.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::{FutureExt, select_all};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::ReusableBoxFuture;

use crate::contract::backend::{Entry, Queue, WatchTarget};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::engine::queue_entry::transient_backoff;
use crate::engine::{Engine, NoSession};

/// What of a queue is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchScope {
    /// The first entry alone. The entries behind it cost nothing.
    First,
    /// All entries; each costs a watch where the service watches single entries.
    All,
}

/// A state of the queue; `None` until it was read for the first time.
type LatestEntries = Option<Arc<[Entry]>>;

/// Follows a queue until what is answered is dropped.
pub(crate) fn watch_queue(engine: &Arc<Engine>, path: KeyPath, scope: WatchScope) -> QueueStates {
    let (sender, receiver) = watch::channel(None);
    let watcher = QueueWatcher { engine: engine.clone(), path, scope, sender };
    engine.driver.spawn(watcher.run());
    QueueStates { next: ReusableBoxFuture::new(next(receiver)) }
}

/// The receiving end: states of the queue from the first reading on, of which some may be left out, but never the newest.
pub(crate) struct QueueStates {
    next: ReusableBoxFuture<'static, (bool, watch::Receiver<LatestEntries>)>,
}

/// Waits for the next state; whether there is one.
async fn next(mut states: watch::Receiver<LatestEntries>) -> (bool, watch::Receiver<LatestEntries>) {
    let changed = states.changed().await;
    (changed.is_ok(), states)
}

impl QueueStates {
    /// The newest state, once there is one that was not taken yet; `None` when the queue watcher has ended, however often it is asked then.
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

/// What a reading of the queue rests on.
struct EntriesSnapshot {
    revision: u64,
    entries: Arc<[Entry]>,
}

impl QueueWatcher {
    async fn run(self) {
        let mut backoff = transient_backoff(&self.engine.random_source);
        loop {
            let live = tokio::select! {
                () = self.sender.closed() => return,
                () = self.engine.draining.cancelled() => return,
                live = self.engine.live_session() => live,
            };
            let live = match live {
                Ok(live) => live,
                // Waiting cures a refusal, should the rights be given later; there is nobody to tell it to.
                Err(NoSession::Refused(_)) => {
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
                stepped = self.publish_and_wait(&*queue) => stepped,
            };
            match stepped {
                Ok(()) => backoff = transient_backoff(&self.engine.random_source),
                Err(error) => {
                    if error.kind() == BackendErrorKind::SessionLost {
                        live.liveness().end(LossReason::SessionEnded);
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Reads, publishes, and waits for the next change.
    async fn publish_and_wait(&self, queue: &dyn Queue) -> Result<(), BackendError> {
        let snapshot = self.read(queue).await?;
        self.sender.send_if_modified(|published| {
            let differs = published.as_ref() != Some(&snapshot.entries);
            *published = Some(snapshot.entries.clone());
            differs
        });
        let of_entry = |entry: &Entry| {
            let (attempt, mode, version) = (entry.attempt, entry.mode, Some(entry.version));
            queue.changed(WatchTarget::Entry { attempt, mode, version })
        };
        let of_queue = || queue.changed(WatchTarget::Queue { revision: snapshot.revision });
        match (self.scope, snapshot.entries.first()) {
            (WatchScope::First, Some(first)) => of_entry(first).await,
            (WatchScope::First, None) => of_queue().await,
            (WatchScope::All, _) => {
                let changes = snapshot.entries.iter().map(of_entry).chain([of_queue()]);
                select_all(changes.map(FutureExt::boxed)).await.0
            }
        }
    }

    async fn read(&self, queue: &dyn Queue) -> Result<EntriesSnapshot, BackendError> {
        loop {
            let (mut revision, mut first) = (0, None);
            queue
                .contenders(&mut |contenders| {
                    revision = contenders.revision();
                    first = contenders.first().map(|contender| (contender.attempt, contender.mode));
                })
                .await?;
            let entries: Arc<[Entry]> = match (self.scope, first) {
                (WatchScope::All, _) => queue.entries().await?.into(),
                (WatchScope::First, None) => Arc::new([]),
                (WatchScope::First, Some((first, mode))) => match queue.entry(first).await? {
                    Some(entry) => Arc::new([entry]),
                    // It went meanwhile, and another one is or will be first as soon as what is known here has caught up.
                    None => {
                        queue.changed(WatchTarget::Entry { attempt: first, mode, version: None }).await?;
                        continue;
                    }
                },
            };
            return Ok(EntriesSnapshot { revision, entries });
        }
    }
}
