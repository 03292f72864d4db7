//! Reports that a caller has been waiting for a long time, and who holds the lock.
//!
//! # Implementation
//!
//! 1. A waiter wakes after 10 s, and again whenever its waiting time has doubled, but at least once
//!    an hour. Until the first wake-up, the only cost is a timer.
//! 2. The long waiters on a path share a [`Waiters`], which follows the schedule of the first one.
//!    Whichever waiter wakes after a report is due makes it. This way, one read of the queue serves
//!    many tasks, and the reports continue even if the waiters time out one after another.
//! 3. A separate task does the reading and reporting, so the waiter's future never has a request in
//!    flight and can be suspended or dropped at any time. That task keeps the `Waiters` alive for
//!    [`LINGER`], which lets successive waiters share reports even if they don't overlap.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::contract::contenders::AttemptId;
use crate::contract::holder_info::HolderInfo;
use crate::contract::path_cache::PathCache;
use crate::contract::queue::Queue;
use crate::engine::Engine;
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::queue_entry::QueueEntry;
use crate::observability::{LongWait, Reporter};
use crate::util::job::job_ids;
use crate::util::sync::Mutex;

const FIRST_REPORT: Duration = Duration::from_secs(10);
const LINGER: Duration = Duration::from_secs(5);
const MAX_GAP: Duration = Duration::from_hours(1);

/// The long waiters of a coordinator, by path.
#[derive(Default)]
pub(crate) struct LongWaits {
    by_path: PathCache<Mutex<Waiters>>,
}

struct Waiters {
    /// The waiters with the times of their calls, oldest first.
    by_age: BTreeSet<(Instant, AttemptId)>,
    /// The time of the first waiter's call.
    since: Instant,
    report_at: Instant,
}

/// Keeps a waiter registered in [`Waiters`] until dropped.
struct LongWaiter {
    waiters: Arc<Mutex<Waiters>>,
    key: (Instant, AttemptId),
}

impl LongWaiter {
    fn register(engine: &Engine, own: &QueueEntry, since: Instant) -> Self {
        let first = || Mutex::new(Waiters { by_age: BTreeSet::new(), since, report_at: since });
        let waiters = engine.long_waits.by_path.get_or_insert_with(&own.path, first);

        let key = (since, own.attempt);
        waiters.lock().by_age.insert(key);
        Self { waiters, key }
    }

    /// Returns `true` if a report is due, which this waiter must then make.
    fn claim_report(&self) -> bool {
        let mut waiters = self.waiters.lock();
        let is_due = Instant::now() >= waiters.report_at;
        if is_due {
            waiters.report_at = next_report(waiters.since);
        }
        is_due
    }
}

impl Drop for LongWaiter {
    fn drop(&mut self) {
        self.waiters.lock().by_age.remove(&self.key);
    }
}

/// Returns when the next report is due for a caller that started waiting at `since`.
fn next_report(since: Instant) -> Instant {
    let mut waited = FIRST_REPORT;
    while waited <= since.elapsed() {
        waited += waited.min(MAX_GAP);
    }
    since + waited
}

/// Periodically reports that a call made at `since` is still waiting. Runs until dropped.
pub(crate) async fn keep_reporting(
    engine: &Engine,
    own: &QueueEntry,
    since: Instant,
    reporter: impl Fn() -> Reporter,
) -> ! {
    let mut registered = None;
    loop {
        sleep_until(next_report(since)).await;

        let (waiter, _gauge) = &**registered.get_or_insert_with(|| {
            let waiter = LongWaiter::register(engine, own, since);
            Box::new((waiter, reporter().track_long_waiter()))
        });

        if cfg!(feature = "tracing") {
            let must_report = waiter.claim_report();
            if must_report {
                engine.driver.spawn(report(engine, own, waiter, reporter()));
            }
        }
    }
}

fn report(
    engine: &Engine,
    own: &QueueEntry,
    waiter: &LongWaiter,
    reporter: Reporter,
) -> impl Future<Output = ()> + use<> {
    let queue = own.queue.clone();
    let format = ValueFormat::of(&own.path);
    let own_holder = engine.holder.clone();
    let waiters = waiter.waiters.clone();
    let attempt = own.attempt;
    let request_timeout = engine.request_timeout;
    let (since, _) = *waiters.lock().by_age.first().unwrap_or(&waiter.key);

    async move {
        // Under every rule, the first entry is a holder.
        let first = match timeout(request_timeout, async move { queue.entries().await }).await {
            Ok(Ok(entries)) => entries.into_iter().next(),
            Ok(Err(_)) | Err(_) => None,
        };

        let count = waiters.lock().by_age.len();
        let is_granted = first.as_ref().is_some_and(|first| first.attempt == attempt);
        if count > 0 && !is_granted {
            let value = first.as_ref().and_then(|first| format.decode(&first.value));
            reporter.waiting_long(LongWait {
                waited: since.elapsed(),
                waiters: count,
                holder_attempt: first.map(|first| first.attempt),
                is_own_process: value.as_ref().is_some_and(|value| is_of_this_process(value, &own_holder)),
                holder: value.map(|value| value.holder),
            });
        }
        drop(reporter);

        sleep(LINGER).await;
        drop(waiters);
    }
}

fn is_of_this_process(value: &EntryValue, own_holder: &HolderInfo) -> bool {
    value.holder.host == own_holder.host && value.holder.pid == own_holder.pid && value.job == job_ids()
}
