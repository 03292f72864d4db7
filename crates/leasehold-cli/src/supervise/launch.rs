//! The launcher, an instance of this program that replaces itself with the command.
//!
//! # Implementation
//!
//! 1. The launcher asks the kernel to send it SIGKILL when its parent, the
//!    [watchdog](super::watchdog), exits. This way the first process dies even if leasehold and the
//!    watchdog are killed at the same time. The setting survives `exec`. The kernel tracks the
//!    spawning thread, which is the main thread.
//! 2. The parent may have exited before step 1, so the launcher then checks its parent's id.
//! 3. The launcher unblocks all signals, because it inherits the watchdog's mask, which blocks
//!    them.
//!
//! Steps 1 and 2 need Linux.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use leasehold_core::backend::quoted;
use nix::sys::signal::SigSet;

use crate::exit::{CliError, CliResult, Exit, NOT_EXECUTABLE, NOT_FOUND};
use crate::output::shell_word;

/// Internal argument that starts this program as the launcher of a command.
pub(crate) const LAUNCH_ARG: &str = "__launch";

/// Returns a `Command` that starts this program again.
pub(super) fn own_command() -> io::Result<Command> {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        // On Linux, finding our own executable requires `/proc`.
        Err(error) => return std::env::args_os().next().map(Command::new).ok_or(error),
    };

    // An upgrade may have replaced the file.
    let file = if program.exists() { &program } else { Path::new("/proc/self/exe") };
    let mut command = Command::new(file);

    let is_loader = program.file_name().is_some_and(|name| name.as_bytes().starts_with(b"ld"));
    if is_loader {
        // If we were started as `ld.so OPTIONS leasehold`, the executable is the loader, which
        // hides its own arguments from us.
        let line = fs::read("/proc/self/cmdline").unwrap_or_default();
        let words: Vec<_> = line.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
        let hidden_end = words.len().saturating_sub(std::env::args_os().len());
        command.args(words.iter().take(hidden_end).skip(1));
    }
    Ok(command)
}

/// Returns a `Command` that runs `command` through the launcher.
pub(super) fn command(command: &[OsString]) -> io::Result<Command> {
    let mut launch = own_command()?;
    launch.arg(LAUNCH_ARG).arg(std::process::id().to_string()).args(command);
    Ok(launch)
}

/// Runs the launcher. The arguments are the parent's process id, followed by the command.
pub(crate) fn launch(mut arguments: impl Iterator<Item = OsString>) -> CliResult {
    let parent = arguments.next().and_then(|id| id.to_str()?.parse().ok());
    let program = arguments.next().ok_or_else(|| CliError::usage("no command was specified"))?;

    let is_parent_alive = exit_with_parent(parent)?;
    if !is_parent_alive {
        return Ok(Exit::SUCCESS);
    }

    SigSet::empty().thread_set_mask().map_err(|error| CliError::os("cannot unblock signals", error))?;
    let error = Command::new(&program).args(arguments).exec();

    let status = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    let reason = explain_exec_error(&program, &error);
    Err(CliError::new(status, format!("cannot run {}: {reason}", program.display())))
}

/// Returns the system's error, with a hint where the error alone would mislead.
fn explain_exec_error(program: &OsStr, error: &io::Error) -> String {
    let path = Path::new(program);
    let text = program.to_string_lossy();
    if text.contains('/') && path.is_dir() {
        return "it is a directory".into();
    }
    if error.kind() != io::ErrorKind::NotFound {
        return error.to_string();
    }

    // The file exists, so it must be its interpreter that is missing.
    if let Some(file) = find_executable(&text) {
        let content = fs::read(file).unwrap_or_default();
        let Some(script) = content.strip_prefix(b"#!") else {
            return format!("the loader or interpreter that it needs cannot be run on this machine: {error}");
        };

        let line = script.split(|byte| *byte == b'\n').next().unwrap_or_default();
        return format!(
            "the interpreter on its first line cannot be run: {}",
            quoted(&String::from_utf8_lossy(line))
        );
    }

    if path.is_file() {
        let word = shell_word(&format!("./{text}"));
        return format!("command not found; to run the file in this directory, use {word}");
    }

    // This could be a file name with spaces rather than a command line, so the hint is phrased
    // conditionally.
    if text.contains(' ') {
        let quoted = shell_word(&text);
        return format!(
            "{error}; if this is a command line rather than a file name, run it in a shell: sh -c {quoted}"
        );
    }

    error.to_string()
}

/// Finds the executable for `program`, which is either a path or a name to look up in `PATH`.
pub(crate) fn find_executable(program: &str) -> Option<PathBuf> {
    // `exec` has the same default.
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let folders = if program.contains('/') { OsString::new() } else { path };

    std::env::split_paths(&folders)
        .map(|folder| folder.join(program))
        .find(|file| file.is_file() && rustix::fs::access(file, rustix::fs::Access::EXEC_OK).is_ok())
}

/// Makes this process die with its parent. Returns `false` if the parent has already exited.
#[cfg(target_os = "linux")]
fn exit_with_parent(parent: Option<i32>) -> Result<bool, CliError> {
    use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| CliError::os("cannot bind the command to this process", error))?;
    Ok(getppid().map(Pid::as_raw_pid) == parent)
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "as on Linux")]
fn exit_with_parent(_parent: Option<i32>) -> Result<bool, CliError> {
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_and_permission_denied_exec_errors_get_no_hint() {
        for kind in [io::ErrorKind::ExecutableFileBusy, io::ErrorKind::PermissionDenied] {
            for program in ["/bin/sh", "Cargo.toml", "a & b"] {
                assert_eq!(explain_exec_error(program.as_ref(), &kind.into()), kind.to_string());
            }
        }
    }
}
