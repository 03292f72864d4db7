//! The leader's guard.

use bytes::Bytes;

use crate::client::coordinator::HeldGuard;
use crate::client::guard::guard_methods;
use crate::engine::hold_task::EntryPatch;
use crate::error::{Error, ReleaseError};

/// The leadership of an [`Election`](crate::Election). Owned: it can be kept anywhere and moved to other tasks.
///
/// Dropping it resigns in the background, without waiting and without a word whether it went well;
/// [`Leadership::resign`] waits and reports. The backstop of both is the TTL. What a leader knows of its leadership are the methods
/// of [`Held`](crate::Held).
#[must_use = "a leadership that is dropped at once is resigned at once"]
pub struct Leadership {
    inner: HeldGuard,
}

guard_methods!(Leadership);

impl Leadership {
    pub(super) fn new(inner: HeldGuard) -> Self {
        Self { inner }
    }

    /// Publishes another value; leadership and token stay.
    ///
    /// Values that are proclaimed at the same time are published one after the other, in the order in which the futures were
    /// first polled. While the service cannot be reached it waits on, as long as the leadership lasts.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the leadership is over; then the value may have been published in its last moments.
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the value is larger than the service takes,
    /// [`Unsupported`](crate::ErrorKind::Unsupported) at a path in Curator's [layout](crate::Coordinator::at), and other refusals: the leadership goes on with the value that it had.
    ///
    /// # Cancel safety
    /// Once polled, the value is published whether or not the future is, unless the leadership ends first.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let change = EntryPatch { payload: Some(value.into()), ..EntryPatch::default() };
        self.inner.change("proclaim", change).await
    }

    /// Gives the leadership up and waits for the service to confirm that: the next candidate leads. The same as
    /// [`Leadership::release`].
    ///
    /// # Errors
    /// [`ReleaseError::Lost`] if it was lost before; [`ReleaseError::Unknown`] if the service did not confirm the
    /// resignation within the request time-out (it goes on in the background).
    ///
    /// # Cancel safety
    /// Once polled, the resignation goes on whether or not the future is.
    pub async fn resign(self) -> Result<(), ReleaseError> {
        self.release().await
    }
}
