//! Helpers for the `operators` suite.

use leasehold_core::admin::Recipe;
use leasehold_core::{Coordinator, CoordinatorBuilder, Error, ErrorKind, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::contract::Access;
use crate::fixture::{Fixture, QUIET_PERIOD, acquire_and_release, release_when_granted, soon, spawn};

/// The maximum number of characters in the detail of an error, including the remedy.
const MAX_DETAIL_CHARS: usize = 300;

/// The first password of each user. No error may contain it.
pub(super) const PASSWORD: &str = "first-hunter2";

/// Asserts that a call failed with one of `kinds`, in one short line without a password.
#[track_caller]
pub(super) fn assert_short_error<T>(outcome: Result<T, Error>, kinds: &[ErrorKind]) -> Error {
    let Err(error) = outcome else { panic!("expected {kinds:?}, but the call succeeded") };
    assert!(kinds.contains(&error.kind()), "expected {kinds:?}, got {error:?}");
    assert!(!error.to_string().contains(char::is_control), "not one line: {error:?}");
    assert!(error.detail().chars().count() <= MAX_DETAIL_CHARS, "too long: {error}");
    assert!(!format!("{error:?}").contains("hunter2"), "a password is shown: {error:?}");
    error
}

/// Returns settings for connecting over the network that the test service can cut.
pub(super) fn access(fixture: &Fixture) -> Access {
    Access::new([fixture.service.address()])
}

pub(super) fn builder(fixture: &Fixture, access: Access) -> CoordinatorBuilder {
    fixture.builder_with(fixture.service.backend_with(access))
}

/// A held lock with a queued waiter.
pub(super) struct BusyLock {
    pub(super) guard: MutexGuard,
    pub(super) waiting: JoinHandle<Result<MutexGuard, Error>>,
}

impl BusyLock {
    pub(super) async fn new(name: &str, holder: &Coordinator, waiter: &Coordinator) -> Self {
        let held = holder.mutex(name);
        let awaited = waiter.mutex(name);
        let guard = soon("the holder locks", held.lock()).await.expect("the holder locks");
        let mut waiting = spawn(async move { awaited.lock().await });

        let queued = async {
            while !holder
                .admin()
                .contenders(Recipe::Mutex, name)
                .await
                .is_ok_and(|contenders| contenders.len() == 2)
            {
                if let Ok(ended) = timeout(QUIET_PERIOD / 10, &mut waiting).await {
                    panic!("the waiter stopped: {ended:?}");
                }
            }
        };
        soon("the waiter is queued", queued).await;

        Self { guard, waiting }
    }

    /// Asserts that the lock stays held for a TTL, which needs a renewal.
    pub(super) async fn assert_kept(&self, fixture: &Fixture) {
        if let Ok(reason) = timeout(fixture.ttl(), self.guard.lost()).await {
            panic!("the holder lost its lock: {reason}");
        }
        assert!(self.guard.is_held());
    }

    pub(super) async fn hand_over(self) {
        soon("the holder releases", self.guard.release()).await.expect("the holder releases");
        release_when_granted("the waiter is granted", self.waiting).await;
    }
}

/// Asserts that a new coordinator connects and gets a free lock.
pub(super) async fn assert_new_coordinator_locks(fixture: &Fixture, builder: CoordinatorBuilder) {
    let coordinator = fixture.connect(builder).await;
    acquire_and_release("a new coordinator locks", coordinator.mutex("free").lock()).await;
}
