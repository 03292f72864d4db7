//! The blocking handle to the registers under a prefix.

use std::fmt;
use std::iter::FusedIterator;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::Error;
use leasehold_core::register::{RegisterEvent, RegisterMap};

use super::macros;
use super::wait::{next_for, wait};

/// The blocking version of [`Registers`](crate::register::Registers).
///
/// ```
/// use leasehold::blocking;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let coordinator = blocking::connect("memory://")?;
/// coordinator.register("tenants/acme").write("plan=gold")?;
///
/// let mut tenants = coordinator.registers("tenants/").watch()?;
/// tenants.next();
/// assert!(tenants.current().contains_key("tenants/acme"));
/// # Ok(()) }
/// ```
pub struct Registers<T = Bytes> {
    inner: leasehold_core::register::Registers<T>,
}

#[cfg(feature = "serde")]
impl Registers {
    /// Converts this handle into one that decodes each value as JSON; see
    /// [`json`](crate::register::Registers::json).
    pub fn json<T: serde::de::DeserializeOwned>(self) -> Registers<T> {
        self.inner.json().into()
    }
}

impl<T> Registers<T> {
    /// Returns the async handle.
    pub fn as_async(&self) -> &leasehold_core::register::Registers<T> {
        &self.inner
    }

    /// Returns the prefix.
    pub fn prefix(&self) -> &str {
        self.inner.prefix()
    }

    macros::method! {
        /// Reads all the registers.
        list() => RegisterMap<T>
    }

    /// Returns an iterator that yields all the registers, then batches of their changes; see
    /// [`Registers::watch`](crate::register::Registers::watch). This call doesn't block, but
    /// iterating does.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn watch(&self) -> Result<RegisterMapStream<T>, Error>
    where
        T: Clone,
    {
        self.inner.watch().map(From::from)
    }
}

impl<T> From<leasehold_core::register::Registers<T>> for Registers<T> {
    fn from(inner: leasehold_core::register::Registers<T>) -> Self {
        Self { inner }
    }
}

impl<T> Clone for Registers<T> {
    fn clone(&self) -> Self {
        self.inner.clone().into()
    }
}

impl<T> fmt::Debug for Registers<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// An iterator over the changes to the registers under a prefix; see [`Registers::watch`].
///
/// The iterator blocks until the next batch is available. It ends when the coordinator shuts down.
///
/// # Panics
/// `next` panics if called from async code; see the [module docs](crate::blocking#panics).
#[must_use = "iterators do nothing unless consumed"]
pub struct RegisterMapStream<T = Bytes> {
    inner: leasehold_core::register::RegisterMapStream<T>,
}

impl<T: Clone> RegisterMapStream<T> {
    /// Returns the prefix being watched.
    pub fn prefix(&self) -> &str {
        self.inner.prefix()
    }

    /// Returns the registers as of the last batch that the iterator yielded.
    pub fn current(&self) -> &RegisterMap<T> {
        self.inner.current()
    }

    /// Waits up to `timeout` for the next batch.
    ///
    /// Returns `Ok(None)` if the timeout expires. Timing out never causes you to miss a change.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Closed`](crate::ErrorKind::Closed) if the stream has ended.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn next_for(&mut self, timeout: Duration) -> Result<Option<Vec<RegisterEvent<T>>>, Error> {
        next_for(self.inner.next(), timeout).map_err(|error| error.with_name(self.prefix()))
    }

    /// Converts to the async type.
    pub fn into_async(self) -> leasehold_core::register::RegisterMapStream<T> {
        self.inner
    }
}

impl<T> From<leasehold_core::register::RegisterMapStream<T>> for RegisterMapStream<T> {
    fn from(inner: leasehold_core::register::RegisterMapStream<T>) -> Self {
        Self { inner }
    }
}

impl<T: Clone> Iterator for RegisterMapStream<T> {
    type Item = Vec<RegisterEvent<T>>;

    #[track_caller]
    fn next(&mut self) -> Option<Self::Item> {
        wait(self.inner.next())
    }
}

impl<T: Clone> FusedIterator for RegisterMapStream<T> {}

impl<T> fmt::Debug for RegisterMapStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
