use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use super::wall_clock::WallClock;
use crate::network::Network;

/// The storage for a server's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Storage {
    /// Memory, which makes syncs fast. Falls back to [`Storage::Disk`] if `/dev/shm` is missing or
    /// too small, as in containers with the default of 64 MB.
    #[default]
    Tmpfs,
    /// A disk, as in production. Use this for benchmarks.
    Disk,
    /// A private in-memory file system of the given size in megabytes, which a test can
    /// [fill](super::fill_disk). Mounting needs root.
    ///
    /// etcd preallocates 64 MB twice, so it needs about 130 MB to start.
    Small(u32),
}

/// Options for starting a server. Unless noted, a fixture ignores options that do not apply.
#[derive(Debug, Clone, Default)]
pub struct ServerOptions {
    pub(crate) storage: Storage,
    pub(crate) program: Option<PathBuf>,
    pub(crate) args: Vec<OsString>,
    pub(crate) env: Vec<(OsString, OsString)>,
    pub(crate) config_lines: Vec<String>,
    pub(crate) tick_time: Option<Duration>,
    pub(crate) container_check_interval: Option<Duration>,
    pub(crate) network: Option<Network>,
    pub(crate) wall_clock: Option<WallClock>,
    pub(crate) tls: Option<ServerTls>,
}

/// The TLS configuration of a server. All values are in PEM format.
#[derive(Debug, Clone)]
pub struct ServerTls {
    pub(crate) certificate: String,
    pub(crate) key: String,
    pub(crate) authorities: String,
    pub(crate) client_certificate_required: bool,
}

impl ServerTls {
    /// Creates a configuration from the server's certificate and key, and the certificate
    /// authorities that verify clients.
    pub fn new(
        certificate: impl Into<String>,
        key: impl Into<String>,
        authorities: impl Into<String>,
    ) -> Self {
        let (certificate, key, authorities) = (certificate.into(), key.into(), authorities.into());
        Self { certificate, key, authorities, client_certificate_required: false }
    }

    /// Makes the server refuse clients without a certificate.
    #[must_use]
    pub fn require_client_certificate(mut self) -> Self {
        self.client_certificate_required = true;
        self
    }
}

impl ServerOptions {
    /// Sets the storage for the server's data.
    #[must_use]
    pub fn storage(mut self, storage: Storage) -> Self {
        self.storage = storage;
        self
    }

    /// Sets the path of `etcd`, `redis-server` or `java`, overriding the environment.
    #[must_use]
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = Some(program.into());
        self
    }

    /// Adds an argument for etcd, Redis or ZooKeeper's JVM. Overrides the fixture's arguments.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Sets a variable in the server's environment.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Adds a configuration line for ZooKeeper or a sentinel. Overrides the fixture's lines.
    #[must_use]
    pub fn config_line(mut self, line: impl Into<String>) -> Self {
        self.config_lines.push(line.into());
        self
    }

    /// Runs each cluster member in the network namespace with the same index.
    ///
    /// Services other than etcd and ZooKeeper fail with
    /// [`StartError::Unsupported`](super::StartError::Unsupported).
    #[must_use]
    pub fn network(mut self, network: &Network) -> Self {
        self.network = Some(network.clone());
        self
    }

    /// Makes Redis or ZooKeeper read the time from `clock`.
    ///
    /// etcd fails with [`StartError::Unsupported`](super::StartError::Unsupported).
    #[must_use]
    pub fn wall_clock(mut self, clock: &WallClock) -> Self {
        self.wall_clock = Some(clock.clone());
        self
    }

    /// Returns the network set by [`network`](Self::network).
    pub fn configured_network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Returns the clock set by [`wall_clock`](Self::wall_clock).
    pub fn configured_wall_clock(&self) -> Option<&WallClock> {
        self.wall_clock.as_ref()
    }

    /// Opens an additional, TLS-only port on etcd, Redis or ZooKeeper. The fixture itself uses the
    /// plain port. See [`Server::tls_endpoint`](super::Server::tls_endpoint).
    #[must_use]
    pub fn tls(mut self, tls: ServerTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets ZooKeeper's tick (default: 500 ms). Sessions expire at multiples of the tick.
    #[must_use]
    pub fn tick_time(mut self, tick: Duration) -> Self {
        self.tick_time = Some(tick);
        self
    }

    /// Sets how often ZooKeeper deletes empty container nodes (default: 60 s).
    #[must_use]
    pub fn container_check_interval(mut self, interval: Duration) -> Self {
        self.container_check_interval = Some(interval);
        self
    }
}
