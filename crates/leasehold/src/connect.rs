//! Functions that connect to a built-in backend from a URL.

use leasehold_core::{Coordinator, CoordinatorBuilder, Error};

use crate::connector::Connector;

/// Connects to the service at `url`. Fails if the service cannot be reached.
///
/// | URL | Service |
/// |---|---|
/// | `memory://`, `memory://NAME/NAMESPACE` | in-process; equal names share a service |
/// | `sqlite:///PATH`, `sqlite://RELATIVE/PATH` | a file, for the processes of one machine |
/// | `etcd://HOST:PORT,HOST:PORT/NAMESPACE` | an etcd cluster |
/// | `zookeeper://HOST:PORT,HOST:PORT/NAMESPACE` | a ZooKeeper ensemble |
/// | `redis://HOST:PORT/NAMESPACE` | a Redis server; also `valkey://` |
/// | `redis://HOST:PORT/3/NAMESPACE` | database 3 of a Redis server |
/// | `redis+sentinel://HOST:PORT,HOST:PORT/MASTER/NAMESPACE` | `MASTER`, through these sentinels |
/// | `redis+cluster://HOST:PORT,HOST:PORT/NAMESPACE` | a Redis cluster, through these nodes |
/// | `postgres://USER@HOST:PORT/DATABASE/NAMESPACE` | a PostgreSQL database, as for `psql` |
/// | `kubernetes://KUBERNETES-NAMESPACE/NAMESPACE` | the Leases of a Kubernetes cluster |
///
/// Each service needs its Cargo feature: `memory`, `sqlite`, `etcd`, `zookeeper`, `redis`,
/// `postgres` or `kubernetes`. The TLS schemes are `etcds` (feature `etcd-tls`), `zookeepers`
/// (`zookeeper-tls`), and `rediss`, `rediss+sentinel` and `rediss+cluster` (`redis-tls`).
/// PostgreSQL has the option `sslmode` instead (`postgres-tls`).
///
/// Options follow a `?` and are separated by `&`. The defaults are:
///
/// * All services: `ttl=15s`, `connect_timeout=5s`, `request_timeout=5s`, `epoch=0`,
///   [`read_only=false`](CoordinatorBuilder::read_only),
///   [`include_children=false`](CoordinatorBuilder::include_children), and no
///   [`recovery_dir`](CoordinatorBuilder::recovery_dir).
/// * SQLite: `namespace=leasehold`; see [`sqlite`](crate::sqlite).
/// * Kubernetes: `kubeconfig` and `context`, with the defaults of `kubectl`.
/// * etcd and ZooKeeper: no `root`. A [root](crate::guide::migrating#roots) is etcd's key prefix or
///   ZooKeeper's chroot. `etcd://HOST/prod?root=/` uses the keys that begin with `/prod/`.
/// * ZooKeeper: `tick=2s`, the ensemble's `tickTime`.
/// * Redis: `accept_eviction=false`. Set `true` to accept a server that may evict lock keys.
/// * Redis: `replicas=0`. With `replicas=N`, a grant or a register write is reported only when N
///   Redis replicas have it.
/// * PostgreSQL: `synchronous_replicas=false`, `create_schema=true`, and the options and `PG…`
///   variables of `psql`; see the module [`postgres`](crate::postgres).
///
/// # Users, passwords and certificates
///
/// The user and password go before the hosts, percent-encoded: `etcd://me:pass%40word@host`. URLs
/// are visible in command lines and configuration files, so prefer an option for the password.
///
/// | Option | Meaning |
/// |---|---|
/// | `password_file=PATH` | the file with the password; a trailing line feed is ignored |
/// | `password_env=NAME` | the environment variable with the password |
/// | `tls_ca=PATH` | the certificate authorities to trust instead of the system's |
/// | `tls_pin=PATH` | the servers' own certificates, instead of authorities; not for ZooKeeper |
/// | `tls_cert=PATH`, `tls_key=PATH` | the client certificate followed by its chain, and its key |
/// | `tls_server_name=NAME` | the name to verify instead of the host; not for ZooKeeper |
///
/// Files are read by this call, and [again](crate::guide::security#rotation) for each new
/// connection. Certificates and keys are PEM. leasehold never prints a password in `Debug` output,
/// errors or logs.
///
/// * etcd: the user is an etcd user. Without a user, a server that requires client certificates
///   uses the certificate's common name.
/// * ZooKeeper: the user authenticates with the digest scheme, or with SASL DIGEST-MD5 if the URL
///   has `auth=sasl` (feature `zookeeper-sasl`). New nodes inherit the namespace's ACL, for a user
///   without `world`. Instead, `share=SCHEME:ID` (repeatable) gives access to another user, and
///   `share=everybody` to all clients.
/// * Redis: the user is an ACL user. `redis://:password@host` uses the default user. Sentinels have
///   separate credentials: `sentinel_user`, and `sentinel_password`, `sentinel_password_file` or
///   `sentinel_password_env`.
/// * PostgreSQL: the user is a role. `sslrootcert`, `sslcert` and `sslkey` replace the `tls_`
///   options.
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
