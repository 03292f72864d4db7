//! What the command is before it is the command: a process of our own program, which becomes it.
//!
//! # Implementation
//!
//! The [leash](super::watchdog) can be told of the command's group only once that is there, and we may be killed before it was told. So the process
//! that is to become the command first asks the kernel to be killed with its parent, which holds across `exec`; and since the
//! parent may have ended before it asked, it looks afterwards whether that is still its parent. What the command starts is the leash's
//! to end. The kernel counts the end of the thread that has started us as the end of the parent: that is the main thread.
//!
//! Elsewhere than on Linux the command may go on when we are killed in that moment.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::args::LAUNCH_ARG;
use crate::exit::{CliError, CliResult, Exit, NOT_EXECUTABLE, NOT_FOUND};

/// The file of this program. After an upgrade has replaced it, the old one is left to its processes, by another name.
pub(super) fn own_program() -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    Ok(if program.exists() { program } else { "/proc/self/exe".into() })
}

/// The command, to be started.
pub(super) fn command(command: &[OsString]) -> io::Result<Command> {
    let mut launch = Command::new(own_program()?);
    launch.arg(LAUNCH_ARG).arg(std::process::id().to_string()).args(command);
    Ok(launch)
}

/// The other process: becomes the command that stands in its arguments behind the id of its parent.
pub(crate) fn launch(mut arguments: impl Iterator<Item = OsString>) -> CliResult {
    let parent = arguments.next();
    let program = arguments.next().ok_or_else(|| CliError::usage("no command is given"))?;
    if !exit_with_parent(parent.as_deref().and_then(|id| id.to_str()?.parse().ok()))? {
        return Ok(Exit::SUCCESS);
    }
    let error = Command::new(&program).args(arguments).exec();
    let status = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Err(CliError::new(
        status,
        format!("cannot run {}: {}", program.display(), explain_exec_error(&program, &error)),
    ))
}

/// Why a program cannot be run, which the system's error tells of the program alone.
fn explain_exec_error(program: &OsStr, error: &io::Error) -> String {
    let path = Path::new(program);
    let text = program.to_string_lossy();
    if !text.contains('/') && path.exists() {
        return format!("no command has this name; the file here is ./{text}");
    }
    if path.is_dir() {
        return "it is a directory".into();
    }
    if let Some((program, arguments)) = text.split_once(' ')
        && !path.exists()
    {
        // A shell would not find this path either: it may be the start of a file name with spaces.
        let is_missing_path = program.contains('/')
            && !program.contains('=')
            && !program.contains(SHELL_SYNTAX)
            && !is_command(program);
        if text.contains(SHELL_SYNTAX) && !is_missing_path {
            return format!(
                "no command has this name; a shell runs it: sh -c '{}'",
                text.replace('\'', r"'\''")
            );
        }
        if is_command(program) {
            return format!("no command has this name; without the quotes, {arguments:?} are its arguments");
        }
    }
    // The file is there and may be executed, so it is what runs it that is not.
    let is_executable = rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok();
    match fs::read(path) {
        Ok(binary) if is_executable && binary.starts_with(b"\x7fELF") => {
            format!("the loader that it needs cannot be run on this machine: {error}")
        }
        Ok(script) if is_executable && script.starts_with(b"#!") => {
            let line = script[2..].split(|byte| *byte == b'\n').next().unwrap_or_default();
            format!("the interpreter of its first line cannot be run: {:?}", String::from_utf8_lossy(line))
        }
        _ => error.to_string(),
    }
}

/// Characters that only a shell understands.
const SHELL_SYNTAX: [char; 9] = ['&', '|', ';', '<', '>', '$', '`', '*', '~'];

/// Whether there is a command of this name, or a file at this path.
fn is_command(program: &str) -> bool {
    let folders = if program.contains('/') { None } else { std::env::var_os("PATH") };
    std::env::split_paths(&folders.unwrap_or_default()).any(|folder| folder.join(program).is_file())
}

/// From now on this process ends with its parent; `false` if that has ended already.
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
