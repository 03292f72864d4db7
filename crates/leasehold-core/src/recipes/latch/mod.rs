//! The count-down latch.
//!
//! # Implementation
//!
//! 1. The state is a register with the value `first=<f>&round=<r>&count=<n>&left=<k>`. A register
//!    without a value means the full count.
//! 2. A count-down is a compare-and-set, applied at most once ([`crate::client::register::write`]).
//! 3. Only a latch at zero can be reset or deleted ([`crate::client::register::delete`]).
//! 4. The first round's number is the version of the replaced placeholder
//!    ([`crate::client::register::create`]). A reset adds 1. So the number is below the register's
//!    version, and rises even across a deletion.
//! 5. So a later round of the same latch proves that a round reached zero. The module
//!    [`waiter`] relies on this proof.
//!
//! The linked modules handle dropped futures.

mod round;
mod waiter;

#[cfg(any(test, fuzzing))]
pub(crate) use round::check_latch;

use std::fmt;
use std::future::ready;
use std::time::Duration;

use self::round::{LatchConflict, LatchRound};
use self::waiter::{LatchWaitOutcome, LatchWaiter};
use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::client::register::write::Update;
use crate::contract::key_path::KeyKind;
use crate::contract::session::VersionedValue;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;

/// A latch that blocks all waiters until its count reaches zero.
///
/// The first user of a name sets the count. A client with a different count gets
/// [`ErrorKind::Mismatch`]. The latch and its count-downs outlive the processes that used it. The
/// service keeps a small register per name, until [`CountDownLatch::delete`]. Use
/// [`CountDownLatch::reset`] to reuse a name.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let loaded = coordinator.latch("shards loaded", 2);
/// assert_eq!(loaded.count_down().await?, 1);
/// assert_eq!(loaded.count_down().await?, 0);
/// loaded.wait().await?; // returns immediately
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// Each successful [`CountDownLatch::count_down`] counts exactly once, even with concurrent callers
/// and lost replies. After [`ErrorKind::Indeterminate`], the call counted once or not at all.
///
/// If a participant crashes before counting down, the waiters keep waiting. Use a lock or a group
/// if participants may crash. Like a [`Register`](crate::Register), the latch is durable unless the
/// service loses confirmed writes. If the service returns to an earlier count of the round, the
/// waiters keep waiting.
///
/// A lost latch looks like a deleted latch. So a waiter fails with [`ErrorKind::Indeterminate`] if
/// its latch vanishes: by a restart without data, a failover, a restore, an eviction or a deletion.
#[derive(Clone)]
pub struct CountDownLatch {
    key: KeyHandle,
    count: u32,
}

impl Coordinator {
    /// Returns a handle to the latch `name`, which counts down from `count`. Performs no I/O; an
    /// invalid name or count is reported on first use.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        CountDownLatch { key: KeyHandle::new(self.clone(), KeyKind::Latch, name.as_ref()), count }
    }
}

impl CountDownLatch {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Reads the remaining count. An unused latch has the full count, and this call does not create
    /// it.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read), and:
    ///
    /// - [`ErrorKind::InvalidArgument`] if the initial count is 0.
    /// - [`ErrorKind::Mismatch`] if the latch exists with a different initial count.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn count(&self) -> Result<u32, Error> {
        const OPERATION: &str = "count";
        self.check_count(OPERATION)?;
        let record = self.key.read_record(OPERATION).await?;
        Ok(self.round(OPERATION, &record)?.remaining)
    }

    /// Decrements the count and returns the remainder. A count of zero stays zero.
    ///
    /// # Errors
    /// Same as [`CountDownLatch::count`] and [`Register::update`](crate::Register::update). After
    /// [`ErrorKind::Indeterminate`] or [`ErrorKind::DriverGone`], the call may have counted. After
    /// any other error, it did not count.
    ///
    /// # Cancel safety
    /// Once polled, the call may count, at most once, even if the future is dropped.
    pub async fn count_down(&self) -> Result<u32, Error> {
        const OPERATION: &str = "count_down";
        self.check_count(OPERATION)?;

        self.key
            .update(OPERATION, None, |record| {
                if record.version == 0 {
                    return Ok(Update::Reserve);
                }

                let round = self.round(OPERATION, record)?;
                let Some(remaining) = round.remaining.checked_sub(1) else { return Ok(Update::Keep(0)) };
                let counted_down = LatchRound { remaining, ..round };
                Ok(Update::Write(counted_down.encode().into(), remaining))
            })
            .await
    }

    /// Waits until the count is zero. Creates the latch if needed.
    ///
    /// The wait survives disconnections, service restarts and session loss.
    ///
    /// # Errors
    /// Same as [`Register::changed`](crate::Register::changed), and the errors of
    /// [`CountDownLatch::count`] for a wrong count. [`ErrorKind::Indeterminate`] if the latch is
    /// deleted or lost during the wait. The count may then have reached zero, or not.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect, but the latch may have been created.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_open("wait", AcquireTimeout::Never).await
    }

    /// Waits like [`CountDownLatch::wait`], for at most `timeout`. A zero timeout checks once.
    ///
    /// # Errors
    /// - [`ErrorKind::TimedOut`] if the count is still above zero.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - The errors of [`CountDownLatch::wait`].
    ///
    /// # Cancel safety
    /// Same as [`CountDownLatch::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<(), Error> {
        self.wait_until_open("wait_for", timeout.into()).await
    }

    /// Starts a new round with the full count if the count is zero. Returns `false` if the latch
    /// has its full count already.
    ///
    /// All waiters of the old round continue, even if they have not yet read the zero. Later waits
    /// and count-downs belong to the new round. This includes a surplus count-down meant for the
    /// old round.
    ///
    /// # Errors
    /// Same as [`CountDownLatch::count_down`], and [`ErrorKind::Conflict`] if the round is partly
    /// counted down. The count then stays.
    ///
    /// # Cancel safety
    /// Once polled, the write may be applied even if the future is dropped.
    pub async fn reset(&self) -> Result<bool, Error> {
        const OPERATION: &str = "reset";
        self.check_count(OPERATION)?;

        let compute = |record: &RegisterRecord| {
            let round = self.round(OPERATION, record)?;
            if round.remaining > 0 {
                return Ok(Update::Keep(round.remaining));
            }
            Ok(Update::Write(round.next().encode().into(), 0))
        };
        let found = self.key.update(OPERATION, None, compute).await?;

        if found > 0 && found < self.count {
            let detail = format!("the count is {found} of {}; finish the round first", self.count);
            return Err(self.key.error(ErrorKind::Conflict, OPERATION, &detail));
        }
        Ok(found == 0)
    }

    /// Deletes a latch at zero, or a damaged latch, from the service. Returns `false` if nothing
    /// was stored. The count of this handle does not matter.
    ///
    /// A waiter that has not yet read the zero fails. **A later wait or count-down creates a new
    /// latch with the full count.** So delete a latch only after all its waits have ended.
    ///
    /// # Errors
    /// Same as [`Register::delete`](crate::Register::delete), and [`ErrorKind::InUse`] if the
    /// stored count is above zero. To give up such a latch, count down to zero first.
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`](crate::Register::delete).
    pub async fn delete(&self) -> Result<bool, Error> {
        const OPERATION: &str = "delete";
        let check = |stored: Option<VersionedValue>| {
            let value = RegisterRecord::decode(stored.as_ref()).and_then(|record| record.value);
            let round = value.as_deref().and_then(LatchRound::decode);
            if let Some(LatchRound { remaining, .. }) = round
                && remaining > 0
            {
                let detail = format!("the count is {remaining}; count down to zero first");
                return ready(Err(self.key.error(ErrorKind::InUse, OPERATION, &detail)));
            }
            ready(Ok(()))
        };

        self.key.delete_record(OPERATION, check).await
    }

    async fn wait_until_open(&self, operation: &'static str, timeout: AcquireTimeout) -> Result<(), Error> {
        self.check_count(operation)?;
        let path = self.key.path(operation)?;

        let waiter = LatchWaiter::new(self.count, self.key.random_nonce(operation)?);
        match self.key.wait_for_register_within(operation, &path, timeout, waiter).await? {
            Some(LatchWaitOutcome::Opened) => Ok(()),
            Some(LatchWaitOutcome::Conflict(conflict)) => Err(self.error(operation, conflict)),
            Some(LatchWaitOutcome::Unknown) => {
                let detail = "the latch has vanished, so it is unknown whether the count reached zero";
                Err(self.key.error(ErrorKind::Indeterminate, operation, detail))
            }
            None => Err(self.key.error(ErrorKind::TimedOut, operation, "the count is still above zero")),
        }
    }

    fn check_count(&self, operation: &'static str) -> Result<(), Error> {
        if self.count > 0 {
            return Ok(());
        }
        Err(self.key.error(ErrorKind::InvalidArgument, operation, "a latch's count must be at least 1"))
    }

    fn round(&self, operation: &'static str, record: &RegisterRecord) -> Result<LatchRound, Error> {
        let Some(round) = LatchRound::from_record(record, self.count) else {
            return Err(self.error(operation, LatchConflict::Foreign));
        };
        round.check_count(self.count).map_err(|conflict| self.error(operation, conflict))
    }

    fn error(&self, operation: &'static str, conflict: LatchConflict) -> Error {
        match conflict {
            LatchConflict::Foreign => self.key.corrupt_register(operation),
            LatchConflict::OtherCount(theirs) => {
                let detail =
                    format!("the existing latch counts down from {theirs}, this handle from {}", self.count);
                self.key.error(ErrorKind::Mismatch, operation, &detail)
            }
        }
    }
}

impl fmt::Debug for CountDownLatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountDownLatch")
            .field("name", &self.key)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}
