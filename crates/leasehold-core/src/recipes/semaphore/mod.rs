//! The semaphore.
//!
//! [`SemaphoreRule`] decides which entries hold. Its file has the argument for safety and for wake-ups.

mod gated;

use std::fmt;
use std::future::Future;
use std::time::Duration;

use crate::client::coordinator::{AcquireOptions, Coordinator, HeldGuard, Resource};
use crate::client::foreign_path::ForeignPath;
use crate::client::guard::guard_methods;
use crate::contract::contenders::Mode;
use crate::contract::key_path::Kind;
use crate::contract::recipe::Recipe;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::observability::stats::Stats;
use crate::rules::SemaphoreRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A fair distributed semaphore: `limit` permits, of which each acquisition takes one or more.
///
/// Contenders, of this process or any other, stand in one queue in the order in which the service received their
/// requests, and are served in that order: a large request is never overtaken by smaller ones that would fit at the
/// moment, so it does not starve, and a try does not overtake anybody.
///
/// A `Semaphore` is a name, a limit and a [`Coordinator`]; making one costs nothing and touches no service. Permits are
/// not stored anywhere: those in use are the entries in the queue, so what a process holds is free again when it dies,
/// and nothing is ever given back twice.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
/// let exports = coordinator.semaphore("exports", 3); // at most three at a time, over all processes
/// let small = exports.acquire().await?;
/// let large = exports.acquire_many(2).await?;
/// assert!(exports.try_acquire().await?.is_none(), "all three are in use");
/// large.release().await?;
/// small.release().await?;
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// By the local deadline ([`Held::is_held`]) no more than `limit` permits of one name are held at once, as far as the
/// backend's capabilities say (see [`Capabilities`](crate::Capabilities)). Permits that are free go to the next in the
/// queue, within about a round trip each. Like every lock with a lease it cannot promise the limit of *code*: a process
/// may be paused right after it looked. What a [`SemaphorePermit`]'s token is good for then, see there.
///
/// # The limit
///
/// All who use a name at the same time must give the same limit. The first entry in the queue decides; who comes with
/// another limit gets [`ErrorKind::Mismatch`] and leaves, and a new limit can be used once nobody holds or waits with
/// the old one.
///
/// # Losing permits
///
/// As with the [`Mutex`](crate::Mutex): permits go away under their holder when the service does not hear of the
/// process for a TTL, or when an administrator removes the entry. A session that is lost while *waiting* is replaced,
/// and the wait goes on at the queue's end.
#[derive(Clone)]
pub struct Semaphore {
    resource: Resource,
    /// The lock under which permits are taken, where they are another client's too.
    gate_lock: Option<Resource>,
    limit: u32,
}

impl Coordinator {
    /// The semaphore of that name with `limit` permits. It costs nothing; a name or a limit that cannot be used is reported when
    /// permits are acquired.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore {
        Semaphore::from_resource(Resource::new(self.clone(), Kind::Semaphore, name.as_ref()), None, limit)
    }
}

impl ForeignPath {
    /// The semaphore of that path with `limit` permits. The other client's contenders count as one permit each, of as many: what they believe
    /// the limit to be is not to be seen, and has to be the same.
    ///
    /// They take permits one by one, under a lock, and so do ours: more than one at once is [`ErrorKind::Unsupported`]. Who waits stands in
    /// line for that lock, first come first served. A try also comes to nothing while somebody else is at the gate lock, who may be
    /// about to take one of several that are free.
    ///
    /// # Errors
    /// As [`ForeignPath::mutex`].
    pub fn semaphore(&self, limit: u32) -> Result<Semaphore, Error> {
        let permits = self.resource(Recipe::Semaphore, Some(limit))?;
        Ok(Semaphore::from_resource(permits, self.gate_lock(Recipe::Semaphore)?, limit))
    }
}

impl Semaphore {
    fn from_resource(resource: Resource, gate_lock: Option<Resource>, limit: u32) -> Self {
        Self { resource, gate_lock, limit }
    }

    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// How many permits there are.
    pub fn limit(&self) -> u32 {
        self.limit
    }

    /// What became of the acquisitions through this handle and its clones, however many permits each was of, and how
    /// long they waited and held.
    pub fn stats(&self) -> Stats {
        self.resource.stats()
    }

    /// Acquires one permit, runs `work` for as long as it is held, and releases it.
    ///
    /// `work` is given the [`Held`], which it may clone and hand to other tasks. If the permit is lost first, `work` is
    /// dropped at the await it is at.
    ///
    /// ```
    /// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
    /// let sum = coordinator.semaphore("exports", 3).with(|_held| async { 1 + 1 }).await?;
    /// # assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Semaphore::acquire`], and [`Lost`](ErrorKind::Lost) if the permit went away before `work` had ended or
    /// before it was released. A release that the service does not confirm in time is no error here: the removal goes
    /// on in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, if it runs, and gives up the permit or the place in the queue, as in
    /// [`Semaphore::acquire`].
    pub async fn with<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.acquire().await?.inner.with(work).await
    }

    /// Acquires one permit, waiting as long as it takes.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if the limit is 0; [`ErrorKind::Mismatch`] if others use the name with another
    /// limit; [`ErrorKind::InvalidName`]; [`ErrorKind::Closed`] if the coordinator is shut down, also while waiting;
    /// [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], [`ErrorKind::TooLarge`], … if the service
    /// refuses for good. While the service cannot be reached it waits on.
    ///
    /// # Cancel safety
    /// Dropping the future at any point gives up the place in the queue. An entry that exists by then, or that a
    /// request on its way creates later, is removed in the background within about a round trip, at the latest with the
    /// session. No permit is held afterwards.
    pub async fn acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_without_timeout("acquire", 1).await
    }

    /// Acquires `count` permits at once, waiting as long as it takes.
    ///
    /// # Errors
    /// As [`Semaphore::acquire`]; [`ErrorKind::InvalidArgument`] if `count` is 0 or more than there are; and
    /// [`ErrorKind::Unsupported`] if it is more than one of a semaphore [of another client's](crate::ForeignPath::semaphore).
    ///
    /// # Cancel safety
    /// As [`Semaphore::acquire`].
    pub async fn acquire_many(&self, count: u32) -> Result<SemaphorePermit, Error> {
        self.acquire_without_timeout("acquire_many", count).await
    }

    /// Acquires one permit if one is free and nobody waits; `Ok(None)` otherwise.
    ///
    /// It never overtakes a waiter and waits for no contender. It takes as long as the service's answer, at most
    /// the request time-out.
    ///
    /// # Errors
    /// As [`Semaphore::acquire`], and [`ErrorKind::Unavailable`] if the service did not answer within the request
    /// time-out.
    ///
    /// # Cancel safety
    /// As [`Semaphore::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<SemaphorePermit>, Error> {
        self.acquire_within("try_acquire", 1, AcquireTimeout::Immediate).await
    }

    /// Acquires `count` permits if so many are free and nobody waits; `Ok(None)` otherwise.
    ///
    /// # Errors
    /// As [`Semaphore::try_acquire`] and [`Semaphore::acquire_many`].
    ///
    /// # Cancel safety
    /// As [`Semaphore::acquire`].
    pub async fn try_acquire_many(&self, count: u32) -> Result<Option<SemaphorePermit>, Error> {
        self.acquire_within("try_acquire_many", count, AcquireTimeout::Immediate).await
    }

    /// Acquires one permit, waiting at most `timeout` in all, for the service's answers as well as for other holders;
    /// `Ok(None)` if none was to be had for that long. A zero timeout is [`Semaphore::try_acquire`].
    ///
    /// # Errors
    /// As [`Semaphore::acquire`], and [`ErrorKind::Unavailable`] if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`Semaphore::acquire`].
    pub async fn try_acquire_for(&self, timeout: Duration) -> Result<Option<SemaphorePermit>, Error> {
        self.acquire_within("try_acquire_for", 1, timeout.into()).await
    }

    /// Acquires `count` permits at once, waiting at most `timeout` in all. See [`Semaphore::try_acquire_for`].
    ///
    /// # Errors
    /// As [`Semaphore::try_acquire_for`] and [`Semaphore::acquire_many`].
    ///
    /// # Cancel safety
    /// As [`Semaphore::acquire`].
    pub async fn try_acquire_many_for(
        &self,
        count: u32,
        timeout: Duration,
    ) -> Result<Option<SemaphorePermit>, Error> {
        self.acquire_within("try_acquire_many_for", count, timeout.into()).await
    }

    async fn acquire_without_timeout(
        &self,
        operation: &'static str,
        count: u32,
    ) -> Result<SemaphorePermit, Error> {
        match self.acquire_within(operation, count, AcquireTimeout::Never).await? {
            Some(permit) => Ok(permit),
            // Only a try, a time-out or a caller that is gone ends without a permit.
            None => Err(self.resource.error(ErrorKind::Closed, operation, "the acquisition was given up")),
        }
    }

    async fn acquire_within(
        &self,
        operation: &'static str,
        count: u32,
        timeout: AcquireTimeout,
    ) -> Result<Option<SemaphorePermit>, Error> {
        let options = self.acquire_options(operation, count, timeout)?;
        let acquired = match &self.gate_lock {
            Some(lock) => gated::acquire(lock, &self.resource, options).await,
            None => self.resource.acquire_within(options).await,
        };
        Ok(acquired?.map(|inner| SemaphorePermit { inner, count }))
    }

    fn acquire_options(
        &self,
        operation: &'static str,
        count: u32,
        timeout: AcquireTimeout,
    ) -> Result<AcquireOptions, Error> {
        let limit = self.limit;
        let bad = |detail: &str| Err(self.resource.error(ErrorKind::InvalidArgument, operation, detail));
        match count {
            2.. if self.gate_lock.is_some() => {
                let detail =
                    "the other client takes permits one by one, so more than one is not all or nothing";
                Err(self.resource.error(ErrorKind::Unsupported, operation, detail))
            }
            _ if limit == 0 => bad("a semaphore without permits would never be acquired"),
            0 => bad("no permits are nothing to acquire"),
            _ if count > limit => bad(&format!("{count} permits, where there are {limit}")),
            _ => {
                let mode = Mode::Permits { count, limit, granted: false };
                Ok(AcquireOptions::new(operation, &SemaphoreRule, mode, timeout))
            }
        }
    }
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Semaphore").field("name", &self.resource).field("limit", &self.limit).finish()
    }
}

/// One or more permits of a [`Semaphore`]. Owned: they can be kept anywhere and moved to other tasks.
///
/// Dropping it gives the permits up in the background, without waiting and without a word whether it went well;
/// dropping needs no runtime. [`SemaphorePermit::release`] waits and reports. The backstop of both is the TTL. What a
/// holder knows of its hold are the methods of [`Held`].
///
/// # What its token is good for
///
/// The [fencing token](Held::fencing_token) differs from that of every other acquisition of the name, and rises in the
/// order of the queue. It is **no fence** unless the limit is 1: holders with higher and lower tokens are at work side
/// by side, so a resource that rejected lower tokens would reject holders that are in their rights, and one that does
/// not cannot tell a holder that has lost its permit. Use it as the name of this acquisition: in logs, as a key that
/// makes a repeated request harmless, to take up what a holder left behind. A resource that must not be overloaded by
/// stale holders has to count by itself; one that must be written by one at a time needs a [`Mutex`](crate::Mutex).
///
/// With a limit of 1 the token is a fence like a mutex's.
#[must_use = "a permit that is dropped at once is given up at once"]
pub struct SemaphorePermit {
    inner: HeldGuard,
    count: u32,
}

guard_methods!(SemaphorePermit);

impl SemaphorePermit {
    /// How many permits it is.
    pub fn count(&self) -> u32 {
        self.count
    }
}
