//! Tracks how long items have been waiting to be claimed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::claims::ItemKey;

/// How long a claim must last before the item stops counting as open. When a full member retries an
/// item, its claim doesn't last this long.
const MIN_CLAIM_TIME: Duration = Duration::from_secs(3);

/// A set of open items: either the unclaimed ones or the offered ones.
#[derive(Default)]
pub(super) struct OpenItems(BTreeMap<ItemKey, Wait>);

struct Wait {
    first_seen: Instant,
    last_seen: Instant,
}

impl OpenItems {
    /// Replaces the set of currently open items with `open`.
    pub(super) fn update(&mut self, open: &[ItemKey]) {
        let now = Instant::now();
        for key in open {
            let wait = self.0.entry(*key).or_insert(Wait { first_seen: now, last_seen: now });
            wait.last_seen = now;
        }

        self.0.retain(|_, wait| now - wait.last_seen < MIN_CLAIM_TIME);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn open_for(&self, key: ItemKey) -> Duration {
        self.0.get(&key).map_or(Duration::ZERO, |wait| wait.first_seen.elapsed())
    }

    /// Returns the number of items that have been open for at least `time`.
    pub(super) fn count_open_for(&self, time: Duration) -> usize {
        self.0.values().filter(|wait| wait.last_seen - wait.first_seen >= time).count()
    }
}
