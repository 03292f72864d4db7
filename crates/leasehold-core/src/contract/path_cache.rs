//! State shared by all users of a path.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use crate::contract::key_path::KeyPath;
use crate::util::sync::Mutex;

/// A weak map that stores the state shared by all of a path's [queue
/// handles](crate::backend::Session::queue).
///
/// A value stays available for as long as something references it.
pub struct PathCache<T>(Mutex<PathTable<T>>);

struct PathTable<T> {
    entries: HashMap<KeyPath, Weak<T>>,
    /// Unreferenced values are evicted once the table grows beyond this size.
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
        if let Some(slot) = table.entries.get_mut(path) {
            if let Some(found) = slot.upgrade() {
                return found;
            }

            // Reusing the slot saves a second lookup when a lock is taken repeatedly.
            let made = Arc::new(make());
            *slot = Arc::downgrade(&made);
            return made;
        }

        let made = Arc::new(make());
        table.entries.insert(path.clone(), Arc::downgrade(&made));

        if table.entries.len() > table.sweep_at {
            table.entries.retain(|_, kept| kept.strong_count() > 0);
            table.sweep_at = next_sweep(table.entries.len());
        }
        made
    }

    /// Returns the value for `path`, if that value is still referenced.
    pub fn find(&self, path: &KeyPath) -> Option<Arc<T>> {
        self.0.lock().entries.get(path)?.upgrade()
    }

    /// Returns all referenced values.
    pub(crate) fn all(&self) -> Vec<Arc<T>> {
        let table = self.0.lock();
        table.entries.values().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::key_path::{KeyKind, Namespace};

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
