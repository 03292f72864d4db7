//! A mutex under load, with a record of its holders.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Coordinator, FencingToken, Mutex, OptionalExt};
use leasehold_fixtures::until;
use tokio::sync::RwLock;
use tokio::time::sleep;

/// A mutex that panics if it sees a second holder, a decreasing token or a lost lock.
#[derive(Default)]
pub(crate) struct ContendedMutex {
    name: String,
    has_holder: Cell<bool>,
    last_token: Cell<Option<FencingToken>>,
    holds: Cell<usize>,
    /// A holder cannot leave while a fault has the write lock.
    exit: RwLock<()>,
}

impl ContendedMutex {
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Lets the coordinators contend forever. Every third coordinator uses `try_lock`.
    pub(crate) async fn load(&self, coordinators: &[Coordinator]) {
        let contend = |(index, coordinator): (usize, &Coordinator)| {
            self.contend(coordinator.mutex(&self.name), index % 3 == 2)
        };
        join_all(coordinators.iter().enumerate().map(contend)).await;
    }

    async fn contend(&self, mutex: Mutex, uses_try_lock: bool) {
        loop {
            let outcome = if uses_try_lock { mutex.try_lock().await } else { mutex.lock().await };
            match outcome.optional() {
                Ok(Some(guard)) => {
                    let token = guard.fencing_token();
                    assert!(!self.has_holder.replace(true), "{} has a second holder", self.name);
                    let last = self.last_token.replace(Some(token));
                    assert!(last < Some(token), "{} has the token {token} after {last:?}", self.name);

                    sleep(Duration::from_millis(5)).await;
                    drop(self.exit.read().await);
                    assert!(guard.is_held(), "{}: {:?}", self.name, guard.lost().await);

                    self.has_holder.set(false);
                    self.holds.set(self.holds.get() + 1);
                    // The coordinator repeats a failed release.
                    drop(guard.release().await);
                }
                Ok(None) => {}
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }

            // The mutex is sometimes free, so that `try_lock` can succeed.
            sleep(Duration::from_millis(self.holds.get() as u64 % 7 * 10)).await;
        }
    }

    /// Waits until the lock has been held `count` more times.
    pub(crate) async fn until_held(&self, count: usize) {
        let target = self.holds.get() + count;
        until(async || self.holds.get() >= target).await;
    }

    /// Runs `fault` while the lock is held, and checks that the server still has the holder
    /// afterwards.
    pub(crate) async fn hold_through(&self, rival: &Coordinator, fault: impl Future<Output = ()>) {
        let _closed = self.exit.write().await;
        until(async || self.has_holder.get()).await;
        fault.await;
        until(async || match rival.mutex(&self.name).try_lock().await.optional() {
            Ok(Some(_)) => panic!("{} has a second holder after the fault", self.name),
            Ok(None) => true,
            Err(_) => false,
        })
        .await;
    }
}
