use std::ffi::OsString;
use std::marker::PhantomData;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::Signal;
use tokio::net::TcpStream;

use super::context::{LaunchContext, Ports};
use super::error::StartError;
use super::options::{ServerOptions, Storage};
use super::ports::Port;
use super::storage;
use super::watchdog::Watchdog;
use crate::signals;
use crate::test_timeout::TEST_TIMEOUT;

/// The interval between readiness checks.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout of a check. A paused server accepts connections but never replies.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of port sets to try before giving up.
const PORT_ATTEMPTS: usize = 5;

/// The number of log lines included in an error.
const LOG_LINES: usize = 20;

/// A kind of server: [`Etcd`](super::Etcd), [`Redis`](super::Redis),
/// [`ZooKeeper`](super::ZooKeeper), or a [`Program`](super::Program).
pub trait Service: kind::ServerKind {}

impl<S: kind::ServerKind> Service for S {}

pub(super) mod kind {
    use std::process::Command;

    use super::{LaunchContext, StartError};

    /// The operations that differ between kinds of server.
    pub trait ServerKind: Sized + Send + Sync + 'static {
        /// The name of the server in errors and file names.
        const NAME: &'static str;

        /// `true` if the servers can run in a [`Network`](crate::network::Network).
        const SUPPORTS_NETWORK_NAMESPACES: bool = false;

        /// `true` if the server reads the time through libc, as a
        /// [`WallClock`](crate::servers::WallClock) requires.
        const USES_LIBC_CLOCK: bool = false;

        /// `false` if the server ignores the TLS option.
        const SUPPORTS_TLS: bool = true;

        /// The number of ports for traffic between servers.
        const PEER_PORTS: usize = 0;

        /// The name of the signal that stops the server.
        const STOP_SIGNAL: &'static str = "KILL";

        /// The prefix of inherited variables to remove, because they would change the settings.
        const FOREIGN_ENV_PREFIX: Option<&'static str> = None;

        /// Prepares the server's directory and returns the command that runs the server.
        fn command(context: &LaunchContext) -> Result<Command, StartError>;

        /// Returns `true` if the server at `endpoint` is ready to serve clients.
        fn is_serving(endpoint: &str) -> impl Future<Output = bool> + Send;

        /// Returns `true` if the server reports being the leader of its cluster.
        /// Sentinels and custom programs have no lasting leader.
        fn is_leader(_endpoint: &str) -> impl Future<Output = bool> + Send {
            async { false }
        }
    }
}

/// A server process and its data directory. Both are removed when this value is dropped or the test
/// process dies.
///
/// The methods are test steps, so they panic on I/O errors. For their cancel safety, see [the
/// module](super#cancel-safety).
#[derive(Debug)]
pub struct Server<S> {
    watchdog: Arc<Watchdog>,
    /// Dropped after the watchdog, so the ports stay reserved until the server has exited.
    context: LaunchContext,
    storage: Storage,
    /// The offset in the log file at which the current run begins.
    log_start: AtomicU64,
    service: PhantomData<S>,
}

impl<S: Service> Server<S> {
    /// Starts a server and waits until it is ready.
    ///
    /// # Panics
    /// If the service is not installed, or is not ready within two minutes. The message includes
    /// the package name or the last log lines.
    pub async fn start(options: ServerOptions) -> Self {
        Self::try_start(options).await.unwrap_or_else(|error| error.panic())
    }

    /// Like [`start`](Self::start), but returns an error instead of panicking.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn try_start(options: ServerOptions) -> Result<Self, StartError> {
        let mut servers = start_members(&options, 1).await?;
        Ok(servers.remove(0))
    }

    /// Starts the process without waiting for readiness.
    async fn launch(options: ServerOptions, members: Arc<[Ports]>, index: usize) -> Result<Self, StartError> {
        let (dir, storage) = storage::fresh_dir(options.storage, S::NAME)?;
        let context = LaunchContext { options, members, index, dir };
        let watchdog = S::command(&context).and_then(|server| {
            Watchdog::new(&context, &server, S::STOP_SIGNAL, S::FOREIGN_ENV_PREFIX)
                .map_err(StartError::io("cannot run `sh`"))
        });
        let watchdog = Arc::new(watchdog.inspect_err(|_| storage::remove(&context.dir))?);
        let server = Self { watchdog, context, storage, log_start: AtomicU64::new(0), service: PhantomData };
        server.try_respawn("").await?;
        Ok(server)
    }

    /// Returns the address for clients, `127.0.0.1:<port>`. In a
    /// [`Network`](crate::network::Network), the host is the member's address. Restarts do not
    /// change the address.
    pub fn endpoint(&self) -> String {
        self.ports().client.endpoint()
    }

    /// Returns the address for TLS clients.
    ///
    /// # Panics
    /// If the server was started without TLS.
    pub fn tls_endpoint(&self) -> String {
        self.ports().tls.as_ref().expect("the server was started with TLS").endpoint()
    }

    pub(super) fn ports(&self) -> &Ports {
        self.context.ports()
    }

    /// Returns the storage actually used. See [`Storage::Tmpfs`] for the fallback.
    pub fn storage(&self) -> Storage {
        self.storage
    }

    /// Returns the directory with the server's `data`, `log` and, for ZooKeeper, configuration.
    pub fn dir(&self) -> &Path {
        self.context.dir()
    }

    /// Returns the process id, or `None` if the server was killed.
    pub fn pid(&self) -> Option<u32> {
        self.watchdog.server_pid()
    }

    /// Returns `true` if the process is running or paused.
    pub fn is_running(&self) -> bool {
        self.pid().is_some_and(signals::is_running)
    }

    /// Kills the process with SIGKILL, or with
    /// [`Program::STOP_SIGNAL`](super::Program::STOP_SIGNAL). Waits until the process has exited
    /// and its port refuses connections. The data is kept.
    pub async fn kill(&self) {
        self.expect("kill the process", self.watchdog.kill().await);
    }

    /// Restarts the server with the same data and port, and waits until it is ready. A running
    /// server is killed first.
    ///
    /// A cluster member is ready only with a quorum. If there is no quorum,
    /// [`respawn`](Self::respawn) the other members first.
    pub async fn restart(&self) {
        self.respawn().await;
        self.ready().await;
    }

    /// Like [`restart`](Self::restart), but does not wait until the server is ready.
    pub async fn respawn(&self) {
        self.respawn_with("").await;
    }

    /// Like `respawn`, with an additional argument.
    pub(super) async fn respawn_with(&self, argument: &'static str) {
        self.try_respawn(argument).await.unwrap_or_else(|error| error.panic());
    }

    /// Waits until the server is ready to serve clients.
    pub async fn ready(&self) {
        self.try_ready().await.unwrap_or_else(|error| error.panic());
    }

    /// Waits until the server is ready (`true`) or has exited (`false`).
    pub async fn ready_or_exited(&self) -> bool {
        match self.try_ready().await {
            Ok(()) => true,
            Err(StartError::Exited { .. }) => false,
            Err(error) => error.panic(),
        }
    }

    /// Sends SIGSTOP and waits until the process has stopped. Connections stay open but silent.
    pub fn pause(&self) {
        self.expect("pause", signals::stop(self.pid().expect("the server was not killed")));
    }

    /// Resumes a paused process.
    pub fn resume(&self) {
        self.expect("resume", signals::send(self.pid().expect("the server was not killed"), Signal::CONT));
    }

    /// Returns the server's log since its latest start.
    pub fn log(&self) -> String {
        let log = fs::read(self.dir().join("log")).unwrap_or_default();
        let start = usize::try_from(self.log_start.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        String::from_utf8_lossy(log.get(start..).unwrap_or_default()).into_owned()
    }

    pub(super) async fn is_leader(&self) -> bool {
        self.probe(S::is_leader(&self.endpoint())).await
    }

    pub(super) fn description(&self) -> String {
        format!("{} at {}", S::NAME, self.endpoint())
    }

    /// Fails the test if `action` failed on this server.
    pub(super) fn expect<T>(&self, action: &str, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{}: cannot {action}: {error}", self.description()))
    }

    async fn try_respawn(&self, argument: &'static str) -> Result<(), StartError> {
        let cannot = || StartError::io(format!("cannot start {}", self.description()));
        self.watchdog.kill().await.map_err(cannot())?;
        let log_size = fs::metadata(self.dir().join("log")).map_or(0, |log| log.len());
        self.log_start.store(log_size, Ordering::Relaxed);
        self.watchdog.start(argument).await.map_err(cannot())
    }

    async fn try_ready(&self) -> Result<(), StartError> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !self.is_serving().await {
            // Check the process first: if it has exited, the log read afterwards is complete.
            let running = self.is_running();
            let (what, log) = (self.description(), self.log());
            if log.to_lowercase().contains("address already in use") {
                return Err(StartError::AddressInUse { what, attempts: 1, log: tail(&log) });
            }
            if !running {
                return Err(StartError::Exited { what, log: tail(&log) });
            }
            if Instant::now() > deadline {
                return Err(StartError::NotReady { what, within: TEST_TIMEOUT, log: tail(&log) });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Checks all client ports, because ZooKeeper opens the TLS port after the plain port.
    async fn is_serving(&self) -> bool {
        let secured = async || match &self.ports().tls {
            Some(port) => TcpStream::connect(port.endpoint()).await.is_ok(),
            None => true,
        };
        self.probe(S::is_serving(&self.endpoint())).await && self.probe(secured()).await
    }

    async fn probe(&self, question: impl Future<Output = bool>) -> bool {
        tokio::time::timeout(PROBE_TIMEOUT, question).await.unwrap_or(false)
    }
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

/// Starts servers and waits until they are ready. Retries with new ports if a port was taken.
pub(super) async fn start_members<S: Service>(
    options: &ServerOptions,
    members: usize,
) -> Result<Vec<Server<S>>, StartError> {
    reject_unsupported_options::<S>(options)?;
    let mut attempts = 0;
    loop {
        attempts += 1;
        match start_members_once(options, members).await {
            Err(StartError::AddressInUse { what, log, .. }) if attempts == PORT_ATTEMPTS => {
                return Err(StartError::AddressInUse { what, attempts, log });
            }
            Err(StartError::AddressInUse { .. }) => continue,
            result => return result,
        }
    }
}

/// Rejects options for faults that cannot be injected, because the test would prove nothing.
fn reject_unsupported_options<S: Service>(options: &ServerOptions) -> Result<(), StartError> {
    if options.network.is_some() && !S::SUPPORTS_NETWORK_NAMESPACES {
        return Err(StartError::Unsupported { what: S::NAME, why: "the fixture supports only 127.0.0.1" });
    }
    if options.wall_clock.is_some() && !S::USES_LIBC_CLOCK {
        let why = "the server reads the time directly from the kernel, so its clock cannot be changed";
        return Err(StartError::Unsupported { what: S::NAME, why });
    }
    Ok(())
}

async fn start_members_once<S: Service>(
    options: &ServerOptions,
    members: usize,
) -> Result<Vec<Server<S>>, StartError> {
    let ports = (0..members).map(|member| reserve_ports::<S>(options, member));
    let ports: Arc<[Ports]> = ports.collect::<Result<_, _>>()?;
    let mut servers = Vec::new();
    for member in 0..members {
        servers.push(Server::launch(options.clone(), Arc::clone(&ports), member).await?);
    }
    for server in &servers {
        server.try_ready().await?;
    }
    Ok(servers)
}

fn reserve_ports<S: Service>(options: &ServerOptions, member: usize) -> Result<Ports, StartError> {
    let host = options.network.as_ref().map_or(Ipv4Addr::LOCALHOST, |network| network.address(member));
    Ok(Ports {
        client: Port::reserve_at(host)?,
        peers: (0..S::PEER_PORTS).map(|_| Port::reserve_at(host)).collect::<Result<_, _>>()?,
        tls: (S::SUPPORTS_TLS && options.tls.is_some()).then(Port::reserve).transpose()?,
    })
}

/// Repeats `check` until it succeeds. Panics with its last error after two minutes.
pub(crate) async fn poll_until_ok<T, F>(interval: Duration, check: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(problem) => assert!(Instant::now() < deadline, "after {TEST_TIMEOUT:?}: {problem}"),
        }
        tokio::time::sleep(interval).await;
    }
}

/// A required program, with the package to install and the variable that overrides its path.
pub(super) struct Package {
    pub(super) what: &'static str,
    pub(super) package: &'static str,
    pub(super) variable: &'static str,
}

impl Package {
    /// Returns the path of the program: `chosen`, else the environment variable, else `usual`. A
    /// name without a slash is looked up in `PATH`.
    pub(super) fn program(&self, chosen: Option<&Path>, usual: &str) -> Result<PathBuf, StartError> {
        let wanted = match chosen {
            Some(path) => path.to_owned(),
            None => std::env::var_os(self.variable).unwrap_or_else(|| OsString::from(usual)).into(),
        };
        let found = if wanted.components().count() > 1 {
            Some(wanted.clone()).filter(|path| path.is_file())
        } else {
            let path = std::env::var_os("PATH").unwrap_or_default();
            std::env::split_paths(&path).map(|dir| dir.join(&wanted)).find(|path| path.is_file())
        };
        found.ok_or_else(|| self.missing(wanted.display().to_string()))
    }

    pub(super) fn missing(&self, looked_for: String) -> StartError {
        StartError::Missing { what: self.what, looked_for, package: self.package, variable: self.variable }
    }
}
