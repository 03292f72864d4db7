//! The items that a member knows about.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, join_names};
use crate::engine::claims::ItemKey;
use crate::error::Error;

/// A member's items, indexed by key.
pub(super) struct ItemList {
    items: BTreeMap<ItemKey, Vec<Arc<str>>>,
    keys: Vec<ItemKey>,
}

impl ItemList {
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName) if an item's lock name is invalid.
    pub(super) fn new(group: &KeyHandle, names: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, Error> {
        let mut items = BTreeMap::<_, Vec<_>>::new();
        for name in names {
            let name = name.as_ref();
            lock_of(group, name).path("partition")?;
            items.entry(ItemKey::of(name)).or_default().push(Arc::from(name));
        }

        let keys = items.keys().copied().collect();
        Ok(Self { items, keys })
    }

    /// Returns the keys, sorted and deduplicated.
    pub(super) fn keys(&self) -> &[ItemKey] {
        &self.keys
    }

    /// Returns the listed items with any of these keys.
    pub(super) fn select(&self, keys: &[ItemKey]) -> BTreeSet<Arc<str>> {
        keys.iter().filter_map(|key| self.items.get(key)).flatten().cloned().collect()
    }
}

/// Returns the lock for an item in `group`.
pub(super) fn lock_of(group: &KeyHandle, item: &str) -> KeyHandle {
    KeyHandle::new(group.coordinator().clone(), KeyKind::Partition, &join_names(group.name(), item))
}
