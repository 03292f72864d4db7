//! A mutex shared by the tasks of a process.
//!
//! # Implementation
//!
//! A *cohort* is all tasks that lock through clones of the same handle, as in lock cohorting (Dice,
//! Marathe and Shavit, 2012). A single entry represents the cohort at the service. A *tenure* lasts
//! from the entry's grant to its end. Within a tenure, the tasks take *turns*.
//!
//! 1. **Ownership.** Handles, guards and (weakly) the maintenance task share
//!    [`shared::CohortShared`]. Its [`state`] owns the entry's guard and the waiters' channels. The
//!    entry is released when taken out of the state and dropped, at the latest with the last handle
//!    and guard. A cohort guard owns its turn. Each cohort has a [`maintenance`] task on the driver
//!    while an entry or a waiter exists. This task acquires and watches the entries.
//! 2. **Wake-ups.** An ending turn passes the entry to the first waiter and wakes it. A caller
//!    takes an idle entry directly. The maintenance task wakes only when the entry is lost,
//!    released or idle: through the end of the entry's hold, or through `wake_maintenance`. While
//!    watching the queue, the task notices new turns only at its next deadline.
//! 3. **Exclusion.** The entry excludes outside contenders, as in any mutex. Within the cohort, a
//!    turn begins only under the state's lock, after the previous turn and its [`Held`] have ended.
//! 4. **Tokens.** A turn's token is the entry's token with the turn number as sub-order. Tokens
//!    rise by turn number within a tenure, and by the service's order between tenures. A tenure
//!    ends before the turn number could wrap.
//! 5. **Loss.** A turn ends automatically with the entry's hold ([`crate::engine::held`]): on
//!    session loss, entry removal, maximum hold or shutdown. The hold and its local deadline are
//!    checked before each turn. A waiter that receives a lost turn drops the turn and keeps its
//!    position. The maintenance task clears a lost tenure without waiting for its last guard, and
//!    acquires a new entry for the waiters.
//! 6. **Guarded writes.** The service checks the entry, not the turn. So if a write's outcome is
//!    unknown, the entry is released instead of passed on. This is safe immediately, because a late
//!    write finds no entry. Waiting for the write would need a timeout, since the application may
//!    never poll it again.
//! 7. **Fairness.** Outside contenders wait for at most `max_turns` turns, all begun within
//!    `max_time`. Both limits count from the grant or from a confirmed absence of contenders
//!    ([`tenure`]). At a limit, the entry is released even if no contender is visible, because the
//!    local view of the queue always lags. A release request ends the tenure after the current
//!    turn.
//! 8. **Lingering.** While the entry is idle, the queue is watched ([`queue_watch`]), and any
//!    contender causes a release. During a long idle period, the task checks the service for
//!    contenders. If there are none, both limits restart.
//! 9. **Cancellation.** A waiter owns its position and a channel receiver. Dropping the waiter
//!    removes only its own position. A turn in transit returns to the sender or is dropped with the
//!    channel; both pass the entry on. The last waiter to leave wakes the maintenance task, which
//!    drops the acquisition. The acquisition then withdraws its entry. A release takes effect at
//!    its first poll, and only awaits the confirmation.
//! 10. **Runtime shutdown.** The maintenance task is dropped only with its runtime. The drop
//!     notifies the waiters, and the entry notifies the holder.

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

/// A [`Mutex`] that the tasks of a process pass among themselves without requests to the service.
///
/// All tasks locking through clones of the same handle form a *cohort*. They take turns, in FIFO
/// order, on a single entry at the service. At a [turn or time limit](CohortConfig), the process
/// releases the entry and rejoins the end of the queue. An unlocked entry can
/// [linger](CohortConfig::linger), so the cohort's next task needs no request. Spans, events and
/// metrics report the entries, not the turns.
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
/// The guarantees of a [`Mutex`] apply inside and outside the cohort. There is a single holder at a
/// time, each [`Held`] ends with its guard, and fencing tokens always rise. Tokens of the same
/// entry differ only in their [sub-order](crate::FencingToken::sub_order), which
/// [`as_i64`](crate::FencingToken::as_i64) cannot represent. The resource must store the whole
/// token.
///
/// The order is FIFO within the cohort and among the service's entries, but not among the tasks of
/// all processes. Outside contenders wait longer than behind a [`Mutex`], up to the limits in
/// [`CohortConfig`]. An outside [`try_lock`](Mutex::try_lock) finds a lingering lock busy. It does
/// not wait, and so does not end the lingering.
///
/// Use a cohort if many tasks of a process each hold the lock for less than a round trip. A turn
/// costs about a microsecond.
///
/// # Losing the lock
///
/// The holder is notified, as with a [`Mutex`]. Waiters keep their positions and wait for a new
/// entry.
#[derive(Clone)]
pub struct CohortMutex {
    shared: Arc<CohortShared>,
}

impl Mutex {
    /// Returns a [`CohortMutex`], which passes this lock among the tasks of a process without
    /// requests to the service.
    ///
    /// Each call creates a separate cohort. Clone the result to share the cohort.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use leasehold_core::cohort::CohortConfig;
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let config = CohortConfig::new().linger(Duration::from_secs(1));
    /// let hot = coordinator.mutex("hot").cohort(config);
    /// hot.lock().await?.release().await?;
    /// hot.lock().await?; // no request, unless another contender has enqueued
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

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.shared.mutex.name()
    }

    /// Returns the underlying mutex.
    ///
    /// A task that locks this
    /// mutex directly is outside the cohort.
    ///
    /// Its [maximum hold](Mutex::max_hold) covers all turns of an entry together, and must exceed
    /// [`max_time`](CohortConfig::max_time). A minimum hold is rejected.
    pub fn mutex(&self) -> &Mutex {
        &self.shared.mutex
    }

    /// Acquires the lock, runs `work` while the lock is held, and releases. See [`Mutex::with`].
    ///
    /// # Errors
    /// Same as [`CohortMutex::lock`], and [`Lost`](crate::ErrorKind::Lost) if the lock was lost
    /// during `work` or before the release.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases the lock or stops waiting as in
    /// [`CohortMutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.with(work).await
    }

    /// Acquires the lock, waiting without a timeout.
    ///
    /// # Errors
    /// Same as [`Mutex::lock`], and [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the
    /// [`CohortConfig`] is invalid or conflicts with the mutex's hold limits.
    ///
    /// # Cancel safety
    /// Dropping the future gives up only the caller's position. Dropping the last waiter also
    /// withdraws the cohort's waiting entry, as in [`Mutex::lock`].
    pub async fn lock(&self) -> Result<CohortMutexGuard, Error> {
        self.acquire("lock", AcquireTimeout::Never).await
    }

    /// Acquires the lock if there is no holder or waiter, inside or outside the cohort.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is a holder or waiter.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if a request was needed and got no reply
    ///   within the request timeout.
    /// - The errors of [`CohortMutex::lock`].
    ///
    /// # Cancel safety
    /// Same as [`CohortMutex::lock`].
    pub async fn try_lock(&self) -> Result<CohortMutexGuard, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Acquires the lock, waiting at most `timeout` in total. A zero timeout acts like
    /// [`CohortMutex::try_lock`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if a request was needed and got no reply
    ///   within `timeout`.
    /// - The errors of [`CohortMutex::lock`].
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
