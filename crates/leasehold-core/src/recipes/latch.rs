//! The count-down latch.
//!
//! # Implementation
//!
//! 1. The state is a register with the value `round=<r>&count=<n>&left=<k>`. An unwritten register
//!    means round 1 with the full count.
//! 2. A count-down is a compare-and-set, applied at most once ([`crate::client::register_write`]).
//! 3. A waiter creates the register if needed, and reads it at the start and after each change
//!    ([`crate::client::requests`]). The wait ends when a read shows zero, or a later round than
//!    the first read.
//! 4. Only a latch at zero can be reset, and a reset begins the next round. So a later round proves
//!    the waiter's round reached zero, even if the waiter never read the zero.
//!
//! The two linked modules handle dropped futures.

use std::fmt;
use std::time::Duration;

use crate::client::coordinator::{Coordinator, Resource};
use crate::client::register_record::RegisterRecord;
use crate::client::register_write::Update;
use crate::contract::backend::VersionedValue;
use crate::contract::key_path::Kind;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;

/// A latch that blocks all waiters until its count reaches zero.
///
/// The first user of a name sets the count. A client with a different count gets
/// [`ErrorKind::Mismatch`]. The latch and its count-downs outlive the processes that used it. The
/// service keeps a small register per name. Use [`CountDownLatch::reset`] to reuse a name.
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
/// service loses confirmed writes.
#[derive(Clone)]
pub struct CountDownLatch {
    resource: Resource,
    count: u32,
}

/// The value of the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LatchRound {
    number: u64,
    count: u32,
    remaining: u32,
}

enum LatchWaitOutcome {
    Opened,
    Conflict(LatchConflict),
}

/// The reason why a register does not match this latch.
enum LatchConflict {
    Foreign,
    OtherCount(u32),
}

impl Coordinator {
    /// Returns a handle to the latch `name`, which counts down from `count`. Performs no I/O; an
    /// invalid name or count is reported on first use.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        CountDownLatch { resource: Resource::new(self.clone(), Kind::Latch, name.as_ref()), count }
    }
}

impl CountDownLatch {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.resource.name()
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
        let record = self.resource.read_record(OPERATION).await?;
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
        self.resource
            .update(OPERATION, None, |record| {
                let round = self.round(OPERATION, record)?;
                let Some(remaining) = round.remaining.checked_sub(1) else { return Ok(Update::Keep(0)) };
                Ok(Update::Write(LatchRound { remaining, ..round }.encode().into(), remaining))
            })
            .await
    }

    /// Waits until the count is zero. Creates the latch if needed.
    ///
    /// The wait survives disconnections, service restarts and session loss.
    ///
    /// # Errors
    /// Same as [`Register::changed`](crate::Register::changed), and the errors of
    /// [`CountDownLatch::count`] for a wrong count.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect, but the latch may have been created.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_open("wait", AcquireTimeout::Never).await.map(drop)
    }

    /// Waits like [`CountDownLatch::wait`], for at most `timeout`. Returns `true` if the count
    /// reached zero. A zero timeout checks once.
    ///
    /// # Errors
    /// Same as [`CountDownLatch::wait`], and [`ErrorKind::Unavailable`] if the service did not
    /// reply within `timeout`.
    ///
    /// # Cancel safety
    /// Same as [`CountDownLatch::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<bool, Error> {
        self.wait_until_open("wait_for", timeout.into()).await
    }

    /// Starts a new round with the full count if the count is zero. Returns `true` if a round was
    /// started.
    ///
    /// All waiters of the old round continue, even if they have not yet read the zero. Later waits
    /// and count-downs belong to the new round. This includes a surplus count-down meant for the
    /// old round.
    ///
    /// # Errors
    /// Same as [`CountDownLatch::count_down`].
    ///
    /// # Cancel safety
    /// Once polled, the write may be applied even if the future is dropped.
    pub async fn reset(&self) -> Result<bool, Error> {
        const OPERATION: &str = "reset";
        self.check_count(OPERATION)?;
        self.resource
            .update(OPERATION, None, |record| {
                let round = self.round(OPERATION, record)?;
                if round.remaining > 0 {
                    return Ok(Update::Keep(false));
                }
                let next = LatchRound { number: round.number + 1, count: self.count, remaining: self.count };
                Ok(Update::Write(next.encode().into(), true))
            })
            .await
    }

    async fn wait_until_open(&self, operation: &'static str, timeout: AcquireTimeout) -> Result<bool, Error> {
        self.check_count(operation)?;
        let path = self.resource.path(operation)?;
        let count = self.count;
        let first = self.resource.encode_initial(operation, LatchRound::first(count).encode().as_bytes())?;
        let mut begun = None;
        let check = move |register: Option<&VersionedValue>| {
            let round = RegisterRecord::decode(register)
                .ok_or(LatchConflict::Foreign)
                .and_then(|record| LatchRound::from_record(&record, count));
            match round {
                Ok(round) if round.remaining == 0 || round.number > *begun.get_or_insert(round.number) => {
                    Some(LatchWaitOutcome::Opened)
                }
                Ok(_) => None,
                Err(conflict) => Some(LatchWaitOutcome::Conflict(conflict)),
            }
        };
        match self.resource.wait_for_register_within(operation, &path, Some(first), timeout, check).await? {
            Some(LatchWaitOutcome::Opened) => Ok(true),
            Some(LatchWaitOutcome::Conflict(conflict)) => Err(self.error(operation, conflict)),
            None => Ok(false),
        }
    }

    fn check_count(&self, operation: &'static str) -> Result<(), Error> {
        if self.count > 0 {
            return Ok(());
        }
        Err(self.resource.error(ErrorKind::InvalidArgument, operation, "a latch's count must be at least 1"))
    }

    fn round(&self, operation: &'static str, record: &RegisterRecord) -> Result<LatchRound, Error> {
        LatchRound::from_record(record, self.count).map_err(|conflict| self.error(operation, conflict))
    }

    fn error(&self, operation: &'static str, conflict: LatchConflict) -> Error {
        match conflict {
            LatchConflict::Foreign => self.resource.corrupt_register(operation),
            LatchConflict::OtherCount(theirs) => {
                let detail =
                    format!("the existing latch counts down from {theirs}, this handle from {}", self.count);
                self.resource.error(ErrorKind::Mismatch, operation, &detail)
            }
        }
    }
}

impl LatchRound {
    fn first(count: u32) -> Self {
        Self { number: 1, count, remaining: count }
    }

    /// Decodes the register and checks its initial count.
    fn from_record(record: &RegisterRecord, count: u32) -> Result<Self, LatchConflict> {
        match &record.value {
            None => Ok(Self::first(count)),
            Some(value) => match Self::decode(value) {
                Some(round) if round.count == count => Ok(round),
                Some(round) => Err(LatchConflict::OtherCount(round.count)),
                None => Err(LatchConflict::Foreign),
            },
        }
    }

    fn encode(self) -> String {
        format!("round={}&count={}&left={}", self.number, self.count, self.remaining)
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(value).ok()?.split('&');
        let mut field = |name: &str| fields.next()?.strip_prefix(name)?.strip_prefix('=');
        // The next round number must not overflow.
        let number = field("round")?.parse().ok().filter(|number| *number < u64::MAX)?;
        let count = field("count")?.parse().ok()?;
        let remaining = field("left")?.parse().ok()?;
        (remaining <= count && count > 0).then_some(Self { number, count, remaining })
    }
}

impl fmt::Debug for CountDownLatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountDownLatch")
            .field("name", &self.resource)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

/// Checks that a decoded round is valid and survives an encoding round trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_latch(bytes: &[u8]) -> bool {
    let Some(round) = LatchRound::decode(bytes) else { return false };
    assert!(round.remaining <= round.count && round.number < u64::MAX);
    assert_eq!(LatchRound::decode(round.encode().as_bytes()), Some(round));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_read_back_and_nothing_else_is_accepted() {
        for round in [
            LatchRound { number: 1, count: 3, remaining: 3 },
            LatchRound { number: u64::MAX - 1, count: u32::MAX, remaining: 0 },
        ] {
            assert_eq!(LatchRound::decode(round.encode().as_bytes()), Some(round));
        }
        for foreign in [
            "",
            "3",
            "round=1&count=3",
            "round=1&count=3&left=4",
            "round=1&count=0&left=0",
            "count=3&left=1",
            "round=1&count=3&left=-1",
            "round=18446744073709551615&count=3&left=3",
        ] {
            assert_eq!(LatchRound::decode(foreign.as_bytes()), None, "{foreign}");
        }
    }
}
