//! Tracks background releases so that a later `try_lock` doesn't overtake them.
//!
//! # Implementation
//!
//! 1. A single lock protects the table and is never held across an await or a wake-up.
//! 2. Dropping a guard adds a row before `drop` returns. The task that withdraws the entry owns the
//!    row.
//! 3. A non-blocking attempt only waits for the rows that existed when it started, so guards
//!    dropped later cannot starve it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::util::sync::Mutex;

/// A lock's key, plus a number that distinguishes concurrent withdrawals.
type RowKey = (Arc<str>, u64);

/// Tracks the background releases (*withdrawals*) that are still in progress after a client has
/// dropped its guards.
///
/// This type is meant for implementors of [`Guard`](crate::Guard). Clones track the same set of
/// withdrawals.
#[derive(Debug, Clone, Default)]
pub struct Withdrawals(Arc<Mutex<BTreeMap<RowKey, CancellationToken>>>);

/// A pending withdrawal, which is removed from [`Withdrawals`] when dropped.
#[derive(Debug)]
#[must_use = "dropping it marks the withdrawal as finished"]
pub struct Withdrawal {
    table: Withdrawals,
    row: RowKey,
    _ended: DropGuard,
}

fn rows_of(key: Arc<str>) -> std::ops::RangeInclusive<RowKey> {
    (key.clone(), 0)..=(key, u64::MAX)
}

impl Withdrawals {
    /// Records that a background release of the lock at `key` has started.
    pub fn begin(&self, key: &str) -> Withdrawal {
        let key = Arc::<str>::from(key);
        let ended = CancellationToken::new();

        let mut table = self.0.lock();
        let last_row = table.range(rows_of(key.clone())).next_back();
        let number = match last_row {
            Some(((_, last_number), _)) => last_number + 1,
            None => 0,
        };
        table.insert((key.clone(), number), ended.clone());

        Withdrawal { table: self.clone(), row: (key, number), _ended: ended.drop_guard() }
    }

    /// Returns `true` if a withdrawal is in progress for `key`.
    pub(crate) fn is_pending(&self, key: &str) -> bool {
        let table = self.0.lock();
        // The table is usually empty, which saves allocating the key.
        !table.is_empty() && table.range(rows_of(key.into())).next().is_some()
    }

    /// Waits until every withdrawal that is currently in progress for `key` has finished.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self, key: &str) {
        let pending: Vec<_> =
            self.0.lock().range(rows_of(key.into())).map(|(_, ended)| ended.clone()).collect();
        for ended in pending {
            ended.cancelled().await;
        }
    }
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        self.table.0.lock().remove(&self.row);
    }
}
