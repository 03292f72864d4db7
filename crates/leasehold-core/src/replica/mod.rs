//! Copies of queues and registers that a backend keeps up to date by what its service tells: for authors of backends.
//!
//! [`Queue::contenders`](crate::Queue::contenders) and [`Queue::changed`](crate::Queue::changed) are answered from a copy of the queue that all
//! waiters of a session share: a handoff costs the service one event a process and wakes those alone whom it concerns, however
//! long the queue is. A backend whose service tells of changes (a watch, a subscription) gives a [`ReplicaSource`] of them, and has the rest from here:
//!
//! | | |
//! |---|---|
//! | [`ReplicaSource`] | the backend's part: opens a watch, and lists what is there |
//! | [`QueueReplica`], [`RegisterReplica`] | the copy: what is known, how far, and who waits for what |
//! | [`ReplicaTask`] | one source and its copy, followed while somebody uses it |
//! | [`PathCache`] | the table in which the handles of one path find what they share |
//! | [`Subscriptions`] | all watches of a session over one connection, for a service that publishes changes on channels |
//! | [`ExpirySweeper`] | a timer for a service that does not tell when a session has expired |
//! | [`Waiters`] | the table of waiters by itself, for state of another shape |
//!
//! # Example
//!
//! A service that keeps one queue, numbers its changes, and tells them over a channel.
//!
//! ```
//! use std::future::ready;
//! use std::sync::{Arc, Mutex};
//!
//! use futures_util::{Stream, StreamExt, stream};
//! use leasehold_core::replica::{EntryChange, WatchEvent, ListedEntry, ReplicaTask, QueueReplica, QueueSnapshot, ReplicaSource};
//! use leasehold_core::{AttemptIds, BackendError, Contender, Contenders, WatchTarget, Mode};
//! use tokio::sync::broadcast::{self, error::RecvError};
//! use tokio_util::sync::CancellationToken;
//!
//! struct Service {
//!     entries: Mutex<QueueSnapshot>,
//!     changes: broadcast::Sender<EntryChange>,
//! }
//!
//! impl Service {
//!     /// Removes the first entry; answers the revision of that.
//!     fn remove_first(&self) -> u64 {
//!         let mut queue = self.entries.lock().unwrap();
//!         queue.revision += 1;
//!         let attempt = queue.entries.remove(0).contender.attempt;
//!         let _ = self.changes.send(EntryChange::Removed { attempt, revision: queue.revision });
//!         queue.revision
//!     }
//! }
//!
//! /// Where the copy comes from.
//! struct Entries(Arc<Service>);
//!
//! impl ReplicaSource for Entries {
//!     type Replica = QueueReplica;
//!
//!     fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
//!         let changes = stream::unfold(self.0.changes.subscribe(), async |mut changes| {
//!             let event = match changes.recv().await {
//!                 Ok(change) => WatchEvent::Changed(vec![change]),
//!                 // What was missed shows in a new listing.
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
//! // In the backend's queue handle; `closing` is the session's.
//! let closing = CancellationToken::new();
//! let task = Arc::new(ReplicaTask::new(Entries(service.clone()), closing.clone()));
//! let copy = task.handle();
//! let target = WatchTarget::Entry { attempt: first.attempt, mode: first.mode, version: None };
//! let (gone, ()) = tokio::join!(copy.changed(target), async {
//!     // What the session does itself is shown by every later look.
//!     copy.require_revision(service.remove_first());
//! });
//! gone?;
//! let mut visit = |contenders: &Contenders| assert_eq!(contenders.len(), 1);
//! copy.visit_contenders(&mut visit).await?;
//!
//! // Whoever still waits when the session ends is told so.
//! closing.cancel();
//! let target = WatchTarget::Queue { revision: 3 };
//! assert!(copy.changed(target).await.is_err());
//! # Ok(()) }
//! ```

mod expiry_sweeper;
mod queue;
mod register;
mod replica_task;
mod source;
mod subscriptions;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use crate::contract::key_path::KeyPath;
use crate::util::sync::Mutex;

pub use expiry_sweeper::ExpirySweeper;
pub use queue::{EntryChange, ListedEntry, QueueReplica, QueueSnapshot};
pub use register::{RegisterReplica, RegisterState};
pub use replica_task::{ReplicaHandle, ReplicaTask};
pub use source::{Change, Replica, ReplicaSource, Snapshot, WatchEvent};
pub use subscriptions::{Subscriber, SubscriberEvent, Subscription, Subscriptions};

/// The waiters for the topics of a state, to be kept under the state's lock.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use std::sync::Mutex;
/// use leasehold_core::replica::{Waiters, WakeList};
///
/// let state = Mutex::new((1, Waiters::default()));
/// // A waiter looks, and registers before it lets go of the lock.
/// let (registration, changed) = {
///     let (value, waiters) = &mut *state.lock().unwrap();
///     assert_eq!(*value, 1);
///     waiters.register("value")
/// };
/// // A change wakes after it has let go of the lock.
/// let mut woken = WakeList::default();
/// {
///     let (value, waiters) = &mut *state.lock().unwrap();
///     *value = 2;
///     waiters.mark_changed(&"value", &mut woken);
/// }
/// woken.wake();
/// changed.await;
/// // Whether it was woken or gave up, the waiter takes its registration back: best in a `Drop`.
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

/// A registration; [`Waiters::unregister`] must get it back.
#[derive(Debug)]
#[must_use]
pub struct Registration<K> {
    topic: K,
    notify: Arc<Notify>,
}

/// Those to be woken once the lock is released.
#[derive(Debug, Default)]
#[must_use]
pub struct WakeList(Vec<Arc<Notify>>);

impl WakeList {
    /// Wakes them.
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
    /// Registers a waiter. The future resolves at the topic's next change, polled or not.
    pub fn register(&mut self, topic: K) -> (Registration<K>, OwnedNotified) {
        let waiting = self.0.entry(topic.clone()).or_default();
        waiting.waiters += 1;
        let notify = waiting.notify.clone();
        (Registration { topic, notify: notify.clone() }, notify.notified_owned())
    }

    /// Takes a registration back, also after a change.
    pub fn unregister(&mut self, registration: &Registration<K>) {
        // After a change the topic is absent, or there again for others.
        if let Some(waiting) = self.0.get_mut(&registration.topic)
            && Arc::ptr_eq(&waiting.notify, &registration.notify)
        {
            waiting.waiters -= 1;
            if waiting.waiters == 0 {
                self.0.remove(&registration.topic);
            }
        }
    }

    /// Whoever waits for `topic` is to be woken.
    pub fn mark_changed(&mut self, topic: &K, wake_list: &mut WakeList) {
        wake_list.0.extend(self.0.remove(topic).map(|waiting| waiting.notify));
    }

    /// Whoever waits for one of the topics in `range` is to be woken.
    pub fn mark_range_changed(&mut self, range: impl RangeBounds<K> + Clone, wake_list: &mut WakeList) {
        while let Some(topic) = self.0.range(range.clone()).next().map(|(topic, _)| topic.clone()) {
            self.mark_changed(&topic, wake_list);
        }
    }

    /// What somebody waits for, in order.
    pub fn topics(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// One `T` a path, found as long as somebody holds it: how the [queue handles](crate::Session::queue) of one path share what they
/// learn of it.
pub struct PathCache<T>(Mutex<PathTable<T>>);

struct PathTable<T> {
    entries: HashMap<KeyPath, Weak<T>>,
    /// Beyond that many, those that nobody holds any more are thrown out.
    sweep_at: usize,
}

/// So that the sweeps cost no more than the insertions.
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
    /// That of `path`, made if there is none.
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

    /// That of `path`, if there is one.
    pub fn find(&self, path: &KeyPath) -> Option<Arc<T>> {
        self.0.lock().entries.get(path)?.upgrade()
    }

    /// Those that somebody holds at the moment.
    pub fn all(&self) -> Vec<Arc<T>> {
        let table = self.0.lock();
        table.entries.values().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::contract::key_path::{Kind, Namespace};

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
        assert!(waiters.topics().eq(&[2, 7]));
    }

    #[test]
    fn unregistered_waiters_leave_no_topic_behind() {
        let mut waiters = Waiters::default();
        let [(first, _), (second, _)] = [waiters.register('a'), waiters.register('a')];
        waiters.unregister(&first);
        assert!(!waiters.is_empty());
        waiters.unregister(&second);
        assert!(waiters.is_empty());
        // A registration that a change has ended does not count against those who came after it.
        let (stale, _) = waiters.register('a');
        waiters.mark_changed(&'a', &mut WakeList::default());
        let (later, _) = waiters.register('a');
        waiters.unregister(&stale);
        assert!(!waiters.is_empty());
        waiters.unregister(&later);
        assert!(waiters.is_empty());
    }

    fn path(number: usize) -> KeyPath {
        KeyPath::new(&Namespace::default(), Kind::Lock, &number.to_string()).unwrap()
    }

    #[test]
    fn path_cache_shares_one_value_per_path_while_referenced() {
        let cache = PathCache::default();
        let one = cache.get_or_insert_with(&path(1), || 'a');
        assert_eq!(*cache.get_or_insert_with(&path(1), || 'b'), 'a');
        assert_eq!(*cache.get_or_insert_with(&path(2), || 'c'), 'c');
        assert!(cache.all().iter().eq([&one]), "nobody holds the other one");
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
