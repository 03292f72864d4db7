//! Local copies (replicas) of queues and registers, for backend authors.
//!
//! A replica serves [`Queue::view`](crate::backend::Queue::view) and
//! [`Queue::wait`](crate::backend::Queue::wait) from memory. All of a session's waiters share the
//! replica. When a lock changes hands, the service therefore sends just one event per process,
//! however long the queue is, and only the affected waiters are woken. If your service reports
//! changes through a watch or subscription, all you have to implement is [`ReplicaSource`].
//!
//! - [`ReplicaSource`] opens a watch and loads snapshots.
//! - [`QueueReplica`] and [`RegisterReplica`] store the state, its revision and the waiters.
//! - [`ReplicaTask`] updates a replica from its source while the replica is in use.
//! - [`WatchPacer`] gives waiters priority over holders when opening watches.
//! - [`PathCache`] shares state between the handles for a path.
//! - [`Subscriptions`] serves all watches of a session over one publish/subscribe connection.
//! - [`Waiters`] is a standalone waiter table that you can use with your own state.
//!
//! # Example
//!
//! This example models a service with a single queue. The service numbers its changes and publishes
//! them on a channel.
//!
//! ```
//! use std::future::ready;
//! use std::sync::{Arc, Mutex};
//!
//! use futures_util::{Stream, StreamExt, stream};
//! use leasehold_core::backend::replica::{
//!     EntryChange, ListedEntry, QueueReplica, QueueSnapshot, ReplicaSource, ReplicaTask,
//!     WatchEvent, WatchPacer,
//! };
//! use leasehold_core::backend::{
//!     AttemptIds, BackendError, Contender, Contenders, Mode, WatchTarget,
//! };
//! use tokio::sync::broadcast::{self, error::RecvError};
//! use tokio_util::sync::CancellationToken;
//!
//! struct Service {
//!     entries: Mutex<QueueSnapshot>,
//!     changes: broadcast::Sender<EntryChange>,
//! }
//!
//! impl Service {
//!     /// Removes the first entry and returns the new revision.
//!     fn remove_first(&self) -> u64 {
//!         let mut queue = self.entries.lock().unwrap();
//!         queue.revision += 1;
//!         let attempt = queue.entries.remove(0).contender.attempt;
//!         let _ = self.changes.send(EntryChange::Removed { attempt, revision: queue.revision });
//!         queue.revision
//!     }
//! }
//!
//! /// The source of the replica.
//! struct Entries(Arc<Service>);
//!
//! impl ReplicaSource for Entries {
//!     type Replica = QueueReplica;
//!
//!     fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
//!         let changes = stream::unfold(self.0.changes.subscribe(), async |mut changes| {
//!             let event = match changes.recv().await {
//!                 Ok(change) => WatchEvent::Changed(vec![change]),
//!                 // A new snapshot covers the missed changes.
//!                 Err(RecvError::Lagged(_)) => WatchEvent::Resync,
//!                 Err(RecvError::Closed) => return None,
//!             };
//!             Some((event, changes))
//!         });
//!         stream::once(ready(WatchEvent::Resync)).chain(changes)
//!     }
//!
//!     async fn load(&self) -> Result<QueueSnapshot, BackendError> {
//!         Ok(self.0.entries.lock().unwrap().clone())
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let ids = AttemptIds::new()?;
//! let entry = |position| {
//!     let contender = Contender { attempt: ids.next(), position, mode: Mode::Exclusive };
//!     ListedEntry { contender, version: position }
//! };
//! let entries = vec![entry(1), entry(2)];
//! let first = entries[0].contender;
//! let service = Arc::new(Service {
//!     entries: Mutex::new(QueueSnapshot { revision: 2, entries }),
//!     changes: broadcast::channel(16).0,
//! });
//!
//! // In the backend's queue handle; `closing` and `pacer` belong to the session.
//! let closing = CancellationToken::new();
//! let pacer = WatchPacer::default();
//! let task = Arc::new(ReplicaTask::new(Entries(service.clone()), closing.clone(), pacer));
//! let copy = task.handle();
//! let target = WatchTarget::Entry { attempt: first.attempt, mode: first.mode, version: None };
//! let (gone, ()) = tokio::join!(task.changed(target), async {
//!     // Later reads must show the session's own change.
//!     copy.require_revision(service.remove_first());
//! });
//! gone?;
//! let mut visit = |contenders: &Contenders| assert_eq!(contenders.len(), 1);
//! copy.visit_contenders(&mut visit).await?;
//!
//! // Waits fail when the session ends.
//! closing.cancel();
//! let target = WatchTarget::Queue { revision: 3 };
//! assert!(task.changed(target).await.is_err());
//! # Ok(()) }
//! ```

mod poll_schedule;
mod queue;
mod register;
mod replica_task;
mod source;
mod subscriptions;
mod watch_pacer;

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

pub use crate::contract::path_cache::PathCache;
pub use queue::{EntryChange, ListedEntry, QueueReplica, QueueSnapshot};
pub use register::{RegisterReplica, RegisterState};
pub use replica_task::{ReplicaHandle, ReplicaTask};
pub use source::{Change, Replica, ReplicaSource, Snapshot, WatchEvent};
pub use subscriptions::{Subscriber, SubscriberEvent, Subscription, Subscriptions};
pub use watch_pacer::{WatchPacer, WatchTurn};

/// A table of waiters, indexed by topic. Use the same lock to protect this table and the state
/// being watched.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use std::sync::Mutex;
/// use leasehold_core::backend::replica::{Waiters, WakeList};
///
/// let state = Mutex::new((1, Waiters::default()));
/// // A waiter checks the state and registers before unlocking.
/// let (registration, changed) = {
///     let (value, waiters) = &mut *state.lock().unwrap();
///     assert_eq!(*value, 1);
///     waiters.register("value")
/// };
/// // A writer wakes the waiters after unlocking.
/// let mut woken = WakeList::default();
/// {
///     let (value, waiters) = &mut *state.lock().unwrap();
///     *value = 2;
///     waiters.mark_changed(&"value", &mut woken);
/// }
/// woken.wake();
/// changed.await;
/// // The waiter must always unregister, woken or not. Prefer doing this in `Drop`.
/// state.lock().unwrap().1.unregister(&registration);
/// # })
/// ```
#[derive(Debug)]
pub struct Waiters<K>(BTreeMap<K, TopicWaiters>);

#[derive(Debug, Default)]
struct TopicWaiters {
    notify: Arc<Notify>,
    waiters: usize,
}

/// A waiter's registration, which must be passed to [`Waiters::unregister`].
#[derive(Debug)]
#[must_use]
pub struct Registration<K> {
    topic: K,
    notify: Arc<Notify>,
}

/// A list of waiters that need to be woken. Unlock the [`Waiters`] table before waking them.
#[derive(Debug, Default)]
#[must_use]
pub struct WakeList(Vec<Arc<Notify>>);

impl WakeList {
    /// Wakes the waiters.
    pub fn wake(self) {
        self.0.iter().for_each(|notify| notify.notify_waiters());
    }
}

impl<K> Default for Waiters<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Waiters<K> {
    /// Registers a waiter. The returned future completes when the topic next changes, even if the
    /// change happens before the future is first polled.
    pub fn register(&mut self, topic: K) -> (Registration<K>, OwnedNotified) {
        let waiting = self.0.entry(topic.clone()).or_default();
        waiting.waiters += 1;

        let notify = waiting.notify.clone();
        (Registration { topic, notify: notify.clone() }, notify.notified_owned())
    }

    /// Removes a registration. You can call this even after the topic has changed.
    pub fn unregister(&mut self, registration: &Registration<K>) {
        // After a change, the topic is absent or belongs to newer waiters.
        if let Some(waiting) = self.0.get_mut(&registration.topic)
            && Arc::ptr_eq(&waiting.notify, &registration.notify)
        {
            waiting.waiters -= 1;
            if waiting.waiters == 0 {
                self.0.remove(&registration.topic);
            }
        }
    }

    /// Moves the waiters for `topic` to `wake_list`.
    pub fn mark_changed(&mut self, topic: &K, wake_list: &mut WakeList) {
        if let Some(waiting) = self.0.remove(topic) {
            wake_list.0.push(waiting.notify);
        }
    }

    /// Moves the waiters for all topics in `range` to `wake_list`.
    pub fn mark_range_changed(&mut self, range: impl RangeBounds<K> + Clone, wake_list: &mut WakeList) {
        while let Some((topic, _)) = self.0.range(range.clone()).next() {
            let topic = topic.clone();
            self.mark_changed(&topic, wake_list);
        }
    }

    /// Returns `true` if there are no waiters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Polls once.
    pub(super) fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn is_woken(notified: OwnedNotified) -> bool {
        let mut notified = std::pin::pin!(notified);
        notified.as_mut().enable()
    }

    #[test]
    fn change_wakes_only_the_waiters_of_its_topic() {
        let mut waiters = Waiters::default();
        let (_registrations, futures): (Vec<_>, Vec<_>) =
            [1, 1, 2, 5, 6, 7].map(|topic| waiters.register(topic)).into_iter().unzip();

        let mut wake_list = WakeList::default();
        waiters.mark_changed(&1, &mut wake_list);
        waiters.mark_changed(&3, &mut wake_list);
        waiters.mark_range_changed(5..=6, &mut wake_list);
        wake_list.wake();

        let wake_list: Vec<bool> = futures.into_iter().map(is_woken).collect();
        assert_eq!(wake_list, [true, true, false, true, true, false]);
        assert!(waiters.0.keys().eq(&[2, 7]));
    }

    #[test]
    fn unregistered_waiters_leave_no_topic_behind() {
        let mut waiters = Waiters::default();
        let (first, _) = waiters.register('a');
        let (second, _) = waiters.register('a');

        waiters.unregister(&first);
        assert!(!waiters.is_empty());
        waiters.unregister(&second);
        assert!(waiters.is_empty());

        // Unregistering after a change does not affect newer waiters.
        let (stale, _) = waiters.register('a');
        waiters.mark_changed(&'a', &mut WakeList::default());
        let (later, _) = waiters.register('a');
        waiters.unregister(&stale);
        assert!(!waiters.is_empty());
        waiters.unregister(&later);
        assert!(waiters.is_empty());
    }
}
