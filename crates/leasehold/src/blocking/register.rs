//! The blocking register.

use std::time::Duration;

use bytes::Bytes;
use leasehold_core::{Held, Updated, VersionedValue};

use super::twin;

twin::handle! {
    /// The blocking version of [`Register`](crate::Register).
    Register
}

impl Register {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    twin::waits! {
        /// Returns the value and its version, or `None` if the register was never written.
        read() => Option<VersionedValue>
    }

    twin::waits! {
        /// Writes unconditionally and returns the new version.
        write(value: impl Into<Bytes>) => u64
    }

    twin::waits! {
        /// Writes if `held` is still held.
        write_held(held: &Held, value: impl Into<Bytes>) => u64
    }

    twin::waits! {
        /// Writes if the current version is `version`. Otherwise returns `None`.
        compare_and_set(version: u64, value: impl Into<Bytes>) => Option<u64>
    }

    twin::waits! {
        /// Writes if the current version is `version` and `held` is still held.
        compare_and_set_held(held: &Held, version: u64, value: impl Into<Bytes>) => Option<u64>
    }

    twin::waits! {
        /// Replaces the value with the result of `compute`. Retries after a concurrent write.
        update(compute: impl FnMut(Option<VersionedValue>) -> Option<Bytes>) => Updated
    }

    twin::waits! {
        /// Updates like [`Register::update`], but stops retrying after `timeout`.
        update_for(timeout: Duration, compute: impl FnMut(Option<VersionedValue>) -> Option<Bytes>) => Updated
    }

    twin::waits! {
        /// Waits until the version differs from `version`, and returns the current value.
        changed(version: u64) => Option<VersionedValue>
    }
}
