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
    every_guard_type_can_run_work_and_be_released
    every_guard_reports_a_lost_lock
    every_guard_reports_an_unconfirmed_release
    try_lock_succeeds_right_after_the_guard_is_dropped
    different_lock_types_with_the_same_name_are_independent
}

/// The event that a test triggers between calls to [`GuardHarness::add`] and
/// [`GuardHarness::finish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardFault {
    /// Nothing happens.
    None,
    /// The service revokes all locks.
    Loss,
    /// The service stops replying for longer than the request timeout, but less than the TTL.
    Outage,
}

/// The way in which a hold is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Usage {
    FinishedWork,
    EndlessWork,
    Release,
}

type HolderTask = JoinHandle<Result<(), Error>>;

/// Tests how guards react to a [`GuardFault`]. You can also use this type to test locks that the
/// conformance suites don't cover.
#[derive(Debug)]
pub struct GuardHarness {
    fault: GuardFault,
    injected: CancellationToken,
    holds: Vec<(&'static str, Usage, HolderTask)>,
}

impl GuardHarness {
    /// Creates a harness without guards.
    pub fn new(fault: GuardFault) -> Self {
        Self { fault, injected: CancellationToken::new(), holds: Vec::new() }
    }

    /// Spawns one task for each way a guard can be used, and waits for the tasks to start. Each
    /// task holds a lock with a different name.
    ///
    /// # Panics
    /// Panics if an acquisition fails.
    pub async fn add<G: Guard>(&mut self, acquire: impl AsyncFn(&str) -> Result<G, Error>) {
        for usage in [Usage::FinishedWork, Usage::Release, Usage::EndlessWork] {
            if usage == Usage::EndlessWork && self.fault != GuardFault::Loss {
                continue;
            }
            let guard = acquire(&format!("guard-{}", self.holds.len())).await.expect("acquired");
            let (begun, beginning) = oneshot::channel();
            let task = spawn(use_guard(guard, usage, begun, self.injected.clone()));
            beginning.await.expect("the task has begun");
            self.holds.push((type_name::<G>(), usage, task));
        }
    }

    /// Lets the tasks finish and checks their outcomes. Returns a `LossReason` for each lock that
    /// was lost.
    ///
    /// # Panics
    /// Panics if a task's outcome isn't the one expected for this `GuardFault`.
    pub async fn finish(self) -> Vec<LossReason> {
        self.injected.cancel();
        let mut reasons = Vec::new();
        for (guard, usage, task) in self.holds {
            let error = soon(guard, task).await.expect("no panic").err();
            let expected = match (self.fault, usage) {
                (GuardFault::Loss, _) => Some(ErrorKind::Lost),
                (GuardFault::Outage, Usage::Release) => Some(ErrorKind::Indeterminate),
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
    injected: CancellationToken,
) -> Result<(), Error> {
    let held = guard.held();
    let stop = guard.cancellation_token();

    let mut steps = 0;
    let work = async {
        assert!(held.is_held() && held.check_ignoring_stop().is_ok() && !stop.is_cancelled());
        begun.send(()).expect("the harness listens");
        injected.cancelled().await;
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

/// Returns a harness with every guard that a single coordinator can have.
async fn harness_with_every_guard(coordinator: &Coordinator, fault: GuardFault) -> GuardHarness {
    async fn try_lock<L: Lock>(lock: L) -> Result<L::Guard, Error> {
        lock.try_lock_for(TEST_TIMEOUT).await
    }
    let both = |name: &str| {
        MultiLock::new()
            .member("a", coordinator.mutex(name))
            .member("b", coordinator.mutex(format!("{name}b")))
    };
    let mut harness = GuardHarness::new(fault);
    harness.add(async |name| try_lock(coordinator.mutex(name)).await).await;
    harness.add(async |name| try_lock(coordinator.mutex(name).cohort(CohortConfig::default())).await).await;
    harness.add(async |name| try_lock(coordinator.rw_lock(name)).await).await;
    harness.add(async |name| try_lock(both(name)).await).await;
    harness.add(async |name| coordinator.rw_lock(name).read().await).await;
    harness.add(async |name| coordinator.semaphore(name, 3).acquire_many(2).await).await;
    harness.add(async |name| coordinator.election(name).value("value").campaign().await).await;
    harness.add(async |name| coordinator.group(name).join("value").await).await;
    harness.add(async |name| Ok(coordinator.mutex(name).lock().await?.share())).await;
    harness
}

async fn every_guard_type_can_run_work_and_be_released(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    harness_with_every_guard(&coordinator, GuardFault::None).await.finish().await;
    assert_eq!(fixture.list_keys().await, [""; 0], "each release was confirmed");
}

async fn every_guard_reports_a_lost_lock(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let harness = harness_with_every_guard(&coordinator, GuardFault::Loss).await;
    let _witness = coordinator.mutex("witness").lock().await.expect("locked");
    fixture.expire(&coordinator).await;
    acquire_and_release("the session has ended", other.mutex("witness").lock()).await;
    harness.finish().await.into_iter().for_each(assert_lost_with_session);
}

async fn every_guard_reports_an_unconfirmed_release(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let harness = harness_with_every_guard(&coordinator, GuardFault::Outage).await;
    fixture.service.cut().await;
    harness.finish().await;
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

async fn try_lock_succeeds_right_after_the_guard_is_dropped(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one");
    let multi = MultiLock::new().member("a", coordinator.mutex("one"));
    assert_free_after_each_drop(async || mutex.try_lock().await).await;
    assert_free_after_each_drop(async || mutex.cohort(CohortConfig::default()).try_lock().await).await;
    assert_free_after_each_drop(async || multi.try_lock().await).await;
    assert_free_after_each_drop(async || coordinator.rw_lock("one").try_read().await).await;
    assert_free_after_each_drop(async || coordinator.rw_lock("one").try_write().await).await;
    assert_free_after_each_drop(async || coordinator.semaphore("one", 1).try_acquire().await).await;
    assert_free_after_each_drop(async || coordinator.election("one").try_campaign().await).await;
    fixture.wait_until_empty().await;
}

async fn different_lock_types_with_the_same_name_are_independent(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").try_lock().await.expect("free");
    let writer = coordinator.rw_lock("one").try_write().await.expect("free");
    let permit = coordinator.semaphore("one", 1).try_acquire().await.expect("free");
    assert!(mutex.is_held() && writer.is_held() && permit.is_held());
    drop((mutex, writer, permit));
    fixture.wait_until_empty().await;
}
