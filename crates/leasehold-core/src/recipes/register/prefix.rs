//! The handle to all registers under a prefix.

use std::collections::BTreeMap;
use std::{fmt, io};

use bytes::Bytes;

use super::map_stream::RegisterMapStream;
use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::register::mirror::Content;
use crate::client::register::record::RegisterRecord;
use crate::contract::key_path::KeyKind;
use crate::contract::session::VersionedValue;
use crate::error::Error;

/// Registers by their full names.
///
/// A register that can't be read has the error that [`Register::read`](crate::Register::read) would
/// return, so that you don't mistake it for a deleted one.
pub type RegisterMap<T = Bytes> = BTreeMap<String, Result<VersionedValue<T>, Error>>;

/// All registers whose names start with a prefix.
///
/// Use this to keep a local copy of a set of settings, such as one register per tenant. To change
/// one of them, write to its [`Register`](crate::Register).
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// coordinator.register("tenants/acme").write("plan=gold").await?;
///
/// let mut tenants = coordinator.registers("tenants/").watch()?;
/// while let Some(events) = tenants.next().await {
///     println!("{} of {} tenants changed", events.len(), tenants.current().len());
/// }
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// **Different registers aren't ordered**, so you may see a later write to one register before an
/// earlier write to another. Neither a listing nor a batch of events is a snapshot. Keep values
/// that belong together in a single register.
#[doc(alias("CuratorCache", "TreeCache", "PathChildrenCache", "ChildrenWatch"))]
pub struct Registers<T = Bytes> {
    /// Its name is the prefix.
    key: KeyHandle,
    decode: fn(Bytes) -> io::Result<T>,
}

impl Coordinator {
    /// Returns a handle to the registers and counters whose names start with `prefix`.
    ///
    /// The prefix is matched as plain text and may be empty. This doesn't contact the service.
    pub fn registers(&self, prefix: impl AsRef<str>) -> Registers {
        Registers { key: KeyHandle::new(self.clone(), KeyKind::Register, prefix.as_ref()), decode: Ok }
    }
}

#[cfg(feature = "serde")]
impl Registers {
    /// Converts this handle into one that decodes each value as JSON.
    ///
    /// This method requires the `serde` feature. See [`Register::json`](crate::Register::json).
    pub fn json<T: serde::de::DeserializeOwned>(self) -> Registers<T> {
        Registers { key: self.key, decode: super::decode_json }
    }
}

impl<T> Registers<T> {
    /// Returns the prefix that this handle was created with.
    pub fn prefix(&self) -> &str {
        self.key.name()
    }

    /// Reads all the registers.
    ///
    /// The result has every register that exists throughout the call, and each value is as up to
    /// date as one from [`Register::read`](crate::Register::read).
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidName`](crate::ErrorKind::InvalidName) if no valid name can start with
    ///   the prefix.
    /// - The same errors as [`Register::read`](crate::Register::read) if the registers can't be
    ///   listed. An error that concerns a single register is in the map instead.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn list(&self) -> Result<RegisterMap<T>, Error> {
        self.check_prefix("list")?;
        let registers = self.key.read_prefix("list").await?;

        let decode = |(name, content): (String, Content)| {
            let value = self.decoded("list", &name, content);
            (name, value)
        };
        Ok(registers.map(decode).collect())
    }

    /// Returns a stream that yields all the registers, followed by batches of their changes.
    ///
    /// A batch is sorted by name and has at most one event per register. Only the first batch can
    /// be empty. The stream may skip intermediate values, and may report a deletion followed by a
    /// write as just the write. It always catches up, though, and never goes back to an earlier
    /// value unless the service does.
    ///
    /// While the service is unreachable or rejects the requests, the stream is silent and the
    /// coordinator's [status](Coordinator::status) shows the error. Afterwards, the stream yields
    /// what has changed. If you would rather fail at startup than wait, call [`Registers::list`]
    /// first. The stream ends only when the coordinator shuts down.
    ///
    /// Each stream has its own copy of the registers, which is kept up to date in the background.
    /// However rarely you poll the stream, the pending changes take up at most one more copy.
    ///
    /// # Errors
    /// Returns [`ErrorKind::InvalidName`](crate::ErrorKind::InvalidName) if no valid name can start
    /// with the prefix.
    pub fn watch(&self) -> Result<RegisterMapStream<T>, Error>
    where
        T: Clone,
    {
        self.check_prefix("watch")?;
        Ok(RegisterMapStream::new(self.clone(), self.key.follow_prefix()))
    }

    fn check_prefix(&self, operation: &'static str) -> Result<(), Error> {
        if !self.prefix().is_empty() {
            self.key.path(operation)?;
        }
        Ok(())
    }

    pub(super) fn decoded(
        &self,
        operation: &'static str,
        name: &str,
        content: Content,
    ) -> Result<VersionedValue<T>, Error> {
        let key = || KeyHandle::new(self.key.coordinator().clone(), KeyKind::Register, name);
        let stored = content.map_err(|error| key().add_context(Error::from_backend(operation, error)))?;

        let record = RegisterRecord::decode(Some(&stored)).and_then(|record| record.versioned());
        let VersionedValue { value, version } = record.ok_or_else(|| key().corrupt_register(operation))?;

        let value = (self.decode)(value).map_err(|error| super::wrong_type::<T>(&key(), operation, error))?;
        Ok(VersionedValue { value, version })
    }
}

impl<T> Clone for Registers<T> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), decode: self.decode }
    }
}

impl<T> fmt::Debug for Registers<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registers").field("prefix", &self.key).finish_non_exhaustive()
    }
}
