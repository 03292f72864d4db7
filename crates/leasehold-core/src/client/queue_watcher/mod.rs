//! A coordinator's view of a queue's entries and values, shared by all its watchers.
//!
//! # Implementation
//!
//! 1. Each view has a [task] on the driver. The task keeps the entries, reads only those that are
//!    new or changed, and publishes each state in a `watch` channel. The channel may skip states,
//!    but always reaches the newest state.
//! 2. Each watcher takes a *ticket*, which makes the task read everything again, and ignores any
//!    state that predates that ticket.
//! 3. [`QueueStates`] returns the newest unseen state, even if the channel is already closed.
//! 4. The task exits when the last watcher is dropped or the coordinator shuts down, and is only
//!    cancelled if its runtime is dropped. The channel closes in every case.

mod known_entries;
mod task;

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard, ReusableBoxFuture};

pub(crate) use self::known_entries::WatchScope;
use self::task::{QueueWatcher, State};
use crate::contract::key_path::KeyPath;
use crate::contract::path_cache::PathCache;
use crate::contract::queue::Entry;
use crate::engine::Engine;

/// The views of a coordinator, indexed by [`WatchScope`].
#[derive(Default)]
pub(crate) struct QueueViews([PathCache<QueueView>; 2]);

/// The watchers' side of a task.
struct QueueView {
    last_ticket: watch::Sender<u64>,
    states: watch::Receiver<State>,
    _stop: DropGuard,
}

impl QueueView {
    fn take_ticket(&self) -> u64 {
        let mut ticket = 0;
        self.last_ticket.send_modify(|last| {
            *last += 1;
            ticket = *last;
        });
        ticket
    }
}

impl QueueViews {
    pub(crate) fn subscribe(&self, engine: &Arc<Engine>, path: KeyPath, scope: WatchScope) -> QueueStates {
        let mut new_task = None;
        let view = self.0[scope as usize].get_or_insert_with(&path, || {
            let (last_ticket, tickets) = watch::channel(0);
            let (sender, states) = watch::channel(State::default());
            let stop = CancellationToken::new();

            let watcher = QueueWatcher::new(engine, path.clone(), scope, tickets, sender);
            new_task = Some(stop.clone().run_until_cancelled_owned(watcher.run()));
            QueueView { last_ticket, states, _stop: stop.drop_guard() }
        });

        // Take the ticket before starting a new task, so that the task's first read serves this
        // watcher.
        let ticket = view.take_ticket();
        if let Some(task) = new_task {
            engine.driver.spawn(task);
        }

        let next = ReusableBoxFuture::new(next(view.states.clone()));
        QueueStates { next, ticket, last: None, _view: view }
    }
}

/// A stream of queue states. It may skip states, but never the newest.
pub(crate) struct QueueStates {
    next: ReusableBoxFuture<'static, Next>,
    ticket: u64,
    last: Option<Arc<[Entry]>>,
    _view: Arc<QueueView>,
}

/// The result of waiting for a state, which hands back the receiver for reuse.
enum Next {
    Changed(watch::Receiver<State>),
    Closed(watch::Receiver<State>),
}

async fn next(mut states: watch::Receiver<State>) -> Next {
    match states.changed().await {
        Ok(()) => Next::Changed(states),
        Err(_) => Next::Closed(states),
    }
}

impl QueueStates {
    /// Polls for the newest unseen state. Keeps returning `None` once the watcher has ended.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<[Entry]>>> {
        loop {
            let mut states = match ready!(self.next.poll(context)) {
                Next::Changed(states) => states,
                Next::Closed(states) => {
                    self.next.set(next(states));
                    return Poll::Ready(None);
                }
            };
            let State { ticket, entries } = states.borrow_and_update().clone();
            self.next.set(next(states));

            let is_seen = self.last.as_ref().is_some_and(|last| Arc::ptr_eq(last, &entries));
            if ticket >= self.ticket && !is_seen {
                self.last = Some(entries.clone());
                return Poll::Ready(Some(entries));
            }
        }
    }
}
