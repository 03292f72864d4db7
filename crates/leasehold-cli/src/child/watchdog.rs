//! A helper process that kills the command if this process is killed.
//!
//! # Implementation
//!
//! 1. The watchdog runs this program and reads from a pipe. Only its parent has the write end.
//! 2. When the parent exits for any reason, the pipe closes. The watchdog then kills the process
//!    group named in the pipe.
//! 3. The watchdog has its own process group, so it gets no signals meant for the parent or
//!    command.
//! 4. If the command exits first, the parent kills the watchdog.
//! 5. The [launch](super::launch) module covers the time before the watchdog knows the group.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use super::launch::own_program;
use crate::args::WATCHDOG_ARG;
use crate::exit::{CliError, CliResult, Exit};

/// The parent's handle to the watchdog.
pub(super) struct Watchdog {
    process: Child,
}

impl Watchdog {
    /// Starts a watchdog without a group to kill yet.
    pub(super) fn spawn() -> Result<Self, CliError> {
        let process = own_program().and_then(|program| {
            Command::new(program)
                .arg(WATCHDOG_ARG)
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
        });
        let process = process.map_err(|error| CliError::os("cannot start the watchdog process", error))?;
        Ok(Self { process })
    }

    /// Makes the watchdog kill `group` when this process dies.
    pub(super) fn watch(&mut self, group: Pid) -> io::Result<()> {
        match &mut self.process.stdin {
            Some(pipe) => writeln!(pipe, "{}", group.as_raw_nonzero()),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Kill the watchdog before the pipe closes, so the group survives. This fails only if the
        // watchdog has exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the watchdog: reads a process group id until stdin closes, then kills the group.
pub(crate) fn run_watchdog() -> CliResult {
    let mut input = String::new();
    io::stdin()
        .read_to_string(&mut input)
        .map_err(|error| CliError::os("cannot read the standard input", error))?;
    if let Some(group) = input.trim().parse().ok().and_then(Pid::from_raw) {
        // The group may have just exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
    Ok(Exit::SUCCESS)
}
