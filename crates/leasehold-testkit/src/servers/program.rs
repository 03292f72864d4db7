use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::error::StartError;
use super::options::ServerOptions;
use super::ports::Port;
use super::server::kind::ServerKind;
use super::server::{Package, Server};
use super::storage;
use super::watchdog::CommandLine;

/// A custom server program, for the test services of third-party backends.
///
/// ```no_run
/// use std::io;
/// use std::process::Command;
/// use leasehold_testkit::servers::{
///     LaunchContext, Program, ProgramServer, ServerOptions, StartError, find_program,
/// };
///
/// #[derive(Debug)]
/// struct Mine;
///
/// impl Program for Mine {
///     const NAME: &'static str = "mine";
///
///     fn command(context: &LaunchContext) -> Result<Command, StartError> {
///         let program = find_program("Mine", "mine-server", "MINE_BIN", "mined")?;
///         let mut command = Command::new(program);
///         command.arg("--port").arg(context.port().to_string());
///         command.arg("--dir").arg(context.data_dir());
///         Ok(command)
///     }
///
///     async fn is_serving(endpoint: &str) -> bool {
///         tokio::net::TcpStream::connect(endpoint).await.is_ok() // better: send a request
///     }
/// }
///
/// # async fn test() {
/// let server = ProgramServer::<Mine>::start(ServerOptions::default()).await;
/// server.kill().await;
/// server.restart().await; // the same data, the same port
/// # }
/// ```
pub trait Program: Send + Sync + 'static {
    /// The name of the server in errors and file names.
    const NAME: &'static str;

    /// The signal that stops the server as abruptly as possible.
    ///
    /// `KILL` reaches only the first process, so a multi-process server may need another signal.
    /// The server must handle this signal itself, because `INT` and `QUIT` are otherwise ignored. A
    /// server that still runs after ten seconds is killed.
    const STOP_SIGNAL: &'static str = "KILL";

    /// Prepares the server's directory and returns the command that runs the server in the
    /// foreground.
    ///
    /// Called once per server. A restart runs the same command with the same data.
    ///
    /// # Errors
    /// Returns an error if the preparation fails, which fails the start.
    fn command(context: &LaunchContext) -> Result<Command, StartError>;

    /// Returns `true` if the server at `host:port` is ready to serve clients.
    fn is_serving(endpoint: &str) -> impl Future<Output = bool> + Send;
}

/// The port and directories assigned to a server.
#[derive(Debug)]
pub struct LaunchContext {
    port: u16,
    dir: PathBuf,
}

impl LaunchContext {
    /// Returns the port on 127.0.0.1 that the server must listen on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the data directory, which does not exist yet. It is removed with the server.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the parent of the data directory, for any further files. The file `log` in this
    /// directory receives the server's standard output and error.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Runs a command that prepares the directory, and waits for its exit.
    ///
    /// # Errors
    /// Fails if the command cannot start or exits with an error. Includes its standard error.
    pub fn prepare(&self, command: &mut Command) -> Result<(), StartError> {
        let what = format!("cannot run {}", command.get_program().display());
        let output = command.output().map_err(StartError::io(what.clone()))?;
        if output.status.success() {
            return Ok(());
        }
        let output_text = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(StartError::io(what)(io::Error::other(format!("{}: {output_text}", output.status))))
    }
}

/// Returns the path of the program named by the environment `variable`, or else by `usual`. A name
/// without a slash is looked up in `PATH`.
///
/// # Errors
/// Returns [`StartError::Missing`], which names the package to install. Tests are never skipped.
pub fn find_program(
    what: &'static str,
    package: &'static str,
    variable: &'static str,
    usual: &str,
) -> Result<PathBuf, StartError> {
    Package { what, package, variable }.program(None, usual)
}

/// The [`Service`](super::Service) type for a [`Program`].
#[derive(Debug)]
pub struct ProgramService<P>(P);

/// A single server of a custom program.
pub type ProgramServer<P> = Server<ProgramService<P>>;

impl<P: Program> ServerKind for ProgramService<P> {
    const NAME: &'static str = P::NAME;

    async fn launch(options: &ServerOptions, members: usize) -> Result<Vec<Server<Self>>, StartError> {
        let mut servers = Vec::with_capacity(members);
        for _ in 0..members {
            let port = Port::reserve()?;
            let placed = storage::fresh_dir(options.storage, P::NAME)?;
            let context = LaunchContext { port: port.number(), dir: placed.0.clone() };
            let command = match P::command(&context) {
                Ok(command) => command,
                Err(error) => {
                    storage::remove(&placed.0);
                    return Err(error);
                }
            };
            let mut args: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
            args.extend(options.args.iter().cloned());
            let own =
                command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
            let env = own.chain(options.env.iter().cloned()).collect();
            let program = options.program.clone().unwrap_or_else(|| command.get_program().into());
            let line = CommandLine {
                program,
                args,
                env,
                foreign_env_prefix: None,
                stop_signal: P::STOP_SIGNAL,
                network: None,
            };
            servers.push(Server::launch(line, placed, port, Vec::new()).await?);
        }
        Ok(servers)
    }

    async fn is_serving(endpoint: &str) -> bool {
        P::is_serving(endpoint).await
    }

    /// Returns `false`, because custom programs do not form clusters.
    async fn is_leader(_endpoint: &str) -> bool {
        false
    }
}
