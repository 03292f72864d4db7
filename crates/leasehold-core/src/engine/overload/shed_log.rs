//! Logs shed calls as a periodic count, since an overload sheds thousands of them.
//!
//! The call that raises the count from zero starts a task, which resets the count and logs it when
//! the period ends or the coordinator shuts down. Every call is therefore logged once, unless the
//! process exits first.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::engine::driver::Driver;
use crate::observability::Origin;
use crate::observability::shedding::calls_shed;

const PERIOD: Duration = Duration::from_secs(10);

/// The number of shed calls that haven't been logged yet.
#[derive(Default)]
pub(super) struct ShedLog(Arc<AtomicU64>);

impl ShedLog {
    pub(super) fn add_call(&self, driver: &Driver, origin: Origin, draining: &CancellationToken) {
        let has_task = self.0.fetch_add(1, Ordering::Relaxed) > 0;
        if has_task {
            return;
        }

        let count = self.0.clone();
        let draining = draining.clone();
        driver.spawn(async move {
            draining.run_until_cancelled(sleep(PERIOD)).await;
            calls_shed(origin, count.swap(0, Ordering::Relaxed));
        });
    }
}
