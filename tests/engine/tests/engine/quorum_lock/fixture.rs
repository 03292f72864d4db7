//! Members, contenders and a mutual exclusion checker.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::composite::{CompositeGuard, CompositeHeld, QuorumLock};
use leasehold::memory::MemoryService;
use leasehold::{Coordinator, LossReason};
pub(crate) use leasehold_testkit::soon;
use tokio::time::{sleep, timeout};

pub(crate) use crate::fixture::*;

/// The timeout for a member's reply.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay that timers may add on paused time.
pub(crate) const SLACK: Duration = Duration::from_millis(10);

const NAME: &str = "x";

/// The services of a quorum.
#[derive(Clone)]
pub(crate) struct Members(pub(crate) Vec<MemoryService>);

impl Members {
    /// Creates services that use the test runtime's clock.
    pub(crate) fn paused(count: usize) -> Self {
        Self((0..count).map(|_| MemoryService::with_tokio_time()).collect())
    }

    /// Creates services that use real time.
    pub(crate) fn real(count: usize) -> Self {
        Self((0..count).map(|_| MemoryService::new()).collect())
    }

    pub(crate) async fn coordinators(&self, ttl: Duration) -> Vec<Coordinator> {
        let mut coordinators = Vec::new();
        for service in &self.0 {
            coordinators.push(builder_for(service.backend()).ttl(ttl).connect().await.unwrap());
        }
        coordinators
    }

    /// Returns a contender with its own sessions.
    pub(crate) async fn contender(&self) -> Contender {
        Contender::over(self.coordinators(TTL).await)
    }

    pub(crate) async fn contenders(&self, count: usize) -> Vec<Contender> {
        let mut contenders = Vec::new();
        for _ in 0..count {
            contenders.push(self.contender().await);
        }
        contenders
    }

    /// Returns the number of the lock's entries on each member.
    pub(crate) fn entries(&self) -> Vec<usize> {
        self.0.iter().map(|service| service.entries(&path(NAME)).len()).collect()
    }

    pub(crate) async fn until_entries(&self, entries: &[usize]) {
        let there = async {
            while self.entries() != entries {
                sleep(Duration::from_millis(1)).await;
            }
        };
        if timeout(Duration::from_secs(60), there).await.is_err() {
            panic!("found {:?}, expected {entries:?}", self.entries());
        }
    }

    pub(crate) async fn assert_no_leftovers(&self) {
        self.until_entries(&vec![0; self.0.len()]).await;
    }
}

/// A simulated process that contends for the lock.
pub(crate) struct Contender {
    pub(crate) lock: QuorumLock,
    pub(crate) coordinators: Vec<Coordinator>,
}

impl Contender {
    pub(crate) fn over(coordinators: Vec<Coordinator>) -> Self {
        let labels = (1..).map(|at: usize| at.to_string());
        Self { lock: QuorumLock::new(labels.zip(coordinators.clone()), NAME).unwrap(), coordinators }
    }

    /// Acquires the lock, and waits until the members beyond the majority are acquired too.
    pub(crate) async fn lock_all(&self) -> CompositeGuard {
        let guard = self.lock.lock().await.unwrap();
        wait_until_idle().await;
        guard
    }

    /// Acquires the lock in a new task.
    pub(crate) fn spawn_lock(&self) -> tokio::task::JoinHandle<CompositeGuard> {
        let lock = self.lock.clone();
        tokio::spawn(async move { lock.lock().await.unwrap() })
    }

    /// Returns the session ID on the member `at`.
    pub(crate) fn session(&self, at: usize) -> String {
        self.coordinators[at].status().borrow().session.clone().expect("a session")
    }
}

/// Returns `is_held` for each member.
pub(crate) fn held(held: &CompositeHeld) -> Vec<bool> {
    held.members().iter().map(|member| member.is_held()).collect()
}

/// Returns each member's loss reason.
pub(crate) fn losses(held: &CompositeHeld) -> Vec<Option<LossReason>> {
    held.members().iter().map(|member| member.loss_reason()).collect()
}

/// A checker that panics on a grant while the previous holder still considers the lock held.
#[derive(Clone, Default)]
pub(crate) struct ExclusionChecker {
    last: Arc<Mutex<Option<RecordedHold>>>,
    hold_count: Arc<AtomicUsize>,
    /// The number of sessions that the test has expired.
    expiries: Arc<AtomicUsize>,
}

struct RecordedHold {
    held: CompositeHeld,
    /// The number of expiries before the acquisition began.
    expiries: usize,
}

impl ExclusionChecker {
    /// Counts a session that the test is about to expire on one of the services.
    pub(crate) fn record_expiry(&self) {
        self.expiries.fetch_add(1, Ordering::SeqCst);
    }

    /// Acquires the lock, then waits for `time` or until the lock is lost.
    ///
    /// When a service expires a session, it grants the lock to the next contender before the holder
    /// is notified. Holds may therefore overlap if a session has expired since the holder began
    /// acquiring the lock.
    pub(crate) async fn lock_and_hold(&self, lock: &QuorumLock, time: Duration) -> CompositeGuard {
        let expiries = self.expiries.load(Ordering::SeqCst);
        let guard = lock.lock().await.unwrap();
        let held = CompositeHeld::clone(&guard);
        let before = self.last.lock().unwrap().replace(RecordedHold { held, expiries });
        if let Some(before) = before
            && before.held.is_held()
        {
            assert!(self.expiries.load(Ordering::SeqCst) > before.expiries, "two holders at once");
        }
        self.hold_count.fetch_add(1, Ordering::SeqCst);
        // Losing the lock is acceptable here.
        let _ = guard.run_ignoring_stop(sleep(time)).await;
        guard
    }

    /// Acquires and releases the lock `rounds` times in a new task.
    pub(crate) fn spawn_rounds(&self, lock: QuorumLock, rounds: usize) -> tokio::task::JoinHandle<()> {
        let checker = self.clone();
        tokio::spawn(async move {
            for _ in 0..rounds {
                checker.lock_and_hold(&lock, millis(1)).await.release().await.unwrap();
            }
        })
    }

    pub(crate) fn hold_count(&self) -> usize {
        self.hold_count.load(Ordering::SeqCst)
    }
}
