//! Saves decoding all of a group's entries after each change.

use std::sync::Arc;

use crate::contract::queue::Entry;

/// The last state of a group, with what each entry was decoded to.
pub(crate) struct DecodedEntries<T> {
    entries: Arc<[Entry]>,
    decoded: Vec<Option<T>>,
}

impl<T> DecodedEntries<T> {
    pub(crate) fn new() -> Self {
        Self { entries: Arc::default(), decoded: Vec::new() }
    }

    /// Moves on to `entries`, and returns those that can be decoded, in order. Only the new and
    /// changed ones are passed to `decode`.
    pub(crate) fn update(
        &mut self,
        entries: Arc<[Entry]>,
        decode: impl Fn(&Entry) -> Option<T>,
    ) -> impl Iterator<Item = &T> {
        let reuse_or_decode =
            |entry: &Entry| match self.entries.binary_search_by_key(&entry.order, |known| known.order) {
                Ok(index) if self.entries[index] == *entry => self.decoded[index].take(),
                _ => decode(entry),
            };
        self.decoded = entries.iter().map(reuse_or_decode).collect();
        self.entries = entries;

        self.decoded.iter().flatten()
    }
}

#[cfg(test)]
#[test]
fn only_new_and_changed_entries_are_decoded() {
    use std::cell::RefCell;

    use crate::contract::contenders::{AttemptIds, Mode};

    let attempt = AttemptIds::new().unwrap().next();
    let entry = |order, value: &'static str| Entry {
        attempt,
        order,
        mode: Mode::Shared,
        value: value.into(),
        version: 1,
    };
    let seen = RefCell::new(Vec::new());
    let decode = |entry: &Entry| {
        seen.borrow_mut().push(entry.order);
        Some(entry.value.clone()).filter(|value| value != "foreign")
    };
    let mut group = DecodedEntries::new();
    let first = [entry(1, "leaves"), entry(2, "stays"), entry(3, "foreign"), entry(4, "old")];
    assert!(group.update(first.into(), decode).eq(["leaves", "stays", "old"]));
    seen.take();

    let second = [entry(2, "stays"), entry(3, "foreign"), entry(4, "new"), entry(5, "joins")];

    assert!(group.update(second.into(), decode).eq(["stays", "new", "joins"]));
    assert_eq!(seen.take(), [4, 5]);
}
