//! The releases in the background that a later try must not overtake.
//!
//! # Implementation
//!
//! 1. A single lock protects the table, and is never held across an await or a wake-up.
//! 2. A guard's drop adds a row before it returns. The task that withdraws owns the row.
//! 3. A try waits only for the rows that exist at its start, so further drops cannot starve it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::util::sync::Mutex;

/// The key of a lock, and a number that separates concurrent withdrawals.
type RowKey = (Arc<str>, u64);

/// The unfinished withdrawals of a client's dropped guards. For authors of a
/// [`Guard`](crate::Guard). Clones share the table.
#[derive(Debug, Clone, Default)]
pub struct Withdrawals(Arc<Mutex<BTreeMap<RowKey, CancellationToken>>>);

/// A row in [`Withdrawals`], until dropped.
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
    /// Records the start of a withdrawal from the lock `key`.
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

    /// Waits for the end of the withdrawals from `key` that have begun so far.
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
