//! Messages that mention a client's chroot.

use leasehold_core::backend::{BackendError, BackendErrorKind};
use zookeeper_client::Client;

pub(crate) fn missing_root_error(client: &Client) -> BackendError {
    let kind = BackendErrorKind::InvalidConfig;
    BackendError::new(kind, format!("the root {} does not exist in ZooKeeper", client.path()))
        .with_remedy(kind, "correct the root, or have the administrator create this node")
}

/// Returns the path including the chroot, for use in messages.
pub(crate) fn full_path(client: &Client, path: &str) -> String {
    match (client.path(), path) {
        ("/", path) | (path, "/") => path.to_owned(),
        (root, path) => format!("{root}{path}"),
    }
}
