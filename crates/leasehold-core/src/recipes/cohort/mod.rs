//! A mutex for the many tasks of one process.
//!
//! # Implementation
//!
//! One entry at the service stands for all tasks that lock through the clones of one handle: a *cohort*, as in lock cohorting (Dice, Marathe
//! and Shavit, 2012). The time from the grant of an entry to its end is a *tenure*; within it the tasks have *turns*, one after the other.
//!
//! **Who owns what.** [`shared::CohortShared`] is shared by the handles, the guards and, weakly, the maintenance task. Its state ([`state`]) owns the entry,
//! as the guard that an ordinary acquisition gives, and the channels of those who wait. So the entry is given up by whoever takes it out of the
//! state and drops it, and at the latest when the last handle and the last guard are gone. A guard owns its turn. The *maintenance task* ([`maintenance`]) is
//! a task on the driver, one a cohort, that acquires entries and looks after them; there is one as long as there is an entry or somebody waits.
//!
//! **Who wakes whom.** A turn that ends hands the entry to the first who waits, and wakes that one. Only when the entry is lost, given up, or
//! has nobody who wants it, is the maintenance task woken: by the end of the entry's hold, which needs no other signal, or by its bell. Somebody who
//! locks an entry that nobody has at the moment takes it by himself. While the maintenance task watches the queue, turns come and go without it; it
//! finds out when its time is up.
//!
//! **Exclusion.** Against others: by the entry, as for any mutex. Within the cohort: a turn begins only under the lock of the state, when there is
//! none, and [`Held`] of the one before has ended by then. Its token is the entry's with the number of the turn as sub-order, so tokens rise within a
//! tenure by their number and from one to the next by the service's order. There are at most `max_turns` numbers, so they do not wrap.
//!
//! **A hold that is over.** Each turn ends with the hold of the entry, by itself ([`crate::engine::held`]): a session that is lost, an entry that was
//! removed, a maximum hold, a shutdown. Nobody is granted a turn then: it is asked for before each one, with the local deadline. What is lost
//! on the way to a waiter he gives back, and waits on in his place. The maintenance task clears such a tenure, whatever becomes of its last guard, and
//! acquires a new entry for those who wait.
//!
//! **Guarded writes** are decided by the service, which knows the entry and not the turn. The entry is not passed on if there is one of which it
//! is not known what came of it; it is given up then. To wait for it would need a limit, since the application may never poll it again.
//! Given up is safe at once: a write that arrives later finds no entry.
//!
//! **Others** wait for at most `max_turns` turns, or those that begin within `max_time`, counted from an instant at which it is known that nobody
//! else was there ([`tenure`]). Then the entry is given up, whoever is there: what a process has been told of a queue is always a little old, so
//! "nobody else waits" would be a guess, on which the bound must not depend. While nobody has a turn, the queue is watched ([`queue_watch`]), and the
//! entry given up as soon as somebody else is there; a rest that lasts is used to ask the service, after which the count begins anew. Whoever asks the
//! holder to release by name ends the tenure with the turn.
//!
//! **At each await.** A task that waits owns its place and the receiving end of a channel. Dropped, it takes its place away, and nothing else; a turn
//! that was on its way comes back, or is dropped with the channel, and either passes the entry on. The last one to leave rings for the maintenance task, which drops an
//! acquisition that nobody waits for; that cleans up after itself. A release is done at its first poll; what it awaits is the service's word. The
//! maintenance task is dropped only with its runtime: then those who wait are told so, and the holder by the entry.

mod config;
mod guard;
mod maintenance;
mod queue_watch;
mod shared;
mod state;
mod tenure;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use self::guard::Turn;
use self::shared::CohortShared;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::observability::stats::Stats;
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::AcquireTimeout;

pub use self::config::Cohort;
pub use self::guard::CohortMutexGuard;

/// A [`Mutex`] that the tasks of one process pass on among themselves, without a request to the service.
///
/// The tasks that lock through the clones of one handle are its cohort. They get the lock in the order in which they ask for it, in turns on
/// one entry at the service. After so many turns, or so much time, the entry is given up and the process asks anew, behind the others who wait by
/// then ([`Cohort`]). A lock that was unlocked can [linger](Cohort::linger): the next task of the cohort takes it again without a request.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use std::time::Duration;
/// use leasehold::{Cohort, Coordinator, Error};
///
/// async fn example(coordinator: Coordinator) -> Result<(), Error> {
///     let cohort = Cohort::new().max_time(Duration::from_secs(1)).linger(Duration::from_millis(200));
///     let stock = coordinator.mutex("stock").cohort(cohort); // one for the process; its tasks get clones
///     for order in 0..100 {
///         let stock = stock.clone();
///         tokio::spawn(async move {
///             stock.with(|held| async move {
///                 println!("order {order}, fenced by {}", held.fencing_token());
///             }).await
///         });
///     }
///     Ok(())
/// }
/// ```
///
/// # What it promises, and what it cannot
///
/// What a [`Mutex`] promises, to the tasks of the cohort as to everybody else: one holder at a time, a [`Held`] for each that ends with its
/// guard, and a fencing token that is higher than all before it. The tokens of one tenure differ in their
/// [sub-order](crate::FencingToken::sub_order), so [`as_i64`](crate::FencingToken::as_i64) does not answer for them: the resource needs a column
/// for the whole token.
///
/// The order is first come, first served within the cohort, and among the entries of the service; not among the tasks of all processes. Others wait
/// longer than behind a [`Mutex`]: for as long as [`Cohort`] says. A [`try_lock`](Mutex::try_lock) elsewhere finds a lingering lock taken, and does not
/// end the lingering, since it does not wait.
///
/// It is worth its while where many tasks of one process want a lock that is held for less than a request takes: a turn costs about a microsecond.
///
/// # Losing the lock
///
/// Whoever has it is told, as with a [`Mutex`]. Those who wait go on to do so, for a new entry, on their places.
#[derive(Clone)]
pub struct CohortMutex {
    shared: Arc<CohortShared>,
}

impl Mutex {
    /// The same mutex for the many tasks of one process: they pass it on among themselves, and it can stay with the process when they
    /// have unlocked it, without a request to the service. See [`CohortMutex`].
    ///
    /// Each call makes a cohort of its own; its members are the clones of what is returned.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use leasehold_core::{Cohort, Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let hot = coordinator.mutex("hot").cohort(Cohort::new().linger(Duration::from_secs(1)));
    /// hot.lock().await?.release().await?;
    /// hot.lock().await?; // no request, unless somebody else came for it
    /// # Ok(()) }
    /// ```
    pub fn cohort(&self, cohort: Cohort) -> CohortMutex {
        CohortMutex::new(self.clone(), cohort)
    }
}

impl CohortMutex {
    pub(crate) fn new(mutex: Mutex, cohort: Cohort) -> Self {
        Self { shared: Arc::new(CohortShared::new(mutex, cohort)) }
    }

    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.shared.mutex.name()
    }

    /// The mutex that the cohort's entries are of: to see who [holds and waits](Mutex::contenders), to ask for the lock, and to count
    /// the entries, by its [`stats`](Mutex::stats). To lock it is to be somebody else.
    ///
    /// A [maximum hold](Mutex::max_hold) of it is that of an entry, with all turns, and must be longer than
    /// [`max_time`](Cohort::max_time). A minimum hold is refused.
    pub fn mutex(&self) -> &Mutex {
        &self.shared.mutex
    }

    /// What became of the calls to this handle and its clones, and how long the turns were waited for and held. Spans, events and metrics
    /// tell of the entries alone.
    pub fn stats(&self) -> Stats {
        self.shared.stats.snapshot()
    }

    /// Locks, runs `work` for as long as the lock is held, and releases; as [`Mutex::with`].
    ///
    /// # Errors
    /// As [`CohortMutex::lock`], and [`Lost`](ErrorKind::Lost) if the lock went away before `work` had ended or before it was
    /// released.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, if it runs, and gives up the lock or the place, as in [`CohortMutex::lock`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.lock().await?.inner.with(work).await
    }

    /// Locks, waiting as long as it takes.
    ///
    /// # Errors
    /// As [`Mutex::lock`]. [`InvalidArgument`](ErrorKind::InvalidArgument) also for a [`Cohort`] that cannot work, by itself or with the limits
    /// of the mutex.
    ///
    /// # Cancel safety
    /// Dropping the future at any point gives up its own place and no one else's. The last who waits takes the entry of the cohort with him,
    /// as in [`Mutex::lock`].
    pub async fn lock(&self) -> Result<CohortMutexGuard, Error> {
        match self.acquire("lock", AcquireTimeout::Never).await? {
            Some(guard) => Ok(guard),
            // Only a try or a time-out ends without a guard.
            None => Err(self.shared.mutex.resource().error(
                ErrorKind::Closed,
                "lock",
                "the acquisition was given up",
            )),
        }
    }

    /// Locks if nobody holds or waits, in the cohort or elsewhere; `Ok(None)` if somebody does.
    ///
    /// # Errors
    /// As [`CohortMutex::lock`], and [`Unavailable`](ErrorKind::Unavailable) if the service had to be asked and did not answer within the
    /// request time-out.
    ///
    /// # Cancel safety
    /// As [`CohortMutex::lock`].
    pub async fn try_lock(&self) -> Result<Option<CohortMutexGuard>, Error> {
        self.acquire("try_lock", AcquireTimeout::Immediate).await
    }

    /// Locks, waiting at most `timeout` in all; `Ok(None)` if others had the lock for that long. A zero timeout is
    /// [`CohortMutex::try_lock`].
    ///
    /// # Errors
    /// As [`CohortMutex::lock`], and [`Unavailable`](ErrorKind::Unavailable) if the service had to be asked and did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`CohortMutex::lock`].
    pub async fn try_lock_for(&self, timeout: Duration) -> Result<Option<CohortMutexGuard>, Error> {
        self.acquire("try_lock_for", timeout.into()).await
    }

    async fn acquire(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<CohortMutexGuard>, Error> {
        let turn: Option<Turn> = self.shared.acquire(operation, timeout).await?;
        Ok(turn.map(|inner| CohortMutexGuard { inner }))
    }
}

impl fmt::Debug for CohortMutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CohortMutex").field("name", &self.name()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
