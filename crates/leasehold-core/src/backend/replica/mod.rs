//! Local copies (replicas) of queues and registers, for backend authors.
//!
//! All waiters of a session share a replica, which serves
//! [`Queue::view`](crate::backend::Queue::view) and
//! [`Queue::wait`](crate::backend::Queue::wait). So a handoff costs the service one event per
//! process and wakes only the affected waiters, however long the queue is. If the service reports
//! changes, by a watch or a subscription, the backend only has to implement [`ReplicaSource`].
//!
//! - [`ReplicaSource`] opens a watch and loads snapshots.
//! - [`QueueReplica`] and [`RegisterReplica`] store the state, its revision and the waiters.
//! - [`ReplicaTask`] updates a replica from its source while the replica is in use.
//! - [`WatchPacer`] opens the watches of waiters before the watches of holders.
//! - [`PathCache`] shares state between the handles for a path.
//! - [`Subscriptions`] serves all watches of a session over one publish/subscribe connection.
//! - [`Waiters`] is the waiter table alone, for custom state.
//!
//! # Example
//!
//! A service with a single queue, which numbers its changes and publishes them on a channel.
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
//! let (closing, pacer) = (CancellationToken::new(), WatchPacer::default());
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

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use crate::contract::key_path::KeyPath;
use crate::util::sync::Mutex;

pub use queue::{EntryChange, ListedEntry, QueueReplica, QueueSnapshot};
pub use register::{RegisterReplica, RegisterState};
pub use replica_task::{ReplicaHandle, ReplicaTask};
pub use source::{Change, Replica, ReplicaSource, Snapshot, WatchEvent};
pub use subscriptions::{Subscriber, SubscriberEvent, Subscription, Subscriptions};
pub use watch_pacer::{WatchPacer, WatchTurn};

/// A table of waiters by topic. Keep it under the same lock as the watched state.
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

/// The waiters to wake after unlocking.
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
    /// Registers a waiter. The future completes at the topic's next change, even if not yet polled.
    pub fn register(&mut self, topic: K) -> (Registration<K>, OwnedNotified) {
        let waiting = self.0.entry(topic.clone()).or_default();
        waiting.waiters += 1;
        let notify = waiting.notify.clone();
        (Registration { topic, notify: notify.clone() }, notify.notified_owned())
    }

    /// Removes a registration. Also valid after a change.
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
        wake_list.0.extend(self.0.remove(topic).map(|waiting| waiting.notify));
    }

    /// Moves the waiters for all topics in `range` to `wake_list`.
    pub fn mark_range_changed(&mut self, range: impl RangeBounds<K> + Clone, wake_list: &mut WakeList) {
        while let Some(topic) = self.0.range(range.clone()).next().map(|(topic, _)| topic.clone()) {
            self.mark_changed(&topic, wake_list);
        }
    }

    /// Returns `true` if there are no waiters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A weak map from paths to values, through which the [queue
/// handles](crate::backend::Session::queue) for a path share state. A value stays available while
/// it is referenced.
pub struct PathCache<T>(Mutex<PathTable<T>>);

struct PathTable<T> {
    entries: HashMap<KeyPath, Weak<T>>,
    /// The size above which unreferenced values are evicted.
    sweep_at: usize,
}

/// Returns the next threshold. Doubling keeps the amortised cost per insertion constant.
fn next_sweep(kept: usize) -> usize {
    kept * 2 + 64
}

impl<T> Default for PathCache<T> {
    fn default() -> Self {
        Self(Mutex::new(PathTable { entries: HashMap::new(), sweep_at: next_sweep(0) }))
    }
}

impl<T> fmt::Debug for PathCache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PathCache").finish_non_exhaustive()
    }
}

impl<T> PathCache<T> {
    /// Returns the value for `path`, creating it if needed.
    pub fn get_or_insert_with(&self, path: &KeyPath, make: impl FnOnce() -> T) -> Arc<T> {
        let mut table = self.0.lock();
        if let Some(found) = table.entries.get(path).and_then(Weak::upgrade) {
            return found;
        }
        let made = Arc::new(make());
        table.entries.insert(path.clone(), Arc::downgrade(&made));
        if table.entries.len() > table.sweep_at {
            table.entries.retain(|_, kept| kept.strong_count() > 0);
            table.sweep_at = next_sweep(table.entries.len());
        }
        made
    }

    /// Returns the value for `path`, if still referenced.
    pub fn find(&self, path: &KeyPath) -> Option<Arc<T>> {
        self.0.lock().entries.get(path)?.upgrade()
    }

    /// Returns all referenced values.
    pub(super) fn all(&self) -> Vec<Arc<T>> {
        let table = self.0.lock();
        table.entries.values().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::contract::key_path::{KeyKind, Namespace};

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
        let [(first, _), (second, _)] = [waiters.register('a'), waiters.register('a')];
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

    fn path(number: usize) -> KeyPath {
        KeyPath::new(&Namespace::default(), KeyKind::Mutex, &number.to_string()).unwrap()
    }

    #[test]
    fn path_cache_shares_one_value_per_path_while_referenced() {
        let cache = PathCache::default();
        let one = cache.get_or_insert_with(&path(1), || 'a');
        assert_eq!(*cache.get_or_insert_with(&path(1), || 'b'), 'a');
        assert_eq!(*cache.get_or_insert_with(&path(2), || 'c'), 'c');
        assert!(cache.all().iter().eq([&one]), "the second value is unreferenced");
        drop(one);
        assert_eq!(*cache.get_or_insert_with(&path(1), || 'd'), 'd');
    }

    #[test]
    fn path_cache_evicts_unreferenced_values() {
        let cache = PathCache::default();
        let held: Vec<_> = (0..10).map(|number| cache.get_or_insert_with(&path(number), || number)).collect();
        for number in 10..10_000 {
            cache.get_or_insert_with(&path(number), || number);
        }
        assert!(cache.0.lock().entries.len() <= 1 + next_sweep(held.len()));
        assert_eq!(cache.all().len(), held.len());
    }
}
