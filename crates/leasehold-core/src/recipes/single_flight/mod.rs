//! Cache updates: concurrent misses of all processes share a load.
//!
//! # Implementation
//!
//! A load runs under the mutex of the same name. The callers of a coordinator share a
//! [flight](crate::client::flights). Only the flight uses the service, in [`requests`] on the
//! driver. A *round* is a try and the hold that the try finds or starts.
//!
//! ```text
//! caller: look up → wait ─ oldest waiter at a grant → look up → load → release
//!            ↑        └─ a hold has ended, or a caller had a hit ─┐
//!            └────────────────────────────────────────────────────┘
//! round:  try ─ granted → offer the grant ─┬→ wait for the end of the hold → wake the waiters
//!             └─ busy ─────────────────────┘
//! ```
//!
//! 1. **A single load.** A loader stores the value before its release, and every holder looks up
//!    before loading. So a miss that races with the end of a load causes no second load.
//! 2. **No grants in turn.** A waiter has no entry, except as in steps 5 and 10. After the end of a
//!    hold, a waiter looks up before starting a round. So a stored value ends all waits without a
//!    write. Only a new caller with an outdated miss, or a caller after its retries (step 5),
//!    causes a needless try.
//! 3. **No caller delays the flight, except under the lock.** Any waiter starts a round if none is
//!    running. The round has no deadline, and lasts while the flight has a caller. A caller in a
//!    lookup is not a waiter. The oldest waiter takes a grant even after its deadline, and a grant
//!    without a waiter is released.
//! 4. **No missed wake-up.** A single lock protects the flight. A caller reads the counts of events
//!    before each lookup, and compares them afterwards. A new caller starts a round, or waits for
//!    the end of the running round. Between processes, see [`holder_gone`].
//! 5. **Progress.** A call loads at most once, and then returns. A *retry* is a lookup with the end
//!    of a hold since the previous lookup. After three retries, a caller ignores the ends of holds.
//!    After six retries, the caller is *overdue*: the caller ignores hits too, and so remains a
//!    waiter until its grant. After three busy tries, the flight joins the FIFO queue of the mutex.
//!    A hit restarts this count, unless a waiter is overdue. So every call ends, even if its lookup
//!    never finds a value while the remaining callers have hits.
//! 6. **Failures do not add up.** A loader counts its failure before the release, and a request
//!    counts its error as the request ends. A caller reads both counts before taking a grant or
//!    starting a round. So a caller outlasts at most two failed loads, or a single error, of its
//!    coordinator.
//! 7. **A new caller notices an outage.** A wait at the service is silent in an outage. So a caller
//!    without a recent reply starts a *probe*, which is a single read for the whole flight. A
//!    timeout without any such reply is an error.
//! 8. **A load has as much time as without the lock.** The oldest waiter has the least time left,
//!    so under request timeouts every load would die with its caller. Therefore a dropped call
//!    moves to a task ([`patience`]). Its *patience* is the time from its start to the drop. The
//!    last lookup and the load get this time again, counted from the grant. A more patient caller
//!    may time out in the queue, behind processes with loads that die. But then each flight waits
//!    longer than that caller. So a load also gets the time of its flight's wait, up to a TTL.
//! 9. **Cancellation.** A dropped call without the lock ends at once, but the oldest waiter first
//!    awaits the reply to a running try. A loader releases at the end of its patience, which ends
//!    the round. The end of the last call ends the requests, and withdraws their entry as in the
//!    mutex. The timeout applies only to the waits. If the caller's runtime does not poll a
//!    dropped call, the driver drops the call after the longest time that it can need.
//! 10. **A long wait is a wait like any other.** After 3 s behind a single hold, the round also
//!     joins the queue. So the wait is reported and listed, and removes a dead holder. The end of
//!     the hold still ends the round, which withdraws the entry. So the waiting processes look up
//!     side by side, and not in turn.
//! 11. **A waiter that is not polled keeps no grant.** After 250 ms, the round offers an untaken
//!     grant to all waiters, and after as long again, releases the grant. The second time doubles
//!     with each untaken grant, so the waiters of an overloaded runtime get a grant at last.
//! 12. **A loaded value doesn't wait for the service.** The hold ends locally as soon as the
//!     release starts, which wakes the flight's waiters. The loader waits [`MAX_RELEASE_WAIT`] at
//!     most, and then leaves the withdrawal to the hold's task, just as a dropped guard would.

mod caller;
mod holder_gone;
mod patience;
mod requests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::engine::held::Held;
use crate::engine::hold::work_ignoring_stop;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use caller::{Caller, Step};
use patience::{Patience, detach_on_drop};

/// How long a loader waits for the service to confirm its release.
const MAX_RELEASE_WAIT: Duration = Duration::from_millis(250);

/// A single load for the concurrent cache misses of all processes.
///
/// The values and their expiry stay in the application's cache. The service sees only a lock.
///
/// ```
/// # use std::io;
/// # use leasehold_core::Coordinator;
/// # async fn read_cache(_key: &str) -> io::Result<Option<String>> { Ok(None) }
/// # async fn write_cache(_key: &str, _value: &str) -> io::Result<()> { Ok(()) }
/// # async fn render() -> io::Result<String> { Ok(String::new()) }
/// # async fn example(coordinator: Coordinator) -> Result<(), Box<dyn std::error::Error>> {
/// let page = coordinator.single_flight("cache/home").get_or_load(
///     async || read_cache("home").await,
///     async |_held| {
///         let page = render().await?;
///         write_cache("home", &page).await?;
///         Ok(page)
///     },
/// ).await??;
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// - A hit sends no request, and works without the service.
/// - A load holds the [`Mutex`](crate::Mutex) of the same name, with the same guarantees. The
///   remaining callers do not queue for the lock. They wait for the end of the load, and read the
///   cache again. All handles of a coordinator share a single wait at the service.
/// - The loading caller runs a last lookup under the lock. If this lookup or the load hangs, the
///   remaining callers wait. The same applies if the application stops polling the loading call, as
///   `buffered` can. An earlier lookup delays only its own caller. A waiter that is not polled
///   delays the rest by about half a second.
/// - After loading, the call waits up to 250 ms for the lock to be released. If the service is slow
///   or down, it returns the value anyway and the release continues in the background.
/// - After 3 s, a wait shows in the queue of the mutex. It is then
///   [reported](crate::observability#spans-and-events) and
///   [recovers](crate::CoordinatorBuilder::recovery_dir) like any other wait.
/// - Callers get values only through the cache. If a value is not stored, or expires immediately,
///   the callers load in turn. With a cache per process, the processes load in turn.
/// - A load can use a single flight with a different name. With its own name, or in a cycle of
///   names, the call deadlocks like a mutex.
///
/// # Callers that give up
///
/// A request timeout may drop a call just after its wait has ended. Its load then continues in a
/// task of the caller's runtime. **The load gets as much time as the caller has spent in the
/// call**, counted from the grant, and is then dropped. So a load that fits into the request
/// timeout fills the cache, and a first load that hangs keeps the lock for a request timeout.
///
/// If the coordinator has waited longer for the lock, the load gets this time instead, up to a TTL.
/// So many impatient processes do not keep the cache empty by taking turns. A load that exceeds
/// both the TTL and the usual request timeout needs a caller without a timeout.
///
/// A runtime that is not running, such as a current-thread runtime after `block_on`, cannot
/// continue a dropped call. The call then blocks its name for a TTL, or for the caller's time in
/// the call if that is longer, plus twice the coordinator's request timeout.
///
/// # Failed loads
///
/// If a load ends without a value, a single waiter takes over with its own `load`. The causes are
/// an error, a panic, a dropped load, a lost lock and a dead process.
///
/// An error or a panic reaches only the caller of the load. A waiter gives up with
/// [`ErrorKind::LoadFailed`] after two such failures in its coordinator. So any number of
/// concurrent callers causes at most two failing loads per coordinator. Failures are not
/// remembered: a later call loads again.
#[derive(Clone)]
pub struct SingleFlight {
    lock: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the single flight `name`, which uses the lock of
    /// [`mutex(name)`](Coordinator::mutex). Performs no I/O; an invalid name is reported on first
    /// use.
    ///
    /// Names are limited to 255 bytes, so hash cache keys such as URLs and queries. Use a hash that
    /// is the same in every process, such as SHA-256.
    pub fn single_flight(&self, name: impl AsRef<str>) -> SingleFlight {
        SingleFlight { lock: KeyHandle::new(self.clone(), KeyKind::Mutex, name.as_ref()) }
    }
}

impl SingleFlight {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.lock.name()
    }

    /// Returns the cached value. After a miss, loads the value or waits for a running load.
    ///
    /// `lookup` reads the cache, and returns `None` for a missing or expired value. It runs several
    /// times after a miss, each time as a clone. Both closures can [outlive the
    /// call](SingleFlight#callers-that-give-up), so write them with `async move`.
    ///
    /// `load` computes the value, **stores the value in the cache**, and returns the value. It runs
    /// at most once, with the [`Held`] of the lock. If the lock is lost, `load` is dropped at its
    /// current await point. See the [example](SingleFlight).
    ///
    /// If `load` cannot store the value, it should return an error. Otherwise, every waiter misses
    /// the cache again and runs its own load, one after another.
    ///
    /// # Errors
    /// The inner error comes from this call's `lookup` or `load`. The outer errors are:
    ///
    /// - [`ErrorKind::InvalidName`], even if the value is cached.
    /// - [`ErrorKind::LoadFailed`] after [two failed loads](SingleFlight#failed-loads).
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout. A call
    ///   that is already waiting fails with the next new call, or when the session has ended and no
    ///   new session can be opened.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down, even during the wait. A running
    ///   load has the grace period to finish.
    /// - [`ErrorKind::PermissionDenied`], … if the service refuses.
    /// - [`ErrorKind::Lost`] if this call lost the lock. Only in this case may `load` have run.
    ///
    /// # Cancel safety
    /// If the call has the lock, or gets it from a try in flight, `load` [runs on for a limited
    /// time](SingleFlight#callers-that-give-up). Otherwise, and outside a Tokio runtime, dropping
    /// the future drops both closures. A waiter takes over from an unfinished load.
    pub async fn get_or_load<T, E, L, R, F, W>(&self, lookup: L, load: F) -> Result<Result<T, E>, Error>
    where
        T: Send + 'static,
        E: Send + 'static,
        L: FnOnce() -> R + Clone + Send + 'static,
        R: Future<Output = Result<Option<T>, E>> + Send + 'static,
        F: FnOnce(Held) -> W + Send + 'static,
        W: Future<Output = Result<T, E>> + Send + 'static,
    {
        self.run("get_or_load", AcquireTimeout::Never, lookup, load).await
    }

    /// Works like [`SingleFlight::get_or_load`], but waits at most `timeout` after the first miss.
    ///
    /// The timeout never interrupts this call's `lookup` or `load`. To fall back on a stale value,
    /// use a short but nonzero timeout. A zero timeout doesn't wait for another caller's load, but
    /// it does wait for the service, so during an outage each miss can take the whole request
    /// timeout (5 s by default).
    ///
    /// To turn `Busy` into `None`, use `.optional()?.transpose()?`. On its own, `.optional()?;`
    /// silently discards an error from `lookup` or `load`.
    ///
    /// ```
    /// # use std::{error::Error, io, time::Duration};
    /// # async fn lookup() -> io::Result<Option<u32>> { Ok(None) }
    /// # async fn load(_held: leasehold_core::Held) -> io::Result<u32> { Ok(1) }
    /// # async fn example(flight: leasehold_core::SingleFlight) -> Result<(), Box<dyn Error>> {
    /// # use leasehold_core::OptionalExt;
    /// let timeout = Duration::from_millis(500);
    /// match flight.try_get_or_load_for(timeout, lookup, load).await.optional()?.transpose()? {
    ///     Some(value) => println!("{value}"),
    ///     None => println!("still loading"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`] if the load of a different caller has given no value in time.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`. A reply in the
    ///   100 ms before the miss also counts.
    /// - The errors of [`SingleFlight::get_or_load`].
    ///
    /// # Cancel safety
    /// Same as [`SingleFlight::get_or_load`].
    pub async fn try_get_or_load_for<T, E, L, R, F, W>(
        &self,
        timeout: Duration,
        lookup: L,
        load: F,
    ) -> Result<Result<T, E>, Error>
    where
        T: Send + 'static,
        E: Send + 'static,
        L: FnOnce() -> R + Clone + Send + 'static,
        R: Future<Output = Result<Option<T>, E>> + Send + 'static,
        F: FnOnce(Held) -> W + Send + 'static,
        W: Future<Output = Result<T, E>> + Send + 'static,
    {
        self.run("try_get_or_load_for", timeout.into(), lookup, load).await
    }

    async fn run<T, E, L, R, F, W>(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
        lookup: L,
        load: F,
    ) -> Result<Result<T, E>, Error>
    where
        T: Send + 'static,
        E: Send + 'static,
        L: FnOnce() -> R + Clone + Send + 'static,
        R: Future<Output = Result<Option<T>, E>> + Send + 'static,
        F: FnOnce(Held) -> W + Send + 'static,
        W: Future<Output = Result<T, E>> + Send + 'static,
    {
        let path = self.lock.path(operation)?;
        let begun = Instant::now();

        match lookup.clone()().await {
            Ok(Some(value)) => return Ok(Ok(value)),
            Ok(None) => {}
            Err(error) => return Ok(Err(error)),
        }

        let flight = self.clone();
        let patience = Arc::<Patience>::default();
        let call =
            flight.after_miss(operation, path, timeout, patience.clone(), move || lookup.clone()(), load);
        detach_on_drop(self.lock.coordinator().engine(), Box::pin(call), patience, begun).await
    }

    /// Works like [`SingleFlight::try_get_or_load_for`], but a drop ends both closures, which can
    /// therefore borrow. For the blocking API, which drops no call.
    #[doc(hidden)]
    pub async fn get_or_load_in_place<T, E, L, R, F, W>(
        &self,
        timeout: Option<Duration>,
        mut lookup: L,
        load: F,
    ) -> Result<Result<T, E>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        const OPERATION: &str = "get_or_load";
        let path = self.lock.path(OPERATION)?;
        let timeout = timeout.map_or(AcquireTimeout::Never, Into::into);

        match lookup().await {
            Ok(Some(value)) => return Ok(Ok(value)),
            Ok(None) => {}
            Err(error) => return Ok(Err(error)),
        }

        self.clone().after_miss(OPERATION, path, timeout, Arc::default(), lookup, load).await
    }

    async fn after_miss<T, E, L, R, F, W>(
        self,
        operation: &'static str,
        path: KeyPath,
        timeout: AcquireTimeout,
        patience: Arc<Patience>,
        mut lookup: L,
        load: F,
    ) -> Result<Result<T, E>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        let mut caller = Caller::join(&self.lock, operation, path, timeout, &patience);
        let guard = loop {
            let failure = match caller.next_step().await {
                Ok(Step::Load(guard)) => break guard,
                Ok(Step::LookUp) => None,
                Ok(Step::GiveUp) => Some(self.busy_error(operation)),
                Err(error) => Some(error),
            };

            let found = tokio::select! {
                biased;
                _ = patience.wait() => return Err(self.busy_error(operation)),
                found = async { lookup().await } => found,
            };
            match found {
                Ok(Some(value)) => {
                    caller.record_hit();
                    return Ok(Ok(value));
                }
                Ok(None) => {}
                Err(error) => return Ok(Err(error)),
            }

            if let Some(error) = failure {
                return Err(error);
            }
        };

        let min_time = caller.waited().min(self.lock.coordinator().engine().options.ttl);
        // The work owns the caller, so a panic is counted before the release.
        let work = move |held| async move {
            if let Some(value) = lookup().await? {
                caller.record_hit();
                return Ok(value);
            }

            let loaded = load(held).await;
            if loaded.is_err() {
                caller.record_failed_load();
            }
            loaded
        };

        let granted = Instant::now();
        let exhausted = async {
            let limit = min_time.max(*patience.wait().await);
            self.lock.sleep(limit.saturating_sub(granted.elapsed())).await;
        };
        let value = tokio::select! {
            biased;
            value = work_ignoring_stop(guard.held(), work) => value.map_err(|error| error.with_operation(operation))?,
            () = exhausted => return Err(self.busy_error(operation)),
        };

        // The value is valid even if the release fails. Dropping the release doesn't cancel it.
        tokio::select! {
            biased;
            _ = guard.release() => {}
            () = self.lock.sleep(MAX_RELEASE_WAIT) => {}
        }
        Ok(value)
    }

    /// Returns the error for a call that has stopped waiting.
    fn busy_error(&self, operation: &'static str) -> Error {
        self.lock.error(ErrorKind::Busy, operation, "the value is still loading")
    }
}

impl fmt::Debug for SingleFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleFlight").field("name", &self.lock).finish_non_exhaustive()
    }
}
