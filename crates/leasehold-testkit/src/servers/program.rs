use std::path::PathBuf;
use std::process::Command;

use super::context::LaunchContext;
use super::error::StartError;
use super::server::kind::ServerKind;
use super::server::{Package, Server};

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
    const STOP_SIGNAL: &'static str = P::STOP_SIGNAL;
    const SUPPORTS_TLS: bool = false;

    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let own = P::command(context)?;
        let mut command =
            Command::new(context.options.program.as_deref().unwrap_or(own.get_program().as_ref()));
        command.args(own.get_args()).args(&context.options.args);
        command.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Ok(command)
    }

    async fn is_serving(endpoint: &str) -> bool {
        P::is_serving(endpoint).await
    }
}
