//! The conformance suite for the behaviour that all guards share.
//!
//! The cases run the same generic code over every guard, and prove:
//!
//! * `with` releases the lock and returns the closure's output.
//! * If the lock is lost while the closure is running or before the guard is released, the caller
//!   gets a `Lost` error that includes the reason.
//! * If the service doesn't confirm a release, `with` still succeeds, whereas `release` returns
//!   `Indeterminate`.
//! * A call such as `try_lock` succeeds even if the previous guard has only just been dropped.
//! * Locks of different kinds are independent, even if they have the same name.

use std::any::type_name;
use std::future::pending;

use leasehold_core::cohort::CohortConfig;
use leasehold_core::composite::MultiLock;
use leasehold_core::{Coordinator, Error, ErrorKind, Guard, Hold, Lock, LossReason};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::table;
use crate::fixture::{Fixture, TEST_TIMEOUT, acquire_and_release, assert_lost_with_session, soon, spawn};
use crate::is_busy;

table! {
    every_guard_runs_work_and_releases
    every_guard_reports_a_loss
    every_guard_reports_an_unconfirmed_release
    a_try_succeeds_after_a_drop
    kinds_of_locks_with_the_same_name_are_independent
}

/// The event that a test triggers between calls to [`GuardTrial::add`] and [`GuardTrial::finish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disturbance {
    /// Nothing happens.
    None,
    /// The service revokes all locks.
    Loss,
    /// The service stops replying for longer than the request timeout, but less than the TTL.
    Silence,
}

/// The way in which a hold is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Usage {
    FinishedWork,
    EndlessWork,
    Release,
}

type HolderTask = JoinHandle<Result<(), Error>>;

/// Tests how guards react to a [`Disturbance`]. You can also use this type to test locks that the
/// conformance suites don't cover.
#[derive(Debug)]
pub struct GuardTrial {
    disturbance: Disturbance,
    disturbed: CancellationToken,
    holds: Vec<(&'static str, Usage, HolderTask)>,
}

impl GuardTrial {
    /// Creates a trial without guards.
    pub fn new(disturbance: Disturbance) -> Self {
        Self { disturbance, disturbed: CancellationToken::new(), holds: Vec::new() }
    }

    /// Spawns one task for each way a guard can be used, and waits for the tasks to start. Each
    /// task holds a lock with a different name.
    ///
    /// # Panics
    /// Panics if an acquisition fails.
    pub async fn add<G: Guard>(&mut self, acquire: impl AsyncFn(&str) -> Result<G, Error>) {
        for usage in [Usage::FinishedWork, Usage::Release, Usage::EndlessWork] {
            if usage == Usage::EndlessWork && self.disturbance != Disturbance::Loss {
                continue;
            }
            let guard = acquire(&format!("guard-{}", self.holds.len())).await.expect("acquired");
            let (begun, beginning) = oneshot::channel();
            let task = spawn(use_guard(guard, usage, begun, self.disturbed.clone()));
            beginning.await.expect("the task has begun");
            self.holds.push((type_name::<G>(), usage, task));
        }
    }

    /// Lets the tasks finish and checks their outcomes. Returns a `LossReason` for each lock that
    /// was lost.
    ///
    /// # Panics
    /// Panics if a task's outcome isn't the one expected for this `Disturbance`.
    pub async fn finish(self) -> Vec<LossReason> {
        self.disturbed.cancel();
        let mut reasons = Vec::new();
        for (guard, usage, task) in self.holds {
            let error = soon(guard, task).await.expect("no panic").err();
            let expected = match (self.disturbance, usage) {
                (Disturbance::Loss, _) => Some(ErrorKind::Lost),
                (Disturbance::Silence, Usage::Release) => Some(ErrorKind::Indeterminate),
                _ => None,
            };
            assert_eq!(error.as_ref().map(Error::kind), expected, "{guard}, {usage:?}: {error:?}");
            if let Some(error) = error {
                assert_eq!(error.loss_reason().is_some(), error.kind() == ErrorKind::Lost, "{error}");
                assert_eq!(error.is_retryable(), error.kind() == ErrorKind::Lost, "{error}");
                reasons.extend(error.loss_reason());
            }
        }
        reasons
    }
}

async fn use_guard<G: Guard>(
    guard: G,
    usage: Usage,
    begun: oneshot::Sender<()>,
    disturbed: CancellationToken,
) -> Result<(), Error> {
    let held = guard.held();
    let stop = guard.cancellation_token();

    let mut steps = 0;
    let work = async {
        assert!(held.is_held() && held.check_ignoring_stop().is_ok() && !stop.is_cancelled());
        begun.send(()).expect("the trial listens");
        disturbed.cancelled().await;
        if usage == Usage::EndlessWork {
            pending::<()>().await;
        }
        steps += 1;
        steps
    };

    let outcome = if usage == Usage::Release {
        work.await;
        guard.release().await
    } else {
        guard.with(async |_| work.await).await.map(|output| assert_eq!(output, 1))
    };

    held.expiring(TEST_TIMEOUT).await;
    assert!(!held.is_held() && stop.is_cancelled());
    assert_eq!(held.check_ignoring_stop().expect_err("ended").loss(), Some(&held.lost().await));
    outcome
}

/// Returns a trial with every guard that a single coordinator can have.
async fn trial_of_every_guard(node: &Coordinator, disturbance: Disturbance) -> GuardTrial {
    async fn try_lock<L: Lock>(lock: L) -> Result<L::Guard, Error> {
        lock.try_lock_for(TEST_TIMEOUT).await
    }
    let both = |name: &str| {
        MultiLock::new().member("a", node.mutex(name)).member("b", node.mutex(format!("{name}b")))
    };
    let mut trial = GuardTrial::new(disturbance);
    trial.add(async |name| try_lock(node.mutex(name)).await).await;
    trial.add(async |name| try_lock(node.mutex(name).cohort(CohortConfig::default())).await).await;
    trial.add(async |name| try_lock(node.rw_lock(name)).await).await;
    trial.add(async |name| try_lock(both(name)).await).await;
    trial.add(async |name| node.rw_lock(name).read().await).await;
    trial.add(async |name| node.semaphore(name, 3).acquire_many(2).await).await;
    trial.add(async |name| node.election(name).value("value").campaign().await).await;
    trial.add(async |name| node.group(name).join("value").await).await;
    trial.add(async |name| Ok(node.mutex(name).lock().await?.share())).await;
    trial
}

async fn every_guard_runs_work_and_releases(fixture: Fixture) {
    let node = fixture.node().await;
    trial_of_every_guard(&node, Disturbance::None).await.finish().await;
    assert_eq!(fixture.list_keys().await, [""; 0], "each release was confirmed");
}

async fn every_guard_reports_a_loss(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let trial = trial_of_every_guard(&node, Disturbance::Loss).await;
    let _witness = node.mutex("witness").lock().await.expect("locked");
    fixture.expire(&node).await;
    acquire_and_release("the session has ended", other.mutex("witness").lock()).await;
    trial.finish().await.into_iter().for_each(assert_lost_with_session);
}

async fn every_guard_reports_an_unconfirmed_release(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let trial = trial_of_every_guard(&node, Disturbance::Silence).await;
    fixture.service.cut().await;
    trial.finish().await;
    fixture.service.heal().await;
    fixture.wait_until_empty().await;
}

/// Asserts that a lock can be reacquired immediately after its guard is dropped. This calls
/// `try_acquire` several times, dropping the guard each time.
///
/// # Panics
/// Panics if an attempt fails or finds the lock busy.
pub async fn assert_free_after_each_drop<G>(try_acquire: impl AsyncFn() -> Result<G, Error>) {
    for round in 0..10 {
        assert!(!is_busy(try_acquire().await), "{} in round {round}", type_name::<G>());
    }
}

async fn a_try_succeeds_after_a_drop(fixture: Fixture) {
    let node = fixture.node().await;
    let mutex = node.mutex("one");
    let multi = MultiLock::new().member("a", node.mutex("one"));
    assert_free_after_each_drop(async || mutex.try_lock().await).await;
    assert_free_after_each_drop(async || mutex.cohort(CohortConfig::default()).try_lock().await).await;
    assert_free_after_each_drop(async || multi.try_lock().await).await;
    assert_free_after_each_drop(async || node.rw_lock("one").try_read().await).await;
    assert_free_after_each_drop(async || node.rw_lock("one").try_write().await).await;
    assert_free_after_each_drop(async || node.semaphore("one", 1).try_acquire().await).await;
    assert_free_after_each_drop(async || node.election("one").try_campaign().await).await;
    fixture.wait_until_empty().await;
}

async fn kinds_of_locks_with_the_same_name_are_independent(fixture: Fixture) {
    let node = fixture.node().await;
    let mutex = node.mutex("one").try_lock().await.expect("free");
    let writer = node.rw_lock("one").try_write().await.expect("free");
    let permit = node.semaphore("one", 1).try_acquire().await.expect("free");
    assert!(mutex.is_held() && writer.is_held() && permit.is_held());
    drop((mutex, writer, permit));
    fixture.wait_until_empty().await;
}
