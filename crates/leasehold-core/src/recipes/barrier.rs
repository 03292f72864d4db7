//! The barrier.
//!
//! # Implementation
//!
//! A register that says `set` or `lifted`; one that was never written is lifted. Setting and lifting are changes of it ([`crate::client::register_write`]): they write only
//! if it says the other thing, and only on the version that was read, so that one that is late does not undo what came after it. A wait
//! looks at the register, and again after each of its changes ([`crate::client::requests`]): it ends at a look, never by being woken. All its
//! waiters are woken by one event of the service for each process. Dropped futures are treated in those two files.
//!
//! A waiter that is slow to look may find the barrier set again, and goes on waiting: a barrier that is set again is one that it has
//! not passed.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::client::coordinator::{Coordinator, Resource};
use crate::client::register_record::RegisterRecord;
use crate::client::register_write::Update;
use crate::contract::backend::VersionedValue;
use crate::contract::key_path::Kind;
use crate::error::Error;
use crate::util::acquire_timeout::AcquireTimeout;

const SET: &[u8] = b"set";
const LIFTED: &[u8] = b"lifted";

/// A gate across which nobody goes while it is set, and everybody as soon as it is lifted.
///
/// It stays as it is until somebody changes it, whatever becomes of the process that set it: nobody owns it. One that was never set is
/// lifted. What it leaves at the service is one small register for each name that was ever set.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
/// let migrated = coordinator.barrier("schema migrated");
/// migrated.set().await?;
/// // … elsewhere: migrated.wait().await?;
/// migrated.lift().await?;
/// migrated.wait().await?; // at once
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// [`Barrier::wait`] returns if the service showed the barrier lifted at some time after the call. It may have been set again since. Reads are as new as
/// those of a [`Register`](crate::Register).
#[derive(Clone)]
pub struct Barrier {
    resource: Resource,
}

impl Coordinator {
    /// The barrier of that name. It costs nothing; a name that cannot be used is reported when it is used.
    pub fn barrier(&self, name: impl AsRef<str>) -> Barrier {
        Barrier { resource: Resource::new(self.clone(), Kind::Barrier, name.as_ref()) }
    }
}

impl Barrier {
    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// Sets it: whoever waits from now on waits until it is lifted. Nothing happens if it is set already.
    ///
    /// # Errors
    /// As [`Register::update`](crate::Register::update).
    ///
    /// # Cancel safety
    /// Once polled, it may be done, whether or not the future is polled again.
    pub async fn set(&self) -> Result<(), Error> {
        self.write_state("set", true).await
    }

    /// Lifts it: whoever waits goes on. Nothing happens if it is not set.
    ///
    /// # Errors
    /// As [`Barrier::set`].
    ///
    /// # Cancel safety
    /// As [`Barrier::set`].
    pub async fn lift(&self) -> Result<(), Error> {
        self.write_state("lift", false).await
    }

    /// Whether it is set.
    ///
    /// # Errors
    /// As [`Register::read`](crate::Register::read).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn is_set(&self) -> Result<bool, Error> {
        const OPERATION: &str = "is_set";
        let record = self.resource.read_record(OPERATION).await?;
        parse_state(&record).ok_or_else(|| self.resource.corrupt_register(OPERATION))
    }

    /// Waits until it is not set; at once if it never was.
    ///
    /// It outlasts disconnections, restarts of the service and the loss of the session.
    ///
    /// # Errors
    /// As [`Register::changed`](crate::Register::changed).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn wait(&self) -> Result<(), Error> {
        self.wait_until_lifted("wait", AcquireTimeout::Never).await.map(drop)
    }

    /// As [`Barrier::wait`], for at most `timeout`; whether it was lifted. A zero timeout is one look.
    ///
    /// # Errors
    /// As [`Barrier::wait`], and [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`Barrier::wait`].
    pub async fn wait_for(&self, timeout: Duration) -> Result<bool, Error> {
        self.wait_until_lifted("wait_for", timeout.into()).await
    }

    async fn wait_until_lifted(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<bool, Error> {
        let path = self.resource.path(operation)?;
        let check = |register: Option<&VersionedValue>| match RegisterRecord::decode(register)
            .as_ref()
            .and_then(parse_state)
        {
            Some(true) => None,
            Some(false) => Some(true),
            None => Some(false),
        };
        match self.resource.wait_for_register_within(operation, &path, None, timeout, check).await? {
            Some(true) => Ok(true),
            Some(false) => Err(self.resource.corrupt_register(operation)),
            None => Ok(false),
        }
    }

    async fn write_state(&self, operation: &'static str, set: bool) -> Result<(), Error> {
        self.resource
            .update(operation, None, |record| match parse_state(record) {
                Some(is_set) if is_set == set => Ok(Update::Keep(())),
                Some(_) => Ok(Update::Write(Bytes::from_static(if set { SET } else { LIFTED }), ())),
                None => Err(self.resource.corrupt_register(operation)),
            })
            .await
    }
}

/// Whether the barrier is set; `None` if that is not what the register says.
fn parse_state(record: &RegisterRecord) -> Option<bool> {
    match record.value.as_deref() {
        None | Some(LIFTED) => Some(false),
        Some(SET) => Some(true),
        Some(_) => None,
    }
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Barrier").field("name", &self.resource).finish_non_exhaustive()
    }
}
