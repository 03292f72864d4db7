//! A common request and guard type for all kinds of lock.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold::admin::Recipe;
use leasehold::{
    Coordinator, Error, FencingToken, Held, Leadership, Loss, MutexGuard, OptionalExt, RwLockReadGuard,
    RwLockWriteGuard, SemaphorePermit,
};
use leasehold_core::backend::Liveness;
use tokio::sync::watch;

use crate::exit::CliError;
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::service::Service;
use crate::lock::target::LockTarget;
use crate::supervise::Hold;

/// The kind of lock to acquire.
#[derive(Debug, Clone)]
pub(crate) enum LockRequest {
    Mutex,
    Shared,
    Exclusive,
    Permits { count: u32, limit: u32 },
    Leadership { value: String },
}

/// The guard of any kind of lock.
pub(crate) enum AnyGuard {
    Mutex(MutexGuard),
    Shared(RwLockReadGuard),
    Exclusive(RwLockWriteGuard),
    Permits(SemaphorePermit),
    Leadership(Leadership),
    /// The lock of a job, which `Once::run` or `Schedule::run` owns and releases.
    Job(Held),
    #[cfg(feature = "redis")]
    SingleKey(leasehold::redis::SingleKeyGuard),
}

impl LockRequest {
    pub(crate) fn recipe(&self) -> Recipe {
        match self {
            LockRequest::Mutex => Recipe::Mutex,
            LockRequest::Shared | LockRequest::Exclusive => Recipe::RwLock,
            LockRequest::Permits { .. } => Recipe::Semaphore,
            LockRequest::Leadership { .. } => Recipe::Election,
        }
    }

    /// Acquires the lock. Returns `None` if the timeout elapses first.
    pub(crate) async fn acquire(
        &self,
        service: &Service,
        lock_target: &LockTarget,
        acquire_timeout: AcquireTimeout,
    ) -> Result<Option<AnyGuard>, CliError> {
        match service {
            Service::Queues(coordinator) => {
                Ok(self.acquire_queued(coordinator, lock_target, acquire_timeout).await?)
            }
            #[cfg(feature = "redis")]
            Service::SingleKey(lock) => {
                lock_target.check_supports(self)?;

                let guard = match acquire_timeout {
                    AcquireTimeout::Never => lock.lock().await,
                    AcquireTimeout::After(wait) => lock.try_lock_for(wait.remaining()).await,
                    AcquireTimeout::Immediate => lock.try_lock().await,
                };
                Ok(guard.map(AnyGuard::SingleKey).optional()?)
            }
        }
    }

    async fn acquire_queued(
        &self,
        coordinator: &Coordinator,
        lock_target: &LockTarget,
        acquire_timeout: AcquireTimeout,
    ) -> Result<Option<AnyGuard>, Error> {
        let any_guard = match self {
            LockRequest::Mutex => {
                let mutex = lock_target.mutex(coordinator)?;
                let guard = match acquire_timeout {
                    AcquireTimeout::Never => mutex.lock().await,
                    AcquireTimeout::After(wait) => mutex.try_lock_for(wait.remaining()).await,
                    AcquireTimeout::Immediate => mutex.try_lock().await,
                };
                guard.map(AnyGuard::Mutex)
            }
            LockRequest::Shared => {
                let lock = lock_target.rw_lock(coordinator)?;
                let guard = match acquire_timeout {
                    AcquireTimeout::Never => lock.read().await,
                    AcquireTimeout::After(wait) => lock.try_read_for(wait.remaining()).await,
                    AcquireTimeout::Immediate => lock.try_read().await,
                };
                guard.map(AnyGuard::Shared)
            }
            LockRequest::Exclusive => {
                let lock = lock_target.rw_lock(coordinator)?;
                let guard = match acquire_timeout {
                    AcquireTimeout::Never => lock.write().await,
                    AcquireTimeout::After(wait) => lock.try_write_for(wait.remaining()).await,
                    AcquireTimeout::Immediate => lock.try_write().await,
                };
                guard.map(AnyGuard::Exclusive)
            }
            LockRequest::Permits { count, limit } => {
                let semaphore = lock_target.semaphore(coordinator, *limit)?;
                let permit = match acquire_timeout {
                    AcquireTimeout::Never => semaphore.acquire_many(*count).await,
                    AcquireTimeout::After(wait) => {
                        semaphore.try_acquire_many_for(*count, wait.remaining()).await
                    }
                    AcquireTimeout::Immediate => semaphore.try_acquire_many(*count).await,
                };
                permit.map(AnyGuard::Permits)
            }
            LockRequest::Leadership { value } => {
                let election = lock_target.election(coordinator)?.value(value.clone());
                let leadership = match acquire_timeout {
                    AcquireTimeout::Never => election.campaign().await,
                    AcquireTimeout::After(wait) => election.try_campaign_for(wait.remaining()).await,
                    AcquireTimeout::Immediate => election.try_campaign().await,
                };
                leadership.map(AnyGuard::Leadership)
            }
        };

        any_guard.optional()
    }
}

impl AnyGuard {
    /// Returns `None` for a single-key lock, which has only its guard.
    fn held(&self) -> Option<Held> {
        match self {
            AnyGuard::Mutex(guard) => Some(guard.held()),
            AnyGuard::Shared(guard) => Some(guard.held()),
            AnyGuard::Exclusive(guard) => Some(guard.held()),
            AnyGuard::Permits(permit) => Some(permit.held()),
            AnyGuard::Leadership(leadership) => Some(leadership.held()),
            AnyGuard::Job(held) => Some(held.clone()),
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(_) => None,
        }
    }
}

impl Hold for AnyGuard {
    fn fencing_token(&self) -> Option<FencingToken> {
        self.held().map(|held| held.fencing_token())
    }

    fn is_held(&self) -> bool {
        match self {
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => guard.is_held(),
            other => other.held().is_some_and(|held| held.is_held()),
        }
    }

    fn liveness(&self) -> watch::Receiver<Liveness> {
        let liveness = match self {
            AnyGuard::Mutex(guard) => guard.liveness(),
            AnyGuard::Shared(guard) => guard.liveness(),
            AnyGuard::Exclusive(guard) => guard.liveness(),
            AnyGuard::Permits(permit) => permit.liveness(),
            AnyGuard::Leadership(leadership) => leadership.liveness(),
            AnyGuard::Job(held) => held.liveness(),
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => guard.liveness(),
        };
        liveness.subscribe()
    }

    fn lost(&self) -> BoxFuture<'static, Loss> {
        match self {
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => Box::pin(guard.lost()),
            other => match other.held() {
                Some(held) => Box::pin(held.lost()),
                None => Box::pin(std::future::pending()),
            },
        }
    }

    fn impending_loss(&self) -> Option<Loss> {
        match self {
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => guard.impending_loss(),
            other => other.held()?.impending_loss(),
        }
    }

    fn recovery_file(&self) -> Option<PathBuf> {
        self.held()?.recovery_file()
    }

    fn expiring(&self, margin: Duration) -> BoxFuture<'static, ()> {
        match self {
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => Box::pin(guard.expiring(margin)),
            other => match other.held() {
                Some(held) => Box::pin(held.expiring(margin)),
                None => Box::pin(std::future::pending()),
            },
        }
    }

    fn asked_to_release(&self) -> BoxFuture<'static, String> {
        match self.held() {
            Some(held) => Box::pin(held.asked_to_release()),
            None => Box::pin(std::future::pending()),
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            AnyGuard::Mutex(guard) => guard.release().await,
            AnyGuard::Shared(guard) => guard.release().await,
            AnyGuard::Exclusive(guard) => guard.release().await,
            AnyGuard::Permits(permit) => permit.release().await,
            AnyGuard::Leadership(leadership) => leadership.release().await,
            AnyGuard::Job(_) => Ok(()),
            #[cfg(feature = "redis")]
            AnyGuard::SingleKey(guard) => guard.release().await,
        }
    }
}
