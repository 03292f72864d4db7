//! A sorted line of tasks, in which each task can wait until it is first.
//!
//! # Implementation
//!
//! 1. A task is in the line while it owns its [`Place`]. Each place has its own signal.
//! 2. Dropping a place signals the first remaining one. The signal is stored until it is awaited,
//!    so no wake-up is lost, and the task then rechecks the line, so a stale one is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::util::sync::Mutex;

/// The places of a line, sorted by their keys.
pub(crate) struct Line<K> {
    places: Mutex<BTreeMap<K, Arc<Notify>>>,
}

/// A place in a line, which is given up on drop.
pub(crate) struct Place<K: Ord> {
    line: Arc<Line<K>>,
    key: K,
    signal: Arc<Notify>,
}

impl<K> Default for Line<K> {
    fn default() -> Self {
        Self { places: Mutex::default() }
    }
}

impl<K: Ord + Copy> Line<K> {
    /// Joins the line at `key`, which must be unique within it.
    pub(crate) fn join(self: Arc<Self>, key: K) -> Place<K> {
        let signal = Arc::new(Notify::new());
        self.places.lock().insert(key, signal.clone());
        Place { line: self, key, signal }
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
        self.line.places.lock().keys().next() == Some(&self.key)
    }
}

impl<K: Ord> Drop for Place<K> {
    fn drop(&mut self) {
        let mut places = self.line.places.lock();
        places.remove(&self.key);

        if let Some((_, signal)) = places.first_key_value() {
            signal.notify_one();
        }
    }
}
