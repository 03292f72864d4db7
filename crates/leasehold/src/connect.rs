//! Functions that connect to a built-in backend from a URL.

use leasehold_core::{Coordinator, CoordinatorBuilder, Error};

use crate::connector::Connector;

/// Connects to the service at `url` and returns a [`Coordinator`].
///
/// The URL's scheme selects the backend:
///
/// | Service | Example |
/// |---|---|
/// | [etcd](crate::guide::etcd#url) | `etcd://etcd-1:2379,etcd-2:2379/prod` |
/// | [ZooKeeper](crate::guide::zookeeper#url) | `zookeeper://zk-1:2181,zk-2:2181/prod` |
/// | [PostgreSQL](crate::guide::postgres#url) | `postgres://app@db/shop/prod` |
/// | [Redis](crate::guide::redis#url) | `redis://cache:6379/prod` |
/// | [Kubernetes](crate::guide::kubernetes#url) | `kubernetes://locks/prod` |
/// | [SQLite](crate::guide::sqlite#url) | `sqlite:///var/lib/app/locks.db` |
/// | [in-process](crate::guide::testing#the-in-process-service) | `memory://` |
///
/// You need to enable the Cargo feature for the service you use. The guide lists the [options that
/// all services accept](crate::guide::connecting#options), such as `?ttl=15s`.
///
/// This function fails if the service cannot be reached. Use [`connect_lazy`] to connect in the
/// background instead, or a [`Connector`] to connect to a third-party backend.
///
/// ```
/// # async fn example() -> Result<(), leasehold::Error> {
/// let coordinator = leasehold::connect("memory://").await?;
/// coordinator.mutex("cache/users").with(async |held| {
///     println!("locked, with token {}", held.fencing_token());
/// }).await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
///
/// # Errors
/// * [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the URL is malformed or invalid for the
///   backend.
/// * [`Untrusted`](crate::ErrorKind::Untrusted) if the servers' certificates fail verification.
/// * [`Unauthenticated`](crate::ErrorKind::Unauthenticated) if the servers reject the credentials.
/// * [`PermissionDenied`](crate::ErrorKind::PermissionDenied) if the user has no access to the
///   namespace.
/// * [`UnknownScheme`](crate::ErrorKind::UnknownScheme) if no backend handles the URL's scheme. The
///   message lists the known schemes.
/// * [`FeatureNotEnabled`](crate::ErrorKind::FeatureNotEnabled) if the URL needs a Cargo feature
///   that isn't enabled.
/// * Any error from [`CoordinatorBuilder::connect`].
///
/// # Cancel safety
/// Same as [`CoordinatorBuilder::connect`].
#[doc(alias("CuratorFrameworkFactory", "newClient"))]
pub async fn connect(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    builder(url)?.connect().await
}

/// Returns a coordinator immediately and connects in the background, retrying as needed.
///
/// If you try to acquire a lock before the coordinator has connected, that call waits for the
/// connection.
///
/// # Errors
/// Rejects the same URLs as [`connect`], and returns any error from
/// [`CoordinatorBuilder::connect_lazy`].
pub fn connect_lazy(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    builder(url)?.connect_lazy()
}

/// Returns a builder configured from `url`, so that you can set more options before connecting.
///
/// # Errors
/// Rejects the same URLs as [`connect`].
pub fn builder(url: impl AsRef<str>) -> Result<CoordinatorBuilder, Error> {
    Connector::new().builder(url)
}
