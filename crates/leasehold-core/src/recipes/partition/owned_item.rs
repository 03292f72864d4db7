//! The argument of an item's work.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::engine::held::Held;

/// An item owned by this process, passed to the work. Dereferences to its [`Held`].
#[derive(Clone)]
pub struct OwnedItem {
    pub(super) item: Arc<str>,
    pub(super) held: Held,
}

impl OwnedItem {
    /// Returns the item as given.
    pub fn item(&self) -> &str {
        &self.item
    }

    /// Returns the hold of the item's lock, with its fencing token and state.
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
