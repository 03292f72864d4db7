use std::io;
use std::process::Command;
use std::time::Duration;

/// An error from starting a server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A required program or file is not installed.
    #[error(
        "{what} is not installed (looked for {looked_for}): install the Debian package `{package}`, or set {variable}"
    )]
    Missing {
        /// The name of the missing software.
        what: &'static str,
        /// The path or program name that was not found.
        looked_for: String,
        /// The package to install.
        package: &'static str,
        /// The environment variable that points to a copy elsewhere.
        variable: &'static str,
    },
    /// Another process bound a reserved port before the server did.
    #[error("{what}: its address was in use {attempts} times in a row; the last log lines:\n{log}")]
    AddressInUse {
        /// The name and address of the server.
        what: String,
        /// The number of attempts, each with different ports.
        attempts: usize,
        /// The last lines of the server's log.
        log: String,
    },
    /// The server exited before it was ready.
    #[error("{what} ended while starting; its last log lines:\n{log}")]
    Exited {
        /// The name and address of the server.
        what: String,
        /// The last lines of the server's log.
        log: String,
    },
    /// The server is running but was not ready in time.
    #[error("{what} was not ready within {within:?}; its last log lines:\n{log}")]
    NotReady {
        /// The name and address of the server.
        what: String,
        /// The timeout.
        within: Duration,
        /// The last lines of the server's log.
        log: String,
    },
    /// The service does not support a requested option.
    #[error("{what} cannot be started with these options: {why}")]
    Unsupported {
        /// The name of the service.
        what: &'static str,
        /// The reason.
        why: &'static str,
    },
    /// An I/O operation failed.
    #[error("{what}")]
    Io {
        /// A description of the failed operation.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl StartError {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// Fails the test with this error and its source.
    pub(crate) fn panic(&self) -> ! {
        match std::error::Error::source(self) {
            Some(source) => panic!("{self}: {source}"),
            None => panic!("{self}"),
        }
    }
}

/// Runs a command to its end. After a failure, the error includes the command's standard error.
pub(super) fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())))
}
