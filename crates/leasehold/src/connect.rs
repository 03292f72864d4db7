//! Functions that connect to a built-in backend from a URL.

use leasehold_core::{Coordinator, CoordinatorBuilder, Error};

use crate::connector::Connector;

/// Connects to the service at `url`. Fails if the service cannot be reached.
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
/// Each service needs its Cargo feature. The guide lists the
/// [options of all services](crate::guide::urls), such as `?ttl=15s`.
///
/// For third-party backends, use a [`Connector`].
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
/// * [`UnknownScheme`](crate::ErrorKind::UnknownScheme), with a list of the known schemes.
/// * [`FeatureNotEnabled`](crate::ErrorKind::FeatureNotEnabled) if the URL needs a disabled
///   feature.
/// * The errors of [`CoordinatorBuilder::connect`].
///
/// # Cancel safety
/// Same as [`CoordinatorBuilder::connect`].
pub async fn connect(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    builder(url)?.connect().await
}

/// Returns a coordinator immediately and connects in the background, with retries.
///
/// Acquisitions wait for the connection.
///
/// # Errors
/// The URL errors of [`connect`], and the errors of [`CoordinatorBuilder::connect_lazy`].
pub fn connect_lazy(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    builder(url)?.connect_lazy()
}

/// Returns a builder configured from `url`, so that you can set further options.
///
/// # Errors
/// The URL errors of [`connect`].
pub fn builder(url: impl AsRef<str>) -> Result<CoordinatorBuilder, Error> {
    Connector::new().builder(url)
}
