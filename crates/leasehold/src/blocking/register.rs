//! The blocking register.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use leasehold_core::register::{Updated, VersionedValue};
use leasehold_core::{Held, IntoValue};

use super::macros;

/// The blocking version of [`Register`](crate::Register).
pub struct Register<T = Bytes> {
    inner: leasehold_core::Register<T>,
}

#[cfg(feature = "serde")]
impl Register {
    /// Converts this handle into one that stores values of type `T` as JSON; see
    /// [`json`](crate::Register::json).
    pub fn json<T: serde::Serialize + serde::de::DeserializeOwned>(self) -> Register<T> {
        self.inner.json().into()
    }
}

impl<T> Register<T> {
    /// Returns the async handle.
    pub fn as_async(&self) -> &leasehold_core::Register<T> {
        &self.inner
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::method! {
        /// Returns the value and its version, or `None` if the register was never written or has
        /// been deleted.
        read() => Option<VersionedValue<T>>
    }

    macros::method! {
        /// Writes unconditionally and returns the new version.
        write(value: impl IntoValue<T>) => u64
    }

    macros::method! {
        /// Writes `value` only if the lock that `held` refers to is still held.
        write_held(held: &Held, value: impl IntoValue<T>) => u64
    }

    macros::method! {
        /// Writes `value` if the current version is `version`, and fails with `Conflict` otherwise.
        compare_and_set(version: u64, value: impl IntoValue<T>) => u64
    }

    macros::method! {
        /// Writes `value` only if the current version is `version` and the lock that `held` refers
        /// to is still held.
        compare_and_set_held(held: &Held, version: u64, value: impl IntoValue<T>) => u64
    }

    macros::method! {
        /// Replaces the value with the result of `compute`, retrying if there is a concurrent
        /// write.
        update(compute: impl FnMut(Option<VersionedValue<T>>) -> Option<T>) => Updated<T>
    }

    macros::method! {
        /// Like [`Register::update`], but fails with `Conflict` if concurrent writes are still
        /// forcing retries after `timeout`.
        update_for(timeout: Duration, compute: impl FnMut(Option<VersionedValue<T>>) -> Option<T>) => Updated<T>
    }

    macros::method! {
        /// Waits until the version differs from `version`, then returns the current value.
        changed(version: u64) => Option<VersionedValue<T>>
    }

    macros::method! {
        /// Deletes the register; see [`Register::delete`](crate::Register::delete).
        delete() => bool
    }

    macros::method! {
        /// Deletes the register if its version is `version`, and fails with `Conflict` otherwise.
        compare_and_delete(version: u64) => ()
    }
}

impl<T> From<leasehold_core::Register<T>> for Register<T> {
    fn from(inner: leasehold_core::Register<T>) -> Self {
        Self { inner }
    }
}

impl<T> Clone for Register<T> {
    fn clone(&self) -> Self {
        self.inner.clone().into()
    }
}

impl<T> fmt::Debug for Register<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
