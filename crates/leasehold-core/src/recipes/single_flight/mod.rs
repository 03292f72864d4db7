//! Cache stampede protection: concurrent misses share one load across all processes.
//!
//! # Implementation
//!
//! A load runs under the mutex of the same name. Callers on the same coordinator share a
//! [flight](crate::client::flights), and only the flight talks to the service, through [`requests`]
//! on the driver. A *round* consists of a non-blocking attempt to take the lock, plus the hold that
//! the attempt finds or starts.
//!
//! ```text
//! caller: look up → wait ─ oldest waiter at a grant → look up → load → release
//!            ↑        └─ a hold has ended, or a caller had a hit ─┐
//!            └────────────────────────────────────────────────────┘
//! round:  try ─ granted → offer the grant ─┬→ wait for the end of the hold → wake the waiters
//!             └─ busy ─────────────────────┘
//! ```
//!
//! 1. **A single load.** A loader stores the value before releasing the lock, and every holder
//!    checks the cache before loading. A miss that races with the end of a load therefore doesn't
//!    cause a second one.
//! 2. **Waiters don't take the lock in turn.** A waiter has no queue entry, except as described in
//!    steps 5 and 10. When a hold ends, it checks the cache before starting a round, so a stored
//!    value satisfies every waiter without a write. Needless lock attempts only come from a new
//!    caller whose miss is out of date, or from one that has used up its retries (step 5).
//! 3. **A caller can only delay the flight while it holds the lock.** Any waiter starts a round if
//!    none is running. The round has no deadline and carries on as long as the flight has a caller.
//!    A caller that is busy with a lookup doesn't count as a waiter. The oldest waiter accepts a
//!    grant even after its deadline, and a grant that nobody is waiting for is released.
//! 4. **No missed wake-ups.** A single lock protects the flight. A caller reads the event counters
//!    before each lookup and compares them afterwards. A new caller either starts a round or waits
//!    for the current one to finish. For wake-ups between processes, see [`holder_gone`].
//! 5. **Progress.** A call loads at most once and then returns. A lookup is a *retry* if a hold has
//!    ended since the previous one. After three retries, a caller no longer reacts when a hold
//!    ends. After six, it is *overdue*: it ignores hits as well, and so keeps waiting until it gets
//!    the lock. Once the flight has found the lock busy three times, it joins the mutex's FIFO
//!    queue. A hit resets that count unless a waiter is overdue. Every call therefore finishes,
//!    even if its own lookup keeps missing while other callers get hits.
//! 6. **Failures don't pile up.** A loader counts its failure before releasing the lock, and a
//!    request counts its error as it finishes. A caller checks both counters before it accepts a
//!    grant or starts a round, so it waits through at most two failed loads or one error on its
//!    coordinator.
//! 7. **A new caller notices an outage.** Waiting on the service doesn't produce an error during an
//!    outage, so a caller that hasn't seen a recent reply starts a *probe*: one read on behalf of
//!    the whole flight. Timing out without any such reply is an error.
//! 8. **A load gets as much time as it would without the lock.** The oldest waiter has the least
//!    time left, so if callers have timeouts, every load would be cancelled along with its caller.
//!    To avoid that, a dropped call moves to a task ([`detach`]). Its *time budget* is how long it
//!    ran before being dropped, and the final lookup and the load get that much time again,
//!    starting from the grant. A caller with a longer timeout may time out in the queue behind
//!    processes whose loads are cancelled, but in that case every flight waits longer than that
//!    caller did. This is why a load also gets as much time as its flight spent waiting, up to one
//!    TTL.
//! 9. **Cancellation.** A dropped call that doesn't hold the lock stops immediately, except that
//!    the oldest waiter first awaits the reply to a non-blocking attempt in flight. A loader
//!    releases the lock when its budget runs out, which ends the round. When the last call
//!    finishes, the requests are cancelled and their entry is withdrawn, as with a mutex. The
//!    timeout only applies to waiting. If the caller's runtime doesn't poll a dropped call, the
//!    driver drops it after the longest time it could need.
//! 10. **A long wait is treated like any other lock wait.** After 3 s behind the same hold, the
//!     round also joins the queue, so that it is reported and listed and can remove a dead holder.
//!     The round still finishes and withdraws its entry when that hold ends, which lets the waiting
//!     processes check the cache in parallel rather than in turn.
//! 11. **A waiter that isn't polled can't sit on a grant.** If a grant hasn't been taken after
//!     250 ms, the round offers it to all waiters, and releases it after another 250 ms. The second
//!     interval doubles with each untaken grant, so that waiters on an overloaded runtime
//!     eventually get the lock.
//! 12. **A loaded value doesn't wait for the service.** The hold ends locally as soon as the
//!     release starts, which wakes the flight's waiters. The loader waits [`MAX_RELEASE_WAIT`] at
//!     most, and then leaves the withdrawal to the hold's task, just as a dropped guard would.
//!     Under overload it doesn't wait at all, because its caller has little time left.
//! 13. **A dropped call counts as having given up**, even while it awaits its reply, so that the
//!     [overload control](crate::engine::overload) can see a backlog. If its attempt hasn't been
//!     sent yet, the round ends without it, and any other caller starts a new one.

mod caller;
mod detach;
mod holder_gone;
mod requests;

use std::fmt;
use std::future::ready;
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
use detach::{DroppedAfter, detach_on_drop};

/// How long a loader waits for the service to confirm its release.
const MAX_RELEASE_WAIT: Duration = Duration::from_millis(250);

/// Protects against cache stampedes by letting callers in all processes share a single load of a
/// missing value.
///
/// When a popular cache entry expires, every request tries to recompute it at the same time (a
/// thundering herd). With `SingleFlight`, one caller loads the value while the others wait and then
/// read it from the cache. Your own cache still handles storage and expiry, and the service is used
/// only for locking.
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
/// - A cache hit doesn't contact the service, so it works even when the service is down. If new
///   callers keep missing the cache while a load is running, each coordinator sends up to ten reads
///   per second to check that the service is still reachable.
/// - A load runs while holding the [`Mutex`](crate::Mutex) of the same name, so the mutex's
///   guarantees apply. Instead of queueing for the lock, the other callers wait for the load to
///   finish and then read the cache again. A coordinator waits on behalf of all its handles, so the
///   handles don't contact the service individually.
/// - The caller that gets the lock checks the cache one last time before loading. If that lookup or
///   the load hangs, the other callers are held up. They are also held up if that caller's future
///   stops being polled, for example in a `buffered` stream. A slow lookup by a caller that doesn't
///   hold the lock delays only that caller. If a waiting caller's future stops being polled, the
///   others are delayed by about half a second.
/// - After loading, the call waits up to 250 ms for the lock to be released. If the service is slow
///   or down, the call returns the value anyway and the release continues in the background.
/// - After waiting for 3 s, a caller shows up in the mutex's queue. From then on, it is
///   [reported as waiting](crate::observability#spans-and-events) and can [recover the
///   lock](crate::CoordinatorBuilder::recovery_dir) from a dead holder, like any other waiter.
/// - Values are only shared through the cache. If a value expires immediately or isn't stored at
///   all, the callers load it one after another. Likewise, if each process has its own cache, every
///   process loads the value, one at a time.
/// - A load can itself use a `SingleFlight` with a different name. As with a mutex, you get a
///   deadlock if a load uses its own name, or if several loads wait for each other in a cycle.
///
/// # Callers that give up
///
/// A request handler may time out and be cancelled just after it gets the lock. The load then
/// carries on in a task on your runtime, without the caller's task-local values or span. **The
/// load's time limit equals the time the caller spent in the call**, and the countdown starts when
/// the lock is acquired. If the load exceeds that limit, it is dropped. This means that a load
/// still fills the cache as long as it fits within your handler's timeout. If the first caller's
/// load hangs, the lock stays held for the duration of that timeout.
///
/// If other callers were already waiting for the lock, the coordinator may have waited longer than
/// the cancelled caller did. In that case, the load's time limit is raised to the time that the
/// coordinator waited, up to one TTL. Without this extension, many processes with short timeouts
/// could take turns at the lock without ever filling the cache. If a load takes longer than both
/// the TTL and your usual timeout, run it from a caller that has no timeout.
///
/// A dropped call can't continue in the background if its runtime isn't running. A current-thread
/// runtime, for example, stops running when `block_on` returns. The dropped call then blocks other
/// loads of the same name until leasehold discards it. This happens after
/// `max(TTL, time the caller spent in the call)` plus twice the coordinator's request timeout.
///
/// # Failed loads
///
/// If a load doesn't produce a value, one waiter takes over with its own `load` closure. This
/// happens if the load fails, panics, loses the lock or is dropped, or if its process dies.
///
/// If a load fails or panics, only the caller that ran it sees the error or panic. A waiter gives
/// up with [`ErrorKind::LoadFailed`] once two loads on its coordinator have returned an error or
/// panicked. Even a large burst of concurrent calls causes at most two failed loads per
/// coordinator. Failures aren't cached, and a later call will try again.
#[derive(Clone)]
pub struct SingleFlight {
    lock: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the [`SingleFlight`] called `name`, which uses the same lock as
    /// [`mutex(name)`](Coordinator::mutex).
    ///
    /// This doesn't contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    ///
    /// Names are limited to 255 bytes, so if your cache keys are URLs, queries or other long
    /// strings, use a hash of the key as the name. Choose a hash function that gives the same
    /// result in every process, such as SHA-256.
    pub fn single_flight(&self, name: impl AsRef<str>) -> SingleFlight {
        SingleFlight { lock: KeyHandle::new(self.clone(), KeyKind::Mutex, name.as_ref()) }
    }
}

impl SingleFlight {
    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.lock.name()
    }

    /// Returns the cached value. On a miss, this loads the value or waits for another caller to
    /// load it.
    ///
    /// `lookup` should read the cache and return `None` if the value is missing or has expired.
    /// After a miss, `lookup` is cloned and called several times. Both `lookup` and `load` can
    /// [outlive the call](SingleFlight#callers-that-give-up), so write them with `async move`.
    ///
    /// `load` should compute the value, **store it in the cache** and return it. It runs at most
    /// once and receives the lock's [`Held`]. If the lock is lost, `load` is dropped at its current
    /// await point. See the [example](SingleFlight).
    ///
    /// If `load` cannot store the value, it should return an error. Otherwise, every waiter misses
    /// the cache again and runs its own load, one after another.
    ///
    /// # Errors
    /// The inner error comes from this call's `lookup` or `load`. If its type can't be inferred,
    /// specify it in one closure with `Ok::<_, E>(value)`. The outer errors are:
    ///
    /// - [`ErrorKind::InvalidName`] if the name is invalid, even when the value is cached.
    /// - [`ErrorKind::LoadFailed`] after [two failed loads](SingleFlight#failed-loads).
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout. A call
    ///   may not notice an outage straight away: it doesn't probe the service if it is already
    ///   waiting, or if the service replied in the 100 ms before the cache miss. Such a call fails
    ///   when a later call misses the cache and discovers the outage. If that never happens, the
    ///   waiting call fails once the session is lost and a new one can't be opened. This takes
    ///   about one TTL plus the connect timeout. A call that times out while it is being
    ///   [shed](crate::CoordinatorBuilder::shed_load) gets this error too.
    /// - [`ErrorKind::Closed`] if the coordinator shuts down before the call starts waiting or
    ///   while it waits. A load that is already running has until the end of the grace period to
    ///   finish.
    /// - [`ErrorKind::PermissionDenied`] or a similar error if the service rejects the request.
    /// - [`ErrorKind::Lost`] if this call lost the lock. In this case, `load` may have run. Any
    ///   other outer error means that it didn't.
    ///
    /// # Cancel safety
    /// If you drop the future while it holds the lock, `load` [keeps running for a limited
    /// time](SingleFlight#callers-that-give-up). `load` also runs if a non-blocking attempt to take
    /// the lock is already in flight and goes on to succeed. In all other cases, both closures are
    /// dropped. Outside a Tokio runtime, they are always dropped with the future. If a load is left
    /// unfinished, a waiter takes over.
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

    /// Like [`SingleFlight::get_or_load`], but waits for at most `timeout` after the first miss.
    ///
    /// The timeout never interrupts this call's `lookup` or `load`. To fall back on a stale value,
    /// use a short but nonzero timeout. With a zero timeout, the call doesn't wait for another
    /// caller's load, but it does wait for the service. During an outage, each miss can then take
    /// the whole request timeout (5 s by default).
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
    /// - [`ErrorKind::Busy`] if another caller's load didn't produce a value in time.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`. If the service
    ///   replied in the 100 ms before the cache miss, it is considered reachable.
    /// - Any error from [`SingleFlight::get_or_load`].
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
        let dropped_after = Arc::<DroppedAfter>::default();
        let call = flight.after_miss(
            operation,
            path,
            timeout,
            dropped_after.clone(),
            move || lookup.clone()(),
            load,
        );
        detach_on_drop(self.lock.coordinator().engine(), Box::pin(call), dropped_after, begun).await
    }

    /// Like [`SingleFlight::try_get_or_load_for`], but the closures are dropped with the future and
    /// can therefore borrow local variables. This is for the blocking API, which never cancels a
    /// call.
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
        dropped_after: Arc<DroppedAfter>,
        mut lookup: L,
        load: F,
    ) -> Result<Result<T, E>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        let mut caller = Caller::join(&self.lock, operation, path, timeout, &dropped_after);
        let guard = loop {
            let failure = match caller.next_step().await {
                Ok(Step::Load(guard)) => break guard,
                Ok(Step::LookUp) => None,
                Ok(Step::GiveUp) => Some(self.busy_error(operation)),
                Err(error) => Some(error),
            };

            let found = tokio::select! {
                biased;
                _ = dropped_after.wait() => return Err(self.busy_error(operation)),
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
        // The closure owns the caller so that a panic is counted before the lock is released.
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
            let time_limit = min_time.max(*dropped_after.wait().await);
            self.lock.sleep(time_limit.saturating_sub(granted.elapsed())).await;
        };
        let value = tokio::select! {
            biased;
            value = work_ignoring_stop(guard.held(), work) => value.map_err(|error| error.with_operation(operation))?,
            () = exhausted => return Err(self.busy_error(operation)),
        };

        // The value is valid even if the release fails. Dropping the release doesn't cancel it.
        let is_overloaded = self.lock.coordinator().engine().overload.has_cap();
        tokio::select! {
            biased;
            _ = guard.release() => {}
            () = ready(()), if is_overloaded => {}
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
