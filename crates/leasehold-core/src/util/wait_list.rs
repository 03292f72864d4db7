//! A sorted list of tasks, in which each task can wait until it is first.
//!
//! # Implementation
//!
//! 1. A task is in the list while it owns its [`Place`]. Each place has its own signal.
//! 2. Dropping a place signals the first remaining one. The signal is stored until it is awaited,
//!    so no wake-up is lost, and the task then rechecks the list, so a stale one is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::util::sync::Mutex;

/// A list of waiting tasks, sorted by key.
pub(crate) struct WaitList<K> {
    places: Mutex<BTreeMap<K, Arc<Notify>>>,
}

/// A place in a wait list, which is given up on drop.
pub(crate) struct Place<K: Ord> {
    list: Arc<WaitList<K>>,
    key: K,
    signal: Arc<Notify>,
}

impl<K> Default for WaitList<K> {
    fn default() -> Self {
        Self { places: Mutex::default() }
    }
}

impl<K: Ord + Copy> WaitList<K> {
    /// Joins the list at `key`, which must be unique within it.
    pub(crate) fn join(self: Arc<Self>, key: K) -> Place<K> {
        let signal = Arc::new(Notify::new());
        self.places.lock().insert(key, signal.clone());
        Place { list: self, key, signal }
    }
}

impl<K: Ord> Place<K> {
    /// Waits until no place has a smaller key. A task with a smaller key can still join afterwards.
    pub(crate) async fn wait_until_first(&self) {
        while !self.is_first() {
            self.signal.notified().await;
        }
    }

    fn is_first(&self) -> bool {
        self.list.places.lock().keys().next() == Some(&self.key)
    }
}

impl<K: Ord> Drop for Place<K> {
    fn drop(&mut self) {
        let mut places = self.list.places.lock();
        places.remove(&self.key);

        if let Some((_, signal)) = places.first_key_value() {
            signal.notify_one();
        }
    }
}
