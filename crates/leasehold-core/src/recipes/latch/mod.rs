//! The count-down latch.
//!
//! # Implementation
//!
//! 1. The state is a register with the value `first=<f>&round=<r>&count=<n>&left=<k>`. If the
//!    register has no value, the latch is at its full count.
//! 2. Counting down is a compare-and-swap that is applied at most once
//!    ([`crate::client::register::write`]).
//! 3. Only a latch at zero can be reset or deleted ([`crate::client::register::delete`]).
//! 4. The first round's number is the version of the placeholder that it replaced
//!    ([`crate::client::register::create`]), and each reset adds 1. The number therefore stays
//!    below the register's version and keeps increasing even across a deletion.
//! 5. It follows that seeing a later round of the same latch proves that the earlier round reached
//!    zero. The [`waiter`] module relies on this.
//!
//! The modules linked above take care of cancellation.

pub(super) mod counts;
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
/// Use a latch to wait until a known number of tasks have finished, wherever they run.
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
/// The first client to use a name sets the initial count, and any client that passes a different
/// count gets [`ErrorKind::Mismatch`]. The latch keeps its count even after all its clients have
/// exited, because the service stores a small register for each name until you call
/// [`CountDownLatch::delete`]. To reuse a name, call [`CountDownLatch::reset`].
///
/// # Guarantees and limits
///
/// Each successful [`CountDownLatch::count_down`] takes effect exactly once, even if calls overlap
/// or replies are lost. A call that fails with [`ErrorKind::Indeterminate`] took effect either once
/// or not at all.
///
/// If a participant crashes before counting down, the waiters stay blocked. If your participants
/// might crash, use a lock or a group instead. Like a [`Register`](crate::Register), the latch is
/// durable unless the service loses confirmed writes. If the service loses some of the decrements
/// made since the latch was created or last reset, the count goes back up and the waiters stay
/// blocked.
///
/// A latch can disappear because it was deleted, or because the service lost data in a restart,
/// failover, restore or eviction. Its waiters then fail with [`ErrorKind::Indeterminate`], because
/// they can't tell whether the count reached zero first.
#[derive(Clone)]
pub struct CountDownLatch {
    key: KeyHandle,
    count: u32,
}

impl Coordinator {
    /// Returns a handle to the latch called `name`, which counts down from `count`.
    ///
    /// This does not contact the service. If the name or count is invalid, you get an error when
    /// you first use the handle.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        CountDownLatch { key: KeyHandle::new(self.clone(), KeyKind::Latch, name.as_ref()), count }
    }
}

impl CountDownLatch {
    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Reads the remaining count.
    ///
    /// If the latch has never been used, this returns the initial count without creating the latch.
    ///
    /// # Errors
    /// Returns the same errors as [`Register::read`](crate::Register::read), plus:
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

    /// Decrements the count and returns the new value.
    ///
    /// If the count is already zero, it stays at zero.
    ///
    /// # Errors
    /// Same as [`CountDownLatch::count`] and [`Register::update`](crate::Register::update). If the
    /// error is [`ErrorKind::Indeterminate`] or [`ErrorKind::DriverGone`], the call may still have
    /// decremented the count. Any other error means that it did not.
    ///
    /// # Cancel safety
    /// If you drop the future after it has been polled, the count may still be decremented (at most
    /// once).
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

    /// Waits until the count reaches zero, creating the latch if necessary.
    ///
    /// The call keeps waiting through disconnections, service restarts and lost sessions.
    ///
    /// # Errors
    /// Returns the same errors as [`Register::changed`](crate::Register::changed). If this handle
    /// was created with the wrong initial count, the call fails in the same way as
    /// [`CountDownLatch::count`]. If the latch is deleted or lost while you are waiting, you get
    /// [`ErrorKind::Indeterminate`], because the count may or may not have reached zero.
    ///
    /// # Cancel safety
    /// You can safely drop the future, but the call may already have created the latch.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_open("wait", AcquireTimeout::Never).await
    }

    /// Like [`CountDownLatch::wait`], but gives up after `timeout`.
    ///
    /// If `timeout` is zero, the count is checked once.
    ///
    /// # Errors
    /// - [`ErrorKind::TimedOut`] if the count is still above zero.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - Any error from [`CountDownLatch::wait`].
    ///
    /// # Cancel safety
    /// Same as [`CountDownLatch::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<(), Error> {
        self.wait_until_open("wait_for", timeout.into()).await
    }

    /// Starts a new round by restoring the initial count, provided that the latch has reached zero.
    ///
    /// Returns `false` if the latch is already at its initial count.
    ///
    /// Everyone who was waiting for the old round is released, even if they have not yet seen the
    /// count reach zero. Later calls to `wait` and `count_down` apply to the new round, including
    /// any extra `count_down` that was meant for the old one.
    ///
    /// # Errors
    /// Returns the same errors as [`CountDownLatch::count_down`]. If the countdown has started but
    /// not yet reached zero, the call fails with [`ErrorKind::Conflict`] and leaves the count
    /// unchanged.
    ///
    /// # Cancel safety
    /// If you drop the future after it has been polled, the write may still be applied.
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

    /// Deletes the latch from the service if the count has reached zero or the stored state is
    /// corrupt.
    ///
    /// Returns `false` if there was nothing to delete. It does not matter what count this handle
    /// was created with.
    ///
    /// Delete a latch only after all its waiters have returned, because any waiter that has not yet
    /// seen the count reach zero will fail. **Calling `wait` or `count_down` afterwards creates a
    /// new latch with the full count.**
    ///
    /// # Errors
    /// Returns the same errors as [`Register::delete`](crate::Register::delete), plus
    /// [`ErrorKind::InUse`] if the stored count is above zero. To get rid of such a latch, count it
    /// down to zero first, using a handle created with its original count.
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
