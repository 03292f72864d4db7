//! What a backend reports while it follows the registers under a prefix.

use std::time::Duration;

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::session::VersionedValue;

/// The registers that a call to
/// [`Session::follow_registers`](crate::backend::Session::follow_registers) is about.
#[derive(Debug, Clone, Copy)]
pub struct Followed<'a> {
    /// Their kind, which is not [hashed](KeyKind::is_hashed).
    pub kind: KeyKind,
    /// The start of their [last segments](KeyPath::last_segment).
    pub prefix: &'a str,
    /// `false` if the caller only wants the first report, so that you don't need a watch.
    pub wants_changes: bool,
}

/// A register and its content, which is `None` if the register doesn't exist. An error concerns
/// only this register.
pub type RegisterRead = (KeyPath, Result<Option<VersionedValue>, BackendError>);

/// A report from [`Session::follow_registers`](crate::backend::Session::follow_registers). It may
/// repeat contents that were reported before.
#[derive(Debug)]
pub enum RegisterReport {
    /// Every register under the prefix. Any that isn't listed no longer exists.
    All(Vec<RegisterRead>),
    /// Some of the registers, oldest change first. The rest stay as they were last reported.
    Partial(Vec<RegisterRead>),
}

/// Receives a backend's reports. It never blocks.
pub type ReportRegisters<'a> = &'a mut (dyn FnMut(RegisterReport) + Send);

/// Returns how long to wait between two checks of the followed registers, if each check makes the
/// service read `bytes` of values.
///
/// This is half the TTL, unless the service would then read more than a megabyte per second.
pub fn check_interval(ttl: Duration, bytes: usize) -> Duration {
    // The upper limit keeps the arithmetic on instants from overflowing.
    (ttl / 2).min(Duration::from_hours(1)).max(time_to_read(bytes))
}

/// Returns how long it takes to read `bytes` at a megabyte per second.
pub(crate) fn time_to_read(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}
