//! A coordinator's view of a queue's entries and values, shared by all its watchers.
//!
//! # Implementation
//!
//! 1. Each view has a task on the driver. The task keeps the entries, reads only those that are new
//!    or changed, and publishes each state in a `watch` channel. The channel may skip states, but
//!    always reaches the newest state.
//! 2. No change is missed. The task waits on the version of each entry, and on the revision of the
//!    listing. It lists before it reads, so a change in between fires immediately.
//! 3. The task reads everything again in a new session, after an error or a reconnection, and for
//!    new watchers. Each watcher takes a *ticket*, and ignores the states from before its ticket.
//! 4. Notifications can be lost without a reconnection. The session's
//!    [reconciliation](crate::engine::reconciliation) then repairs the listing. The task also reads
//!    one entry in rotation, three times per TTL, which finds a new value or a removed leader.
//! 5. [`QueueStates`] returns the newest unseen state, even if the channel is already closed.
//! 6. The task ends with the last watcher or when the coordinator shuts down. It is dropped only
//!    with its runtime. In all cases the channel closes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, BoxFuture, FutureExt, abortable, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard, ReusableBoxFuture};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contender, Contenders};
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::contract::path_cache::PathCache;
use crate::contract::queue::{Entry, Queue, QueueScope, WatchTarget};
use crate::engine::queue_entry::transient_backoff;
use crate::engine::reconciliation::period;
use crate::engine::stall::Stall;
use crate::engine::{Engine, LiveSession, NoSession};
use crate::error::Error;
use crate::util::environment::Backoff;

/// A single listing replaces the reads of more entries than this, unless they are a small share.
const MAX_SINGLE_READS: usize = 4;

/// The time without an error after which the waits count as working again.
const RECOVERY_TIME: Duration = Duration::from_millis(500);

/// The time to wait for the notification of a known removal, before the queue is listed again.
const NOTIFICATION_TIME: Duration = Duration::from_millis(250);

/// The part of a queue to watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchScope {
    /// Only the first entry. Later entries are not read.
    First,
    /// All entries.
    All,
}

/// The views of a coordinator, indexed by [`WatchScope`].
#[derive(Default)]
pub(crate) struct QueueViews([PathCache<QueueView>; 2]);

/// The watchers' side of a task.
struct QueueView {
    last_ticket: watch::Sender<u64>,
    states: watch::Receiver<State>,
    _stop: DropGuard,
}

#[derive(Clone, Default)]
struct State {
    /// The last ticket from before the latest complete read.
    ticket: u64,
    entries: Arc<[Entry]>,
}

impl QueueViews {
    pub(crate) fn subscribe(&self, engine: &Arc<Engine>, path: KeyPath, scope: WatchScope) -> QueueStates {
        let mut new_task = None;
        let view = self.0[scope as usize].get_or_insert_with(&path, || {
            let (last_ticket, tickets) = watch::channel(0);
            let (sender, states) = watch::channel(State::default());
            let stop = CancellationToken::new();
            let stall = Stall::new(engine);
            let path = path.clone();
            let backoff = transient_backoff(&engine.random_source);
            let engine = engine.clone();
            let task = QueueWatcher { engine, path, scope, tickets, sender, stall, backoff };
            new_task = Some(stop.clone().run_until_cancelled_owned(task.run()));
            QueueView { last_ticket, states, _stop: stop.drop_guard() }
        });
        let mut ticket = 0;
        view.last_ticket.send_modify(|last| {
            *last += 1;
            ticket = *last;
        });
        if let Some(task) = new_task {
            engine.driver.spawn(task);
        }
        QueueStates {
            next: ReusableBoxFuture::new(next(view.states.clone())),
            ticket,
            last: None,
            _view: view,
        }
    }
}

/// A stream of queue states. It may skip states, but never the newest.
pub(crate) struct QueueStates {
    next: ReusableBoxFuture<'static, (bool, watch::Receiver<State>)>,
    ticket: u64,
    last: Option<Arc<[Entry]>>,
    _view: Arc<QueueView>,
}

/// Waits for the next state. Returns `false` if the channel is closed.
async fn next(mut states: watch::Receiver<State>) -> (bool, watch::Receiver<State>) {
    let changed = states.changed().await;
    (changed.is_ok(), states)
}

impl QueueStates {
    /// Polls for the newest unseen state. Keeps returning `None` once the watcher has ended.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<[Entry]>>> {
        loop {
            let (changed, mut states) = ready!(self.next.poll(context));
            let State { ticket, entries } = states.borrow_and_update().clone();
            self.next.set(next(states));
            if !changed {
                return Poll::Ready(None);
            }
            if ticket >= self.ticket && self.last.as_ref().is_none_or(|last| !Arc::ptr_eq(last, &entries)) {
                return Poll::Ready(Some(self.last.insert(entries).clone()));
            }
        }
    }
}

struct QueueWatcher {
    engine: Arc<Engine>,
    path: KeyPath,
    scope: WatchScope,
    tickets: watch::Receiver<u64>,
    sender: watch::Sender<State>,
    stall: Stall,
    backoff: Backoff,
}

impl QueueWatcher {
    async fn run(mut self) {
        let engine = self.engine.clone();
        engine
            .draining
            .run_until_cancelled(async {
                loop {
                    let error = match engine.live_session().await {
                        Ok(live) => tokio::select! {
                            biased;
                            _ = live.liveness().wait_loss_noticed() => continue,
                            Err(error) = self.follow(&live) => {
                                if error.kind() == BackendErrorKind::SessionLost {
                                    live.liveness().end(LossReason::SessionEnded);
                                }
                                Arc::new(error)
                            }
                        },
                        // The stream cannot report errors. Retry, since access may be granted
                        // later.
                        Err(NoSession::Refused(error)) => error,
                        Err(NoSession::Closed | NoSession::DriverGone) => return,
                    };
                    let error = Error::from_backend("watch", error).with_name(self.path.name());
                    self.stall.record(&error.with_backend(engine.backend_name));
                    sleep(self.backoff.next_delay()).await;
                }
            })
            .await;
    }

    /// Publishes the states of the queue, until a request fails.
    async fn follow(&mut self, live: &LiveSession) -> Result<Infallible, BackendError> {
        let queue = live.session.queue(&self.path);
        let period = period(live.session.ttl());
        let mut known = KnownEntries::new(&*queue, self.scope, self.engine.request_timeout.min(period));
        let mut reconnections = live.beliefs.reconnections();
        let mut ticket = None;
        let mut rotate_at = Instant::now() + period;
        let mut recovered_at = None;
        let mut is_recovering = true;
        let mut is_notified = false;
        loop {
            let served = match ticket {
                Some(served) => served,
                None => {
                    reconnections.mark_unchanged();
                    let served = *ticket.insert(*self.tickets.borrow_and_update());
                    known.forget_all().await;
                    served
                }
            };
            let (revision, entries) = known.update(std::mem::take(&mut is_notified)).await?;
            let needs_listing = self.scope == WatchScope::All || entries.is_empty();
            self.publish(served, entries);
            let recovered_at = *recovered_at.get_or_insert(Instant::now() + RECOVERY_TIME);
            let mut listing_changed =
                pin!(async { queue.wait(QueueScope::Observed, WatchTarget::Queue { revision }).await });
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = self.tickets.changed() => ticket = None,
                    Ok(()) = reconnections.changed() => ticket = None,
                    () = sleep_until(recovered_at), if is_recovering => {
                        is_recovering = false;
                        self.backoff = transient_backoff(&self.engine.random_source);
                        self.stall.end();
                        continue;
                    }
                    () = sleep_until(rotate_at) => {
                        rotate_at = Instant::now() + period;
                        if !known.forget_next_in_rotation() {
                            continue;
                        }
                    }
                    changed = known.wait_changed() => is_notified = changed.map(|()| true)?,
                    changed = &mut listing_changed, if needs_listing => is_notified = changed.map(|_| true)?,
                }
                break;
            }
        }
    }

    fn publish(&self, ticket: u64, entries: Vec<Entry>) {
        self.sender.send_if_modified(|state| {
            let differs = *state.entries != *entries;
            if differs {
                state.entries = entries.into();
            }
            std::mem::replace(&mut state.ticket, ticket) != ticket || differs
        });
    }
}

/// The entries that need no further read, each with its wait.
struct KnownEntries<'a> {
    queue: &'a dyn Queue,
    scope: WatchScope,
    reload_timeout: Duration,
    entries: BTreeMap<AttemptId, KnownEntry>,
    waits: FuturesUnordered<Abortable<BoxFuture<'a, Result<AttemptId, BackendError>>>>,
    last_in_rotation: Option<AttemptId>,
}

struct KnownEntry {
    entry: Entry,
    wait: AbortHandle,
}

impl Drop for KnownEntry {
    fn drop(&mut self) {
        self.wait.abort();
    }
}

impl<'a> KnownEntries<'a> {
    fn new(queue: &'a dyn Queue, scope: WatchScope, reload_timeout: Duration) -> Self {
        Self {
            queue,
            scope,
            reload_timeout,
            entries: BTreeMap::new(),
            waits: FuturesUnordered::new(),
            last_in_rotation: None,
        }
    }

    async fn forget_all(&mut self) {
        self.entries.clear();
        self.waits.clear();
        self.reload().await;
    }

    /// After a timeout, the reload continues, and ends the waits that it affects.
    async fn reload(&mut self) {
        let _ = timeout(self.reload_timeout, self.queue.reload()).await;
    }

    /// Returns `false` if there is no entry. Goes backwards, like the rotation over held entries.
    fn forget_next_in_rotation(&mut self) -> bool {
        let earlier = self.last_in_rotation.and_then(|last| self.entries.range(..last).next_back());
        self.last_in_rotation = earlier.or(self.entries.last_key_value()).map(|(attempt, _)| *attempt);
        self.last_in_rotation.is_some_and(|attempt| self.entries.remove(&attempt).is_some())
    }

    /// Waits until an entry changes, and forgets all entries that have changed.
    async fn wait_changed(&mut self) -> Result<(), BackendError> {
        let mut changed = loop {
            match self.waits.next().await {
                Some(Ok(changed)) => break Some(Ok(changed)),
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        };
        while let Some(outcome) = changed {
            if let Ok(attempt) = outcome {
                self.entries.remove(&attempt?);
            }
            changed = self.waits.next().now_or_never().flatten();
        }
        Ok(())
    }

    /// Lists the queue and reads the unknown entries. Returns the revision and all entries.
    ///
    /// Only after a notification, values that came with notifications replace reads.
    async fn update(&mut self, is_notified: bool) -> Result<(u64, Vec<Entry>), BackendError> {
        let mut may_skip_removed = false;
        loop {
            let mut revision = 0;
            let mut listed = Vec::new();
            let count = if self.scope == WatchScope::First { 1 } else { usize::MAX };
            let visit = &mut |all: &Contenders| {
                revision = all.revision();
                listed = all.iter().take(count).collect();
            };
            self.queue.view(QueueScope::Observed, visit).await?;
            self.read_unknown(&listed, is_notified).await?;
            let found = |listed: &Contender| Some(self.entries.get(&listed.attempt)?.entry.clone());
            let Some(&Contender { attempt, mode, .. }) = listed
                .iter()
                .find(|listed| !self.entries.contains_key(&listed.attempt))
                .filter(|_| !may_skip_removed)
            else {
                return Ok((revision, listed.iter().filter_map(found).collect()));
            };
            // The listing is outdated. Usually, the notification of the removal is under way.
            let queue = self.queue;
            let target = WatchTarget::Entry { attempt, mode, version: None };
            let removed = |limit| timeout(limit, queue.wait(QueueScope::Observed, target));
            // A busy queue must not delay a list for ever, but an election without its first entry
            // would seem to have no leader.
            may_skip_removed = self.scope == WatchScope::All;
            if removed(NOTIFICATION_TIME).await.ok().transpose()?.is_none() {
                self.reload().await;
                if !may_skip_removed {
                    removed(self.reload_timeout).await.ok().transpose()?;
                }
            }
        }
    }

    /// Makes the known entries equal to `listed`, except for those that have been removed since.
    async fn read_unknown(&mut self, listed: &[Contender], is_notified: bool) -> Result<(), BackendError> {
        let queue = self.queue;
        let mut before = std::mem::take(&mut self.entries);
        let mut unknown = Vec::new();
        for &Contender { attempt, mode, .. } in listed {
            match before.remove(&attempt).filter(|known| known.entry.mode == mode) {
                Some(known) => drop(self.entries.insert(attempt, known)),
                None => unknown.push(attempt),
            }
        }
        let mut notified = Vec::new();
        if is_notified {
            unknown
                .retain(|attempt| queue.notified_entry(*attempt).map(|entry| notified.push(entry)).is_none());
        }
        let read = if unknown.len() > MAX_SINGLE_READS.max(listed.len() / 4) {
            unknown.sort_unstable();
            let mut all = queue.entries().await?;
            all.retain(|entry| unknown.binary_search(&entry.attempt).is_ok());
            all
        } else {
            try_join_all(unknown.into_iter().map(|attempt| queue.entry(attempt)))
                .await?
                .into_iter()
                .flatten()
                .collect()
        };
        for entry in notified.into_iter().chain(read) {
            let Entry { attempt, mode, version, .. } = entry;
            let target = WatchTarget::Entry { attempt, mode, version: Some(version) };
            let (changed, wait) = abortable(
                async move { queue.wait(QueueScope::Observed, target).await.map(|_| attempt) }.boxed(),
            );
            self.waits.push(changed);
            self.entries.insert(attempt, KnownEntry { entry, wait });
        }
        Ok(())
    }
}
