//! A mutex shared by the tasks in a process.
//!
//! # Implementation
//!
//! A *cohort* consists of all tasks that lock through clones of the same handle, as in lock
//! cohorting (Dice, Marathe and Shavit, 2012). The service sees a single entry for the whole
//! cohort. A *tenure* lasts from when that entry is granted until its hold ends, and within a
//! tenure the tasks take *turns*.
//!
//! 1. **Ownership.** Handles, guards and (weakly) the maintenance task share
//!    [`shared::CohortShared`], whose [`state`] owns the entry's guard and the waiters' channels.
//!    The entry is released when it is taken out of the state and dropped, at the latest when the
//!    last handle and guard are gone. A cohort guard owns its turn. As long as a cohort has an
//!    entry or a waiter, it has a [`maintenance`] task on the driver, which acquires and watches
//!    the entries.
//! 2. **Wake-ups.** When a turn ends, it passes the entry to the first waiter and wakes it. If the
//!    entry is idle, a caller takes it directly. The maintenance task is woken only when the entry
//!    is lost, released or idle, either by the entry's hold ending or by `wake_maintenance`. While
//!    it is watching the queue, it does not notice new turns until its next deadline.
//! 3. **Exclusion.** The entry excludes outside contenders, as in any mutex. Within the cohort, a
//!    turn begins only under the state's lock, after the previous turn and its [`Held`] have ended.
//! 4. **Tokens.** A turn's token is the entry's token with the turn number as its sub-order. Tokens
//!    increase with the turn number within a tenure, and with the service's order from one tenure
//!    to the next. A tenure ends before the turn number can wrap around.
//! 5. **Loss.** A turn ends automatically when the entry's hold does ([`crate::engine::held`]),
//!    whether because of a lost session, a removed entry, the maximum hold time or a shutdown. The
//!    hold and its local deadline are checked before each turn. A waiter that receives a turn that
//!    is already lost drops it and keeps its position. The maintenance task clears a lost tenure
//!    without waiting for its last guard, then acquires a new entry for the waiters.
//! 6. **Guarded writes.** The service checks the entry rather than the turn, so if a write's
//!    outcome is unknown, we release the entry instead of passing it on. It is safe to release it
//!    immediately, because a late write will find that the entry is gone. Waiting for the write
//!    would require a timeout, since the application might never poll it again.
//! 7. **Fairness.** Outside contenders wait for at most `max_turns` turns, all of which start
//!    within `max_time`. Both limits are measured from the grant, or from when the service
//!    confirmed that there were no contenders ([`tenure`]). When a limit is reached, the entry is
//!    released even if no contender is visible, because the local view of the queue always lags
//!    behind. A release request ends the tenure after the current turn.
//! 8. **Lingering.** While the entry is idle, the maintenance task watches the queue
//!    ([`queue_watch`]) and releases the entry if a contender appears. During a long idle period,
//!    it also asks the service whether there are any contenders, and resets both limits if there
//!    are none.
//! 9. **Cancellation.** A waiter owns its position and a channel receiver, and dropping it removes
//!    only that position. A turn in transit is either returned to the sender or dropped with the
//!    channel, and the entry is passed on in both cases. The last waiter to leave wakes the
//!    maintenance task, which drops the acquisition and thereby withdraws its entry. A release
//!    takes effect when it is first polled, after which it only waits for confirmation.
//! 10. **Runtime shutdown.** The maintenance task is dropped only if its runtime shuts down. Its
//!     destructor then notifies the waiters, and the entry notifies the holder.

mod config;
mod guard;
mod maintenance;
mod queue_watch;
mod shared;
mod state;
mod tenure;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::guard::Turn;
use self::shared::CohortShared;
use crate::client::lock::impl_lock;
use crate::engine::held::Held;
use crate::error::Error;
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::AcquireTimeout;

pub use self::config::CohortConfig;
pub use self::guard::CohortMutexGuard;

/// A [`Mutex`] that the tasks in a process pass among themselves without contacting the service.
///
/// Use this type when many tasks in one process need the same lock, and each critical section is
/// shorter than a round trip to the service. Handing the lock to the next task takes about a
/// microsecond.
///
/// All tasks that use clones of the same handle form a *cohort*. They share a single entry
/// in the lock's queue and take turns holding the lock, in FIFO order. When the process reaches its
/// [turn limit or time limit](CohortConfig), it releases the entry and goes to the back of the
/// queue. You can also have the process [keep the lock for a while](CohortConfig::linger) when no
/// task wants it, so that the next task gets the lock without sending a request.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use std::time::Duration;
/// use leasehold::cohort::CohortConfig;
/// use leasehold::{Coordinator, Error};
///
/// async fn example(coordinator: Coordinator) -> Result<(), Error> {
///     let cohort = CohortConfig::new()
///         .max_time(Duration::from_secs(1))
///         .linger(Duration::from_millis(200));
///     // Create the handle once per process, and give each task a clone.
///     let stock = coordinator.mutex("stock").cohort(cohort);
///     for order in 0..100 {
///         let stock = stock.clone();
///         tokio::spawn(async move {
///             stock.with(async |held| {
///                 println!("order {order}, fenced by {}", held.fencing_token());
///             }).await
///         });
///     }
///     Ok(())
/// }
/// ```
///
/// # Guarantees and limits
///
/// The guarantees of a [`Mutex`] apply both inside and outside the cohort: there is one holder at a
/// time, each [`Held`] stops being valid when its guard is released, and fencing tokens always
/// increase. However, tasks that pass the lock directly to each other get tokens that differ only
/// in one component, the [sub-order](crate::FencingToken::sub_order). Since
/// [`as_i64`](crate::FencingToken::as_i64) cannot represent the sub-order, the resource must store
/// the whole token.
///
/// Tasks within a cohort are served in FIFO order, as are the entries in the service's queue.
/// Across processes, however, a task can overtake another that has waited longer. Contenders
/// outside the cohort wait longer than they would with a plain [`Mutex`], up to the limits in
/// [`CohortConfig`]. If they call [`try_lock`](Mutex::try_lock) while the cohort holds the lock,
/// they get `Busy` even if no task is using the lock. Because that call does not wait in the queue,
/// it does not prompt the cohort to release the lock.
///
/// Spans, events and metrics record when the cohort as a whole acquires and releases the lock. They
/// don't record each task's turn.
///
/// # Losing the lock
///
/// If the lock is lost, the holder is notified just as it is with a [`Mutex`]. Waiting tasks keep
/// their positions while the cohort queues for the lock again.
#[derive(Clone)]
pub struct CohortMutex {
    shared: Arc<CohortShared>,
}

impl Mutex {
    /// Returns a [`CohortMutex`], which passes this lock among the tasks in a process without
    /// contacting the service.
    ///
    /// Each call creates a separate cohort. To share one between tasks, clone the returned handle.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use leasehold_core::cohort::CohortConfig;
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let config = CohortConfig::new().linger(Duration::from_secs(1));
    /// let hot = coordinator.mutex("hot").cohort(config);
    /// hot.lock().await?.release().await?;
    /// hot.lock().await?; // no request is needed unless someone else has joined the queue
    /// # Ok(()) }
    /// ```
    pub fn cohort(&self, cohort: CohortConfig) -> CohortMutex {
        CohortMutex::new(self.clone(), cohort)
    }
}

impl CohortMutex {
    pub(crate) fn new(mutex: Mutex, cohort: CohortConfig) -> Self {
        Self { shared: Arc::new(CohortShared::new(mutex, cohort)) }
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.shared.mutex.name()
    }

    /// Returns the underlying mutex.
    ///
    /// A task that locks this mutex directly is not part of the cohort.
    ///
    /// The mutex's [maximum hold time](Mutex::max_hold) applies to the cohort as a whole, so the
    /// timer keeps running when one task hands the lock to the next. The maximum hold time must be
    /// longer than [`max_time`](CohortConfig::max_time). Setting a minimum hold time is an error.
    pub fn mutex(&self) -> &Mutex {
        &self.shared.mutex
    }

    /// Acquires the lock, runs `work` while holding it, and then releases it.
    ///
    /// See [`Mutex::with`] for details.
    ///
    /// # Errors
    /// Returns the same errors as [`CohortMutex::lock`], plus [`Lost`](crate::ErrorKind::Lost) if
    /// the lock was lost before it could be released, whether or not `work` had finished.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and either releases the lock or stops waiting, as described
    /// for [`CohortMutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting as long as necessary.
    ///
    /// # Errors
    /// Returns the same errors as [`Mutex::lock`], plus
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the [`CohortConfig`] is invalid or
    /// conflicts with the mutex's hold limits.
    ///
    /// # Cancel safety
    /// If you drop the future, you lose your place in line, but other tasks keep theirs. If no
    /// other task is waiting, the cohort also stops waiting in the lock's queue, as described for
    /// [`Mutex::lock`].
    pub async fn lock(&self) -> Result<CohortMutexGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if nobody inside or outside the cohort is holding it or waiting for it.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if someone is holding the lock or waiting for it.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the call had to contact the service and
    ///   got no reply within the request timeout.
    /// - Any error from [`CohortMutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`CohortMutex::lock`].
    pub async fn try_lock(&self) -> Result<CohortMutexGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, waiting at most `timeout` in total.
    ///
    /// If `timeout` is zero, this behaves like [`CohortMutex::try_lock`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock is still busy when the timeout expires.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the call had to contact the service and
    ///   got no reply within `timeout`.
    /// - Any error from [`CohortMutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`CohortMutex::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<CohortMutexGuard, Error> {
        self.acquire("try_lock_for", timeout.into()).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<CohortMutexGuard, Error> {
        let turn: Option<Turn> = self.shared.acquire(operation, timeout).await?;
        let inner = turn.ok_or_else(|| self.shared.mutex.key().busy_error(operation))?;
        Ok(CohortMutexGuard { inner })
    }
}

impl_lock!(CohortMutex, CohortMutexGuard);

impl fmt::Debug for CohortMutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CohortMutex").field("name", &self.name()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
