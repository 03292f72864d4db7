//! Errors for servers that speak etcd's protocol but cannot support locks.
//!
//! A new session tests the server's behaviour rather than its version, because the version can be
//! emulated and the session may not have permission to read it. `doctor` derives the same errors
//! from a server's status.

use leasehold_core::backend::{BackendError, BackendErrorKind};

/// The first etcd version that can compare a range of keys in a transaction.
pub(crate) const MIN_RANGE_COMPARISON_VERSION: (u32, u32, u32) = (3, 3, 0);

/// Returns the error for etcd versions before 3.3, which compare only the first key of a range and
/// therefore see every queue as empty.
pub(crate) fn no_range_comparisons_error(server: &str) -> BackendError {
    let message = format!(
        "{server} ignores ranges in comparisons, as etcd does before 3.3, and would grant a lock \
         that is already held"
    );
    unsupported(message, "use etcd 3.4.23 or later")
}

/// Returns the error for a server like kine, which implements only what Kubernetes needs.
pub(crate) fn no_leases_error(server: &str) -> BackendError {
    let message = format!("{server} only emulates etcd, as kine does, and has no real leases");
    unsupported(message, "use a real etcd, or kubernetes:// with the API server in front of kine, as in k3s")
}

fn unsupported(message: String, remedy: &str) -> BackendError {
    let kind = BackendErrorKind::Unsupported;
    BackendError::new(kind, message).with_remedy(kind, remedy)
}
