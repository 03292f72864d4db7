//! Cache updates: concurrent misses of all processes share a load.
//!
//! # Implementation
//!
//! A load runs under the mutex of the same name. The callers of a coordinator share a
//! [flight](crate::client::flights), and only the caller with its *turn* uses the service.
//!
//! ```text
//! look up → wait for the turn → look up → try the lock ─ granted → look up → load → release
//!             ↓ woken  ↑           ↑          └─ busy → wait for the end of the hold ─┐
//!             look up ─┘           └──────────────────────────────────────────────────┘
//! ```
//!
//! 1. **A single load.** A loader stores the value before its release, and every holder looks up
//!    before loading. So a miss that races with the end of a load causes no second load.
//! 2. **No grants in turn.** A waiter has no entry. A try follows only a miss after the end of the
//!    awaited hold, so a stored value ends all waits without a write.
//! 3. **No missed wake-up between processes.** See [`hold_end`]. A hold that has ended before the
//!    wait ends the wait immediately.
//! 4. **No missed wake-up within a process.** The turn passes on when its [`Caller`] is dropped,
//!    for any reason, and the next caller looks up. So no caller depends on a notification. A
//!    lookup that ends the call with the turn also wakes all waiters, which look up concurrently.
//! 5. **Progress.** A call loads at most once, and then returns. Turns are granted in FIFO order.
//!    After three busy tries, a caller joins the FIFO queue of the mutex. So every call ends, even
//!    if no lookup ever finds a value.
//! 6. **Failures do not add up.** A caller publishes a failed load or an error of the service
//!    before the turn passes on. A waiter reads these counts after every wake-up, also with the
//!    turn. So a waiter outlasts at most two failed loads, or a single error, of its coordinator.
//! 7. **Cancellation.** Everything runs in the caller's future. A drop in a lookup or a wait gives
//!    up the seat and the turn. A drop in an acquisition or under the lock also withdraws the
//!    entry, as in the mutex, which wakes the remaining processes. The timeout applies only to the
//!    waits.

mod caller;
mod hold_end;

use std::fmt;
use std::future::Future;
use std::time::Duration;

use crate::client::coordinator::{Coordinator, Resource};
use crate::contract::key_path::KeyKind;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use caller::{Caller, Step};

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
/// - Callers get values only through the cache. If a value is not stored, or expires immediately,
///   the callers load in turn. With a cache per process, the processes load in turn.
/// - A load can use a single flight with a different name. With its own name, or in a cycle of
///   names, the call deadlocks like a mutex.
///
/// # Failed loads
///
/// If a load ends without a value, a single waiter takes over with its own `load`. The causes are
/// an error, a panic, a dropped call, a lost lock and a dead process.
///
/// An error or a panic reaches only the caller of the load. A waiter gives up with
/// [`ErrorKind::LoadFailed`] after two such failures in its coordinator. So any number of
/// concurrent callers causes at most two failing loads per coordinator. Failures are not
/// remembered: a later call loads again.
#[derive(Clone)]
pub struct SingleFlight {
    resource: Resource,
}

impl Coordinator {
    /// Returns a handle to the single flight `name`, which uses the lock of
    /// [`mutex(name)`](Coordinator::mutex). Performs no I/O; an invalid name is reported on first
    /// use.
    pub fn single_flight(&self, name: impl AsRef<str>) -> SingleFlight {
        SingleFlight { resource: Resource::new(self.clone(), KeyKind::Mutex, name.as_ref()) }
    }
}

impl SingleFlight {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// Returns the cached value. After a miss, loads the value or waits for a running load.
    ///
    /// `lookup` reads the cache, and returns `None` for a missing or expired value. It runs several
    /// times after a miss, so an `async` closure must borrow immutably, without `move`.
    ///
    /// `load` computes the value, **stores the value in the cache**, and returns the value. It runs
    /// at most once, with the [`Held`] of the lock. If the lock is lost, `load` is dropped at its
    /// current await point. See the [example](SingleFlight).
    ///
    /// # Errors
    /// The inner error comes from this call's `lookup` or `load`. The outer errors are:
    ///
    /// - [`ErrorKind::InvalidName`], even if the value is cached.
    /// - [`ErrorKind::LoadFailed`] after [two failed loads](SingleFlight#failed-loads).
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout. A call
    ///   that is already waiting fails when the session has ended and no new session can be opened.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down, even during the wait. A running
    ///   load has the grace period to finish.
    /// - [`ErrorKind::PermissionDenied`], … if the service refuses.
    /// - [`ErrorKind::Lost`] if this call lost the lock. Only in this case may `load` have run.
    ///
    /// # Cancel safety
    /// Dropping the future drops `lookup` or `load`, and releases the lock in the background. A
    /// waiter takes over. To limit only the wait, use [`SingleFlight::try_get_or_load_for`].
    pub async fn get_or_load<T, E, L, R, F, W>(&self, lookup: L, load: F) -> Result<Result<T, E>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        const OPERATION: &str = "get_or_load";
        let value = self.run(OPERATION, AcquireTimeout::Never, lookup, load).await?;
        // Only a timeout gives `None`.
        value.ok_or_else(|| self.resource.error(ErrorKind::Closed, OPERATION, "the wait was given up"))
    }

    /// Works like [`SingleFlight::get_or_load`], but waits at most `timeout` after the first miss.
    /// Returns `Ok(None)` if a different caller is still loading.
    ///
    /// The timeout never interrupts this call's `lookup` or `load`. With a zero timeout, the call
    /// waits for no load, and for the service at most for the request timeout.
    ///
    /// ```
    /// # use std::{error::Error, io, time::Duration};
    /// # async fn lookup() -> io::Result<Option<u32>> { Ok(None) }
    /// # async fn load(_held: leasehold_core::Held) -> io::Result<u32> { Ok(1) }
    /// # async fn example(flight: leasehold_core::SingleFlight) -> Result<(), Box<dyn Error>> {
    /// match flight.try_get_or_load_for(Duration::from_millis(500), lookup, load).await? {
    ///     Some(value) => println!("{}", value?),
    ///     None => println!("still loading"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`SingleFlight::get_or_load`], and [`ErrorKind::Unavailable`] if the service did not
    /// reply within `timeout`.
    ///
    /// # Cancel safety
    /// Same as [`SingleFlight::get_or_load`].
    pub async fn try_get_or_load_for<T, E, L, R, F, W>(
        &self,
        timeout: Duration,
        lookup: L,
        load: F,
    ) -> Result<Option<Result<T, E>>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        self.run("try_get_or_load_for", timeout.into(), lookup, load).await
    }

    async fn run<T, E, L, R, F, W>(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
        mut lookup: L,
        load: F,
    ) -> Result<Option<Result<T, E>>, Error>
    where
        L: FnMut() -> R,
        R: Future<Output = Result<Option<T>, E>>,
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<T, E>>,
    {
        let path = self.resource.path(operation)?;
        if let Some(found) = lookup().await.transpose() {
            return Ok(Some(found));
        }
        let mut caller = Caller::join(&self.resource, operation, path, timeout);
        let guard = loop {
            let end = match caller.next_step().await {
                Ok(Step::Load(guard)) => break guard,
                Ok(Step::LookUp) => None,
                Ok(Step::GiveUp) => Some(Ok(())),
                Err(error) => Some(Err(error)),
            };
            if let Some(found) = lookup().await.transpose() {
                caller.wake_waiters();
                return Ok(Some(found));
            }
            if let Some(end) = end {
                return end.map(|()| None);
            }
        };
        // The work owns the caller, so the local waiters need not wait for the release.
        let work = move |held| async move {
            if let Some(found) = lookup().await.transpose() {
                caller.wake_waiters();
                return found;
            }
            load(held).await.inspect_err(|_| caller.record_failed_load())
        };
        let value = guard.held().run_work(work).await.map_err(|error| error.with_operation(operation))?;
        // The value is valid even if the release fails.
        let _ = guard.release().await;
        Ok(Some(value))
    }
}

impl fmt::Debug for SingleFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleFlight").field("name", &self.resource).finish_non_exhaustive()
    }
}
