//! Adapters that let the mutex suite test every exclusive recipe.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use leasehold_core::sync::Mutex as SyncMutex;
use leasehold_core::{Cohort, Coordinator, Error, Held, Kind, ReleaseError};

/// A recipe that grants a name to one holder at a time, in FIFO order. The mutex suite runs with
/// each adapter.
///
/// # Errors
/// Each method returns the errors of the recipe.
///
/// # Cancel safety
/// Each method has the cancel safety of the recipe.
pub trait MutexAdapter: Send + Sync + 'static {
    /// Returns the name of the adapter in case names, such as `mutex` or `semaphore`.
    fn name(&self) -> &'static str;

    /// Returns the kind of the recipe's queues.
    fn kind(&self) -> Kind;

    /// Waits until the lock is acquired.
    fn lock(&self, coordinator: &Coordinator, name: &str) -> BoxFuture<'static, Result<AdapterGuard, Error>>;

    /// Acquires the lock if it is free.
    fn try_lock(
        &self,
        coordinator: &Coordinator,
        name: &str,
    ) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>>;

    /// Waits for the lock for at most `acquire_timeout`.
    fn try_lock_for(
        &self,
        coordinator: &Coordinator,
        name: &str,
        acquire_timeout: Duration,
    ) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>>;

    /// Runs `work` while holding the lock.
    fn with(
        &self,
        coordinator: &Coordinator,
        name: &str,
        work: Work,
    ) -> BoxFuture<'static, Result<(), Error>>;
}

/// Work to run while holding a lock.
pub type Work = Box<dyn FnOnce(Held) -> BoxFuture<'static, ()> + Send>;

/// The adapters with their own kind of queue, the mutex first. [`AsCohort`] uses the mutex's queue.
pub static ADAPTERS: [&dyn MutexAdapter; 4] = [&AsMutex, &AsSemaphore, &AsWriteLock, &AsElection];

macro_rules! exclusive {
    ($(#[$doc:meta])* $adapter:ident $name:literal $kind:ident of $recipe:expr; $lock:ident $try_lock:ident $try_lock_for:ident($($value:expr)?); $with:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy)]
        pub struct $adapter;

        impl MutexAdapter for $adapter {
            fn name(&self) -> &'static str {
                $name
            }

            fn kind(&self) -> Kind {
                Kind::$kind
            }

            fn lock(&self, coordinator: &Coordinator, name: &str) -> BoxFuture<'static, Result<AdapterGuard, Error>> {
                let recipe = $recipe(coordinator, name);
                Box::pin(async move { recipe.$lock($($value)?).await.map(AdapterGuard::new) })
            }

            fn try_lock(
                &self,
                coordinator: &Coordinator,
                name: &str,
            ) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>> {
                let recipe = $recipe(coordinator, name);
                Box::pin(async move { Ok(recipe.$try_lock($($value)?).await?.map(AdapterGuard::new)) })
            }

            fn try_lock_for(
                &self,
                coordinator: &Coordinator,
                name: &str,
                timeout: Duration,
            ) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>> {
                let recipe = $recipe(coordinator, name);
                Box::pin(async move { Ok(recipe.$try_lock_for($($value,)? timeout).await?.map(AdapterGuard::new)) })
            }

            fn with(
                &self,
                coordinator: &Coordinator,
                name: &str,
                work: Work,
            ) -> BoxFuture<'static, Result<(), Error>> {
                let recipe = $recipe(coordinator, name);
                Box::pin(async move { ($with)(recipe, work).await })
            }
        }
    };
}

exclusive! {
    /// The mutex itself.
    AsMutex "mutex" Lock of Coordinator::mutex;
    lock try_lock try_lock_for();
    async |mutex: leasehold_core::Mutex, work| mutex.with(work).await
}

exclusive! {
    /// A semaphore of one permit.
    AsSemaphore "semaphore" Semaphore of |coordinator: &Coordinator, name| coordinator.semaphore(name, 1);
    acquire try_acquire try_acquire_for();
    async |semaphore: leasehold_core::Semaphore, work| semaphore.with(work).await
}

exclusive! {
    /// The write lock of a read/write lock without readers.
    AsWriteLock "write_lock" RwLock of Coordinator::rw_lock;
    write try_write try_write_for();
    async |lock: leasehold_core::RwLock, work| lock.with_write(work).await
}

exclusive! {
    /// An election, in which campaigning locks and resigning releases. Elections have no `with`, so
    /// the adapter uses `while_held`.
    AsElection "election" Election of Coordinator::election;
    campaign try_campaign try_campaign_for(&b"candidate"[..]);
    async |election: leasehold_core::Election, work: Work| {
        let leadership = election.campaign(&b"candidate"[..]).await?;
        leadership.while_held(work(leadership.held())).await?;
        // Ignore errors like `Mutex::with`: the work is done, and the entry is withdrawn in the
        // background.
        let _ = leadership.resign().await;
        Ok(())
    }
}

exclusive! {
    /// A new cohort for each call. There are no handovers, so this tests only how the cohort
    /// acquires on behalf of the caller.
    AsCohort "cohort" Lock of |coordinator: &Coordinator, name| coordinator.mutex(name).cohort(Cohort::new());
    lock try_lock try_lock_for();
    async |mutex: leasehold_core::CohortMutex, work| mutex.with(work).await
}

/// A named lock of a coordinator, used through an adapter.
#[derive(Clone)]
pub(super) struct Lock {
    adapter: &'static dyn MutexAdapter,
    coordinator: Coordinator,
    name: String,
}

impl Lock {
    pub(super) fn new(adapter: &'static dyn MutexAdapter, coordinator: &Coordinator, name: &str) -> Self {
        Self { adapter, coordinator: coordinator.clone(), name: name.to_owned() }
    }

    pub(super) fn lock(&self) -> BoxFuture<'static, Result<AdapterGuard, Error>> {
        self.adapter.lock(&self.coordinator, &self.name)
    }

    pub(super) fn try_lock(&self) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>> {
        self.adapter.try_lock(&self.coordinator, &self.name)
    }

    pub(super) fn try_lock_for(
        &self,
        acquire_timeout: Duration,
    ) -> BoxFuture<'static, Result<Option<AdapterGuard>, Error>> {
        self.adapter.try_lock_for(&self.coordinator, &self.name, acquire_timeout)
    }

    /// Runs `work` while holding the lock, and returns its output.
    pub(super) async fn with<W>(
        &self,
        work: impl FnOnce(Held) -> W + Send + 'static,
    ) -> Result<W::Output, Error>
    where
        W: Future<Output: Send + 'static> + Send + 'static,
    {
        let done = Arc::new(SyncMutex::new(None));
        let kept = done.clone();
        let work: Work = Box::new(move |held| {
            let work = work(held);
            Box::pin(async move {
                let output = work.await;
                *kept.lock() = Some(output);
            })
        });
        self.adapter.with(&self.coordinator, &self.name, work).await?;
        Ok(done.lock().take().expect("the work was done"))
    }
}

/// A type-erased guard of any recipe. Dropping the guard releases the lock.
pub struct AdapterGuard(Box<dyn AnyGuard>);

impl AdapterGuard {
    /// Wraps the guard of a recipe.
    pub fn new<G>(guard: G) -> Self
    where
        G: leasehold_core::Guard<ReleaseError = ReleaseError> + Deref<Target = Held>,
    {
        Self(Box::new(guard))
    }

    /// Returns a handle for observing the hold.
    pub fn held(&self) -> Held {
        Held::clone(self)
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// Returns the errors of the recipe's release.
    ///
    /// # Cancel safety
    /// The same as for the recipe's release.
    pub fn release(self) -> BoxFuture<'static, Result<(), ReleaseError>> {
        self.0.release()
    }
}

impl Deref for AdapterGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        self.0.held()
    }
}

impl fmt::Debug for AdapterGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AdapterGuard").field(&**self).finish()
    }
}

trait AnyGuard: Send + Sync {
    fn held(&self) -> &Held;
    fn release(self: Box<Self>) -> BoxFuture<'static, Result<(), ReleaseError>>;
}

impl<G> AnyGuard for G
where
    G: leasehold_core::Guard<ReleaseError = ReleaseError> + Deref<Target = Held>,
{
    fn held(&self) -> &Held {
        self
    }

    fn release(self: Box<Self>) -> BoxFuture<'static, Result<(), ReleaseError>> {
        Box::pin(leasehold_core::Guard::release(*self))
    }
}
