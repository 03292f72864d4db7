//! Adapters that let the mutex suite test every exclusive recipe.

use std::ops::Deref;
use std::time::Duration;

use futures::future::BoxFuture;
use leasehold_core::backend::KeyKind;
use leasehold_core::cohort::CohortConfig;
use leasehold_core::{Coordinator, Error, Guard, Held};

use self::MutexAdapter::{Cohort, Election, Mutex, Semaphore, WriteLock};
use crate::fixture::{Fixture, Release};

/// A fixture with coordinators that lock through the adapter.
pub(super) type MutexFixture = Fixture<AdaptedCoordinator>;

/// A recipe that grants a name to one holder at a time, in FIFO order. The mutex suite runs with
/// each adapter.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MutexAdapter {
    /// The mutex itself.
    Mutex,
    /// A semaphore of one permit.
    Semaphore,
    /// The write lock of a read/write lock without readers.
    WriteLock,
    /// An election, in which campaigning acquires the lock. Elections have no `with`, so
    /// the adapter uses `run_ignoring_stop`.
    Election,
    /// A new cohort for each call. There are no handoffs, so this tests only how the cohort
    /// acquires on behalf of the caller.
    Cohort,
}

/// The adapters with their own kind of queue, the mutex first. [`Cohort`] uses the mutex's queue.
pub(crate) const ADAPTERS: [MutexAdapter; 4] = [Mutex, Semaphore, WriteLock, Election];

impl MutexAdapter {
    /// Returns the name of the adapter in case names, such as `mutex` or `semaphore`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mutex => "mutex",
            Semaphore => "semaphore",
            WriteLock => "write_lock",
            Election => "election",
            Cohort => "cohort",
        }
    }

    /// Returns the kind of the recipe's queues.
    pub(crate) fn kind(self) -> KeyKind {
        match self {
            Mutex | Cohort => KeyKind::Mutex,
            Semaphore => KeyKind::Semaphore,
            WriteLock => KeyKind::RwLock,
            Election => KeyKind::Election,
        }
    }
}

/// A coordinator that creates its mutexes through the adapter.
#[derive(Clone)]
pub(super) struct AdaptedCoordinator {
    pub(super) coordinator: Coordinator,
    pub(super) adapter: MutexAdapter,
}

impl AdaptedCoordinator {
    pub(super) fn mutex(&self, name: &str) -> Lock {
        Lock { adapter: self.adapter, coordinator: self.coordinator.clone(), name: name.to_owned() }
    }
}

impl Deref for AdaptedCoordinator {
    type Target = Coordinator;

    fn deref(&self) -> &Coordinator {
        &self.coordinator
    }
}

/// A named lock of a coordinator, used through an adapter.
#[derive(Clone)]
pub(super) struct Lock {
    adapter: MutexAdapter,
    coordinator: Coordinator,
    name: String,
}

/// An acquisition that borrows nothing, so that a case can spawn it.
type Acquisition<T> = BoxFuture<'static, Result<T, Error>>;

impl Lock {
    pub(super) fn lock(&self) -> Acquisition<AdapterGuard> {
        let Self { adapter, coordinator, name } = self.clone();
        Box::pin(async move {
            match adapter {
                Mutex => coordinator.mutex(&name).lock().await.map(erase),
                Semaphore => coordinator.semaphore(&name, 1).acquire().await.map(erase),
                WriteLock => coordinator.rw_lock(&name).write().await.map(erase),
                Election => coordinator.election(&name).value("candidate").campaign().await.map(erase),
                Cohort => coordinator.mutex(&name).cohort(CohortConfig::new()).lock().await.map(erase),
            }
        })
    }

    pub(super) fn try_lock(&self) -> Acquisition<AdapterGuard> {
        let Self { adapter, coordinator, name } = self.clone();
        Box::pin(async move {
            match adapter {
                Mutex => coordinator.mutex(&name).try_lock().await.map(erase),
                Semaphore => coordinator.semaphore(&name, 1).try_acquire().await.map(erase),
                WriteLock => coordinator.rw_lock(&name).try_write().await.map(erase),
                Election => coordinator.election(&name).value("candidate").try_campaign().await.map(erase),
                Cohort => coordinator.mutex(&name).cohort(CohortConfig::new()).try_lock().await.map(erase),
            }
        })
    }

    pub(super) fn try_lock_for(&self, timeout: Duration) -> Acquisition<AdapterGuard> {
        let Self { adapter, coordinator, name } = self.clone();
        Box::pin(async move {
            match adapter {
                Mutex => coordinator.mutex(&name).try_lock_for(timeout).await.map(erase),
                Semaphore => coordinator.semaphore(&name, 1).try_acquire_for(timeout).await.map(erase),
                WriteLock => coordinator.rw_lock(&name).try_write_for(timeout).await.map(erase),
                Election => {
                    coordinator.election(&name).value("candidate").try_campaign_for(timeout).await.map(erase)
                }
                Cohort => coordinator
                    .mutex(&name)
                    .cohort(CohortConfig::new())
                    .try_lock_for(timeout)
                    .await
                    .map(erase),
            }
        })
    }

    /// Runs `work` while holding the lock, and returns its output.
    pub(super) fn with<W>(&self, work: impl FnOnce(Held) -> W + Send + 'static) -> Acquisition<W::Output>
    where
        W: Future<Output: Send> + Send + 'static,
    {
        let Self { adapter, coordinator, name } = self.clone();
        Box::pin(async move {
            match adapter {
                Mutex => coordinator.mutex(&name).with(work).await,
                Semaphore => coordinator.semaphore(&name, 1).with(work).await,
                WriteLock => coordinator.rw_lock(&name).with_write(work).await,
                Election => {
                    let leadership = coordinator.election(&name).value("candidate").campaign().await?;
                    let output = leadership.run_ignoring_stop(work(leadership.held())).await?;
                    // Ignore errors like `Mutex::with`: the work is done, and the entry is
                    // withdrawn in the background.
                    let _ = leadership.release().await;
                    Ok(output)
                }
                Cohort => coordinator.mutex(&name).cohort(CohortConfig::new()).with(work).await,
            }
        })
    }
}

/// A type-erased guard of any recipe. Dropping the guard releases the lock.
pub(super) struct AdapterGuard {
    held: Held,
    /// The release, not yet polled. This future owns the recipe's guard.
    release: BoxFuture<'static, Result<(), Error>>,
}

fn erase(guard: impl Guard<Target = Held>) -> AdapterGuard {
    AdapterGuard { held: Held::clone(&guard), release: Box::pin(async { guard.release().await }) }
}

impl AdapterGuard {
    pub(super) fn held(&self) -> Held {
        self.held.clone()
    }

    pub(super) fn release(self) -> BoxFuture<'static, Result<(), Error>> {
        self.release
    }
}

impl Release for AdapterGuard {
    async fn expect_released(self) {
        self.release().await.expect("released");
    }
}

impl Deref for AdapterGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

impl std::fmt::Debug for AdapterGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.held.fmt(f)
    }
}
