use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use super::error::{StartError, run};
use super::options::{ServerOptions, ServerTls};
use super::ports::Port;

/// The reserved ports of a server.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) client: Port,
    /// The ports for traffic between servers.
    pub(super) peers: Vec<Port>,
    pub(super) tls: Option<Port>,
}

/// The port and directories assigned to a server.
#[derive(Debug)]
pub struct LaunchContext {
    pub(super) options: ServerOptions,
    /// The ports of all servers that start together.
    pub(super) members: Arc<[Ports]>,
    /// The index of this server in `members`.
    pub(super) index: usize,
    pub(super) dir: PathBuf,
}

impl LaunchContext {
    /// Returns the port on 127.0.0.1 that the server must listen on.
    pub fn port(&self) -> u16 {
        self.ports().client.number()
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
        run(command).map_err(StartError::io(format!("cannot run {}", command.get_program().display())))
    }

    pub(super) fn ports(&self) -> &Ports {
        &self.members[self.index]
    }

    pub(super) fn tls(&self) -> Option<(&ServerTls, &Port)> {
        self.options.tls.as_ref().zip(self.ports().tls.as_ref())
    }

    pub(super) fn create_data_dir(&self) -> Result<PathBuf, StartError> {
        let data = self.data_dir();
        fs::create_dir_all(&data).map_err(StartError::io(format!("cannot create {}", data.display())))?;
        Ok(data)
    }

    /// Writes a file in the server's directory, readable only by its owner, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<String, StartError> {
        let path = self.dir.join(name).display().to_string();
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(StartError::io(format!("cannot write {path}")))?;
        Ok(path)
    }
}
