//! The leader's guard.

use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::client::local_leaders::Registration;
use crate::engine::hold_task::EntryPatch;
use crate::error::Error;
use crate::recipes::into_value::IntoValue;

/// The leadership of an [`Election`](crate::Election). The guard is owned and can move between
/// tasks.
///
/// Dropping the guard releases the leadership in the background and ignores errors.
/// [`Leadership::release`] waits and reports errors. The TTL is the fallback for both. The guard
/// dereferences to [`Held`](crate::Held).
#[must_use = "dropping the guard releases the leadership immediately"]
pub struct Leadership {
    inner: HeldGuard,
    _registration: Registration,
}

guard_methods!(Leadership);

impl Leadership {
    pub(super) fn new(inner: HeldGuard) -> Self {
        let _registration = inner.coordinator().local_leaders().register(inner.held());
        Self { inner, _registration }
    }

    /// Publishes a new value, keeping the leadership and its token.
    ///
    /// Concurrent calls publish in the order of their first polls. While the service is
    /// unreachable, the call waits as long as the leadership lasts.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if the leadership has ended. The value may have been
    ///   published just before.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    /// - [`Unsupported`](crate::ErrorKind::Unsupported) at a path in Curator's
    ///   [layout](crate::Coordinator::at).
    /// - Any other refusal by the service.
    ///
    /// Except after `Lost`, the leadership continues with the old value.
    ///
    /// # Cancel safety
    /// Once polled, the value is published even if the future is dropped, unless the leadership
    /// ends first.
    pub async fn set_value(&self, value: impl IntoValue) -> Result<(), Error> {
        let change = EntryPatch { payload: Some(value.into_value()), ..EntryPatch::default() };
        self.inner.change("set_value", change).await
    }
}
