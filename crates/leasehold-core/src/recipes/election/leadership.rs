//! The leader's guard.

use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::client::local_leaders::Registration;
use crate::engine::hold_task::EntryPatch;
use crate::error::Error;
use crate::recipes::into_value::IntoValue;

/// An owned guard held by the leader of an [`Election`](crate::Election).
///
/// The guard dereferences to [`Held`](crate::Held) and can be moved between tasks. Dropping it
/// gives up the leadership in the background and ignores any errors. To wait for the release and
/// see whether it succeeded, call [`Leadership::release`]. In both cases, if the release never
/// reaches the service, the next candidate takes over when the session expires.
#[doc(alias = "Resign")]
#[must_use = "dropping the guard releases the leadership; keep it in a named variable, as `let _ =` drops it too"]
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

    /// Publishes a new value without giving up leadership or changing the fencing token.
    ///
    /// Concurrent calls publish their values in the order in which they were first polled. If the
    /// service is unreachable, the call waits for as long as you remain the leader.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost) if you are no longer the leader. The value may have been
    ///   published just before the leadership ended.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    /// - [`Unsupported`](crate::ErrorKind::Unsupported) if the election uses Curator's
    ///   [layout](crate::Coordinator::at).
    /// - The underlying error if the service rejects the request for any other reason.
    ///
    /// After any error other than `Lost`, you are still the leader and the old value stays in
    /// place.
    ///
    /// # Cancel safety
    /// If you drop the future after it has been polled, the value is still published, unless the
    /// leadership ends first.
    #[doc(alias = "Proclaim")]
    pub async fn set_value(&self, value: impl IntoValue) -> Result<(), Error> {
        let change = EntryPatch { payload: Some(value.into_value()), ..EntryPatch::default() };
        self.inner.change("set_value", change).await
    }
}
