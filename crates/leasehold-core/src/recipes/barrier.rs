//! The barrier.
//!
//! # Implementation
//!
//! 1. The state is a register with the value `set` or `lifted`. An absent register means lifted.
//! 2. `set` and `lift` write only if the state differs, by compare-and-set
//!    ([`crate::client::register::write`]). So a delayed write cannot undo a later write.
//! 3. A waiter reads the register at the start and after each change
//!    ([`crate::client::register::wait`]). Only a read ends the wait, never a wake-up alone. A
//!    single event per process wakes all waiters.
//! 4. Only a lifted barrier is deleted ([`crate::client::register::delete`]).
//! 5. A waiter that has seen the barrier set needs proof of a later lift. By step 2, the writes
//!    alternate. So the proof is a later write in the header of a lifted barrier, or two in the
//!    header of a set barrier. A deletion, a restore and a loss of data leave no such proof.
//!
//! The linked modules handle dropped futures.

use std::fmt;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::client::register::write::Update;
use crate::contract::key_path::KeyKind;
use crate::contract::session::VersionedValue;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;

const SET: &[u8] = b"set";
const LIFTED: &[u8] = b"lifted";

/// A barrier that blocks all waiters while set, and lets them continue when lifted.
///
/// A barrier has no owner: its state outlives the process that set it. A new barrier is lifted. The
/// service keeps a small register for each name that was set, until [`Barrier::delete`].
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let migrated = coordinator.barrier("schema migrated");
/// migrated.set().await?;
/// // … elsewhere: migrated.wait().await?;
/// migrated.lift().await?;
/// migrated.wait().await?; // returns immediately
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// [`Barrier::wait`] returns if the barrier was lifted at some time after the call. A waiter that
/// has read the set barrier misses no lift, even if the barrier is set again before the next read.
/// Reads are as fresh as [`Register`](crate::Register) reads. So on ZooKeeper, a wait can pass a
/// barrier that another session has just set.
///
/// A lost barrier looks like a deleted barrier. So a waiter fails with
/// [`ErrorKind::Indeterminate`] if the set barrier vanishes. **A later wait returns immediately**,
/// because an absent barrier is lifted.
#[derive(Clone)]
pub struct Barrier {
    key: KeyHandle,
}

impl Coordinator {
    /// Returns a handle to the barrier `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn barrier(&self, name: impl AsRef<str>) -> Barrier {
        Barrier { key: KeyHandle::new(self.clone(), KeyKind::Barrier, name.as_ref()) }
    }
}

impl Barrier {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Sets the barrier, so waiters block until it is lifted. Does nothing if already set.
    ///
    /// # Errors
    /// Same as [`Register::update`](crate::Register::update).
    ///
    /// # Cancel safety
    /// Once polled, the write may be applied even if the future is dropped.
    pub async fn set(&self) -> Result<(), Error> {
        self.write_state("set", SET).await
    }

    /// Lifts the barrier, so all waiters continue. Does nothing if already lifted.
    ///
    /// # Errors
    /// Same as [`Barrier::set`].
    ///
    /// # Cancel safety
    /// Same as [`Barrier::set`].
    pub async fn lift(&self) -> Result<(), Error> {
        self.write_state("lift", LIFTED).await
    }

    /// Returns `true` if the barrier is set.
    ///
    /// # Errors
    /// Same as [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn is_set(&self) -> Result<bool, Error> {
        const OPERATION: &str = "is_set";
        let record = self.key.read_record(OPERATION).await?;
        parse_state(&record).ok_or_else(|| self.key.corrupt_register(OPERATION))
    }

    /// Waits until the barrier is lifted. Returns immediately if it was never set.
    ///
    /// The wait survives disconnections, service restarts and session loss.
    ///
    /// # Errors
    /// Same as [`Register::changed`](crate::Register::changed). [`ErrorKind::Indeterminate`] if the
    /// barrier was deleted, lost or restored during the wait. It may have been lifted, or not.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_lifted("wait", AcquireTimeout::Never).await
    }

    /// Waits like [`Barrier::wait`], for at most `timeout`. A zero timeout checks once.
    ///
    /// # Errors
    /// - [`ErrorKind::TimedOut`] if the barrier is still set.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within `timeout`.
    /// - The errors of [`Barrier::wait`].
    ///
    /// # Cancel safety
    /// Same as [`Barrier::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<(), Error> {
        self.wait_until_lifted("wait_for", timeout.into()).await
    }

    /// Deletes a lifted or damaged barrier from the service. Returns `false` if nothing was stored.
    /// The barrier stays lifted, and can be set again.
    ///
    /// A waiter that has not yet read the lift fails. So delete only after all waits have ended.
    ///
    /// # Errors
    /// Same as [`Register::delete`](crate::Register::delete), and [`ErrorKind::InUse`] if the
    /// barrier is set.
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`](crate::Register::delete).
    pub async fn delete(&self) -> Result<bool, Error> {
        const OPERATION: &str = "delete";
        let in_use = || self.key.error(ErrorKind::InUse, OPERATION, "the barrier is set; lift it first");
        let check = |stored: Option<VersionedValue>| match decode_state(stored.as_ref()) {
            Some(true) => ready(Err(in_use())),
            Some(false) | None => ready(Ok(())),
        };

        self.key.delete_record(OPERATION, check).await
    }

    async fn wait_until_lifted(&self, operation: &'static str, timeout: AcquireTimeout) -> Result<(), Error> {
        let path = self.key.path(operation)?;

        let mut last_set = None::<VersionedValue>;
        let check = move |stored: Option<&VersionedValue>| {
            let Some(record) = RegisterRecord::decode(stored) else { return Some(WaitEnd::Corrupt) };
            let Some(is_set) = parse_state(&record) else { return Some(WaitEnd::Corrupt) };

            let previous = std::mem::replace(&mut last_set, stored.cloned());
            let Some(previous) = previous else {
                return if is_set { None } else { Some(WaitEnd::Lifted) };
            };
            if stored.is_some_and(|now| now.value == previous.value) {
                return None;
            }

            // The writes alternate, so a barrier that is set again has had two.
            let writes_for_proof = if is_set { 2 } else { 1 };
            if record.writes_since(previous.version) >= writes_for_proof {
                Some(WaitEnd::Lifted)
            } else {
                Some(WaitEnd::Vanished)
            }
        };

        match self.key.wait_for_register_within(operation, &path, timeout, check).await? {
            Some(WaitEnd::Lifted) => Ok(()),
            Some(WaitEnd::Corrupt) => Err(self.key.corrupt_register(operation)),
            Some(WaitEnd::Vanished) => {
                let detail = "the barrier has vanished, so it is unknown whether it was lifted";
                Err(self.key.error(ErrorKind::Indeterminate, operation, detail))
            }
            None => Err(self.key.error(ErrorKind::TimedOut, operation, "the barrier is still set")),
        }
    }

    async fn write_state(&self, operation: &'static str, state: &'static [u8]) -> Result<(), Error> {
        let should_be_set = state == SET;
        self.key
            .update(operation, None, |record| match parse_state(record) {
                Some(is_set) if is_set == should_be_set => Ok(Update::Keep(())),
                Some(_) => Ok(Update::Write(Bytes::from_static(state), ())),
                None => Err(self.key.corrupt_register(operation)),
            })
            .await
    }
}

enum WaitEnd {
    Lifted,
    Vanished,
    Corrupt,
}

/// Returns `true` if the barrier is set, or `None` if the value is invalid.
fn parse_state(record: &RegisterRecord) -> Option<bool> {
    match record.value.as_deref() {
        None | Some(LIFTED) => Some(false),
        Some(SET) => Some(true),
        Some(_) => None,
    }
}

fn decode_state(stored: Option<&VersionedValue>) -> Option<bool> {
    parse_state(&RegisterRecord::decode(stored)?)
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Barrier").field("name", &self.key).finish_non_exhaustive()
    }
}
