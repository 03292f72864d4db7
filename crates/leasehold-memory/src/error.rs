//! Service and network errors.

use leasehold_core::backend::{BackendError, BackendErrorKind};

use crate::connection::fault::Operation;

/// Returns the error for a request that was not delivered, or was temporarily rejected.
pub(crate) fn unavailable(operation: Operation) -> BackendError {
    BackendError::new(
        BackendErrorKind::Unavailable,
        format!("{operation}: the memory service is not reachable"),
    )
}

/// Returns the error for a permanent rejection.
pub(crate) fn denied(operation: Operation) -> BackendError {
    BackendError::new(
        BackendErrorKind::PermissionDenied,
        format!("{operation}: the memory service denied the request"),
    )
}

/// Returns the error for a request with an unknown outcome.
pub(crate) fn indeterminate(operation: Operation) -> BackendError {
    BackendError::new(
        BackendErrorKind::Indeterminate,
        format!("{operation}: no reply from the memory service"),
    )
}

pub(crate) fn session_lost() -> BackendError {
    BackendError::new(BackendErrorKind::SessionLost, "the session has ended")
}
