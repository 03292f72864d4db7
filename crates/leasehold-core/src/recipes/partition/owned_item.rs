//! The argument passed to a partition's closure.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::engine::held::Held;

/// An item that this process owns, as passed to your closure.
///
/// This type dereferences to [`Held`].
#[derive(Clone)]
pub struct OwnedItem {
    pub(super) item: Arc<str>,
    pub(super) held: Held,
}

impl OwnedItem {
    /// Returns the item's name, exactly as you listed it.
    pub fn item(&self) -> &str {
        &self.item
    }

    /// Returns the [`Held`] for the item's lock, which you can use to get the fencing token and
    /// check whether the lock is still held.
    pub fn held(&self) -> &Held {
        &self.held
    }
}

impl Deref for OwnedItem {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

impl fmt::Debug for OwnedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedItem")
            .field("item", &self.item)
            .field("held", &self.held)
            .finish_non_exhaustive()
    }
}
