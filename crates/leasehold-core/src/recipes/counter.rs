//! The counter.
//!
//! # Implementation
//!
//! The state is a register with a decimal number. An increment reads the number and writes the sum
//! by compare-and-set, at most once. See [`crate::client::register::write`], which also handles
//! dropped futures.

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
/// The number is stored as text in the [`Register`](crate::Register) of the same name. An unwritten
/// or deleted counter is 0.
///
/// # Guarantees and limits
///
/// The counter is exact unless the service loses confirmed writes (see
/// [`Register`](crate::Register)). Each successful [`Counter::add`] is applied exactly once, even
/// with concurrent callers and lost replies. After [`ErrorKind::Indeterminate`], the addition was
/// applied once or not at all.
///
/// The counter is built for correctness, not speed. Each increment costs a read and a write, and
/// concurrent increments succeed one at a time.
///
/// **Increments are not fair.** On a busy counter, a client that is just a few milliseconds further
/// from the service than the others can starve. If you are allocating IDs, reserve them in blocks,
/// as with `add(1000)`, or have every writer take the same [`Mutex`](crate::Mutex) first.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let tickets = coordinator.counter("tickets sold");
/// assert_eq!(tickets.add(3).await?, 3);
/// assert_eq!(tickets.add(-1).await?, 2);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Counter {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the counter stored in the [register](Coordinator::register) `name`.
    /// Performs no I/O; an invalid name is reported on first use.
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        Counter { key: KeyHandle::new(self.clone(), KeyKind::Register, name.as_ref()) }
    }
}

impl Counter {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Reads the current number.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read), and [`ErrorKind::Corrupt`] if the value
    /// is not a number.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn read(&self) -> Result<i64, Error> {
        let record = self.key.read_record("read").await?;
        self.number("read", &record)
    }

    /// Adds `amount`, which may be negative, and returns the sum.
    ///
    /// Conflicts are retried without a time limit, so this call [can
    /// starve](Counter#guarantees-and-limits) under heavy contention.
    ///
    /// # Errors
    /// Same as [`Counter::read`] and [`Register::update`](crate::Register::update), and
    /// [`ErrorKind::InvalidArgument`] if the sum overflows `i64`. After
    /// [`ErrorKind::Indeterminate`] or [`ErrorKind::DriverGone`], the amount may have been added.
    /// After any other error, nothing was added.
    ///
    /// # Cancel safety
    /// Once polled, the amount may be added, at most once, even if the future is dropped.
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

    /// Replaces the number with `new` if it equals `expected`.
    ///
    /// # Errors
    /// Same as [`Counter::add`], and [`ErrorKind::Conflict`] if the number differs.
    ///
    /// # Cancel safety
    /// Same as [`Counter::add`].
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

    /// Deletes the counter, which is then 0. Returns `false` if no number was stored. See
    /// [`Register::delete`](crate::Register::delete).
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
        let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| self.key.error(ErrorKind::Corrupt, operation, "the value is not a number"))
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").field("name", &self.key).finish_non_exhaustive()
    }
}
