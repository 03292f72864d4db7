//! The count-down latch.
//!
//! # Implementation
//!
//! A register that says `round=<r>&count=<n>&left=<k>`; one that was never written is round 1 with everything left. Counting down is a
//! change of it ([`crate::client::register_write`]), applied once on the version that was read. A wait creates the register if there is none, looks at it, and again
//! after each of its changes ([`crate::client::requests`]): it ends at a look that shows nothing left, or a later round than the one it first saw.
//!
//! *Why a reset misses nobody.* Only a latch with nothing left is reset, and a reset begins the next round. So a waiter that first saw round `r` and now
//! sees a later one knows that `r` was counted down, although it may never have seen it at zero.
//!
//! Dropped futures are treated in the two files named.

use std::fmt;
use std::time::Duration;

use crate::client::coordinator::{Coordinator, Resource};
use crate::client::register_record::RegisterRecord;
use crate::client::register_write::Update;
use crate::contract::backend::VersionedValue;
use crate::contract::key_path::Kind;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;

/// Lets everybody who waits go on when a given number of things are done.
///
/// Whoever uses the name first creates the latch with the count; who comes with another count gets [`ErrorKind::Mismatch`]. It stays when the
/// processes that used it are gone: something that was counted down is done, whatever becomes of who did it. What it leaves at the service is
/// one small register for each name; [`CountDownLatch::reset`] uses a name again.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
/// let loaded = coordinator.latch("shards loaded", 2);
/// assert_eq!(loaded.count_down().await?, 1);
/// assert_eq!(loaded.count_down().await?, 0);
/// loaded.wait().await?; // at once
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// A [`CountDownLatch::count_down`] that answers was counted once, however many count at the same time and whatever answers of the service are
/// lost. One that ends in [`ErrorKind::Indeterminate`] was counted once or not at all. A participant that dies before it has counted is waited
/// for all the same; where participants may die, use a lock or a group. It is kept as a [`Register`](crate::Register) is: as well as the service keeps
/// what it has answered.
#[derive(Clone)]
pub struct CountDownLatch {
    resource: Resource,
    count: u32,
}

/// What the register says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LatchRound {
    number: u64,
    count: u32,
    remaining: u32,
}

/// What a wait has found.
enum LatchWaitOutcome {
    Opened,
    Conflict(LatchConflict),
}

/// Why a register is not this latch's.
enum LatchConflict {
    Foreign,
    OtherCount(u32),
}

impl Coordinator {
    /// The latch of that name, which counts down from `count`. It costs nothing; a name or a count that cannot be used is reported when
    /// it is used.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        CountDownLatch { resource: Resource::new(self.clone(), Kind::Latch, name.as_ref()), count }
    }
}

impl CountDownLatch {
    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// How much is left to count down. One that nobody has used yet has everything left, and is not created by this.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if this latch has the count 0; [`ErrorKind::Mismatch`] if others use the name with
    /// another count; as [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn count(&self) -> Result<u32, Error> {
        const OPERATION: &str = "count";
        self.check_count(OPERATION)?;
        let record = self.resource.read_record(OPERATION).await?;
        Ok(self.round(OPERATION, &record)?.remaining)
    }

    /// Counts one down, and answers what is left. At zero it stays at zero.
    ///
    /// # Errors
    /// As [`CountDownLatch::count`] and [`Register::update`](crate::Register::update); with [`ErrorKind::Indeterminate`] it was counted
    /// or not, with all others it was not.
    ///
    /// # Cancel safety
    /// Once polled, it may be counted, whether or not the future is polled again; at most once.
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

    /// Waits until nothing is left; at once if nothing is. It creates the latch if it is the first to use the name.
    ///
    /// It outlasts disconnections, restarts of the service and the loss of the session.
    ///
    /// # Errors
    /// As [`CountDownLatch::count`] for what the latch is, and as [`Register::changed`](crate::Register::changed).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing, but that the latch may have been created.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_open("wait", AcquireTimeout::Never).await.map(drop)
    }

    /// As [`CountDownLatch::wait`], for at most `timeout`; whether nothing was left. A zero timeout is one look.
    ///
    /// # Errors
    /// As [`CountDownLatch::wait`], and [`ErrorKind::Unavailable`] if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`CountDownLatch::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<bool, Error> {
        self.wait_until_open("wait_for", timeout.into()).await
    }

    /// Begins anew with the whole count, if nothing is left; whether it did.
    ///
    /// Everybody who waited for the round that is over goes on, also who has not looked yet. Who begins to wait, or counts, from now on does so in
    /// the new round. That goes for a participant too many as well, who would have counted below zero in the old one.
    ///
    /// # Errors
    /// As [`CountDownLatch::count_down`].
    ///
    /// # Cancel safety
    /// Once polled, it may be done, whether or not the future is polled again.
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
        Err(self.resource.error(ErrorKind::InvalidArgument, operation, "a latch counts down from 1 at least"))
    }

    fn round(&self, operation: &'static str, record: &RegisterRecord) -> Result<LatchRound, Error> {
        LatchRound::from_record(record, self.count).map_err(|conflict| self.error(operation, conflict))
    }

    fn error(&self, operation: &'static str, conflict: LatchConflict) -> Error {
        match conflict {
            LatchConflict::Foreign => self.resource.corrupt_register(operation),
            LatchConflict::OtherCount(theirs) => {
                let detail = format!("others count down from {theirs}, this one from {}", self.count);
                self.resource.error(ErrorKind::Mismatch, operation, &detail)
            }
        }
    }
}

impl LatchRound {
    fn first(count: u32) -> Self {
        Self { number: 1, count, remaining: count }
    }

    /// What the register says of a latch with this count.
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
        // None of ours has a number that no other can follow.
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

/// A round that is read is one that a latch can be in, and is written, and read again, as the same.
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
