//! The distributed counter.
//!
//! # Implementation
//!
//! A counter is a register that contains a decimal number, possibly surrounded by whitespace. An
//! increment reads the number and writes the sum with a compare-and-set, which is applied at most
//! once. See [`crate::client::register::write`], which also deals with dropped futures.

use std::fmt;
use std::future::ready;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::client::register::write::Update;
use crate::contract::key_path::KeyKind;
use crate::error::{Error, ErrorKind};

/// An integer counter shared by all nodes.
///
/// The value is stored as text in the [`Register`](crate::Register) of the same name. A counter
/// that has been deleted or was never written reads as 0.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let tickets = coordinator.counter("tickets sold");
/// assert_eq!(tickets.add(3).await?, 3);
/// assert_eq!(tickets.add(-1).await?, 2);
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// The counter is exact unless the service loses acknowledged writes (see
/// [`Register`](crate::Register)). Each successful [`Counter::add`] is applied exactly once, even
/// with concurrent callers and lost replies. If you get [`ErrorKind::Indeterminate`], the amount
/// was added either once or not at all.
///
/// The counter is built for correctness, not speed. Each increment costs a read and a write, and
/// concurrent increments succeed one at a time.
///
/// **Increments are not fair.** On a busy counter, a client can starve if its latency to the
/// service is just a few milliseconds higher than that of the other clients. If you are allocating
/// IDs, reserve them in blocks (for example, with `add(1000)`), or have every writer take the same
/// [`Mutex`](crate::Mutex) first.
#[doc(alias("DistributedAtomicLong", "DistributedAtomicInteger", "SharedCount"))]
#[derive(Clone)]
pub struct Counter {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the counter stored in the [register](Coordinator::register) `name`.
    ///
    /// This doesn't contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        Counter { key: KeyHandle::new(self.clone(), KeyKind::Register, name.as_ref()) }
    }
}

impl Counter {
    /// Returns the name that this counter was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Reads the current value.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read), plus [`ErrorKind::Corrupt`] if the value
    /// is not a number.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn read(&self) -> Result<i64, Error> {
        let record = self.key.read_record("read").await?;
        self.number("read", &record)
    }

    /// Adds `amount`, which may be negative, and returns the new value.
    ///
    /// Conflicts are retried without a time limit, so this call [can
    /// starve](Counter#guarantees-and-limits) under heavy contention.
    ///
    /// # Errors
    /// Same as [`Counter::read`] and [`Register::update`](crate::Register::update), plus
    /// [`ErrorKind::InvalidArgument`] if the sum overflows `i64`. After
    /// [`ErrorKind::Indeterminate`] or [`ErrorKind::DriverGone`], the amount may have been added.
    /// After any other error, nothing was added.
    ///
    /// # Cancel safety
    /// If you drop the future after it has been polled, the amount may still be added (at most
    /// once).
    #[doc(alias("increment", "decrement", "subtract"))]
    pub async fn add(&self, amount: i64) -> Result<i64, Error> {
        const OPERATION: &str = "add";
        self.key
            .update(OPERATION, None, |record| {
                let number = self.number(OPERATION, record)?;
                let Some(sum) = number.checked_add(amount) else {
                    let detail = format!("{number} + {amount} overflows a 64-bit integer");
                    return Err(self.key.error(ErrorKind::InvalidArgument, OPERATION, &detail));
                };

                if sum == number {
                    return Ok(Update::Keep(sum));
                }
                Ok(Update::Write(sum.to_string().into(), sum))
            })
            .await
    }

    /// Sets the counter to `new` if its current value is `expected`.
    ///
    /// # Errors
    /// Same as [`Counter::add`], plus [`ErrorKind::Conflict`] if the current value isn't
    /// `expected`.
    ///
    /// # Cancel safety
    /// Same as [`Counter::add`].
    #[doc(alias("compare_and_swap", "trySetCount"))]
    pub async fn compare_and_set(&self, expected: i64, new: i64) -> Result<(), Error> {
        const OPERATION: &str = "compare_and_set";
        let compute = |record: &RegisterRecord| {
            let found = self.number(OPERATION, record)?;
            if found != expected || found == new {
                return Ok(Update::Keep(found));
            }
            Ok(Update::Write(new.to_string().into(), found))
        };

        let found = self.key.update(OPERATION, None, compute).await?;
        if found != expected {
            let detail = format!("the counter is {found}, not {expected}");
            return Err(self.key.error(ErrorKind::Conflict, OPERATION, &detail));
        }
        Ok(())
    }

    /// Deletes the counter, which resets it to 0.
    ///
    /// Returns `false` if no value was stored. See [`Register::delete`](crate::Register::delete)
    /// for details.
    ///
    /// # Errors
    /// Same as [`Register::delete`](crate::Register::delete).
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`](crate::Register::delete).
    pub async fn delete(&self) -> Result<bool, Error> {
        self.key.delete_record("delete", |_| ready(Ok(()))).await
    }

    fn number(&self, operation: &'static str, record: &RegisterRecord) -> Result<i64, Error> {
        let Some(value) = &record.value else { return Ok(0) };
        let number = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
        number.ok_or_else(|| self.key.error(ErrorKind::Corrupt, operation, "the value is not a number"))
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").field("name", &self.key).finish_non_exhaustive()
    }
}
