//! Exit statuses and error messages.

use std::io;

use leasehold::{Error, ErrorKind};
use leasehold_core::backend::quoted;
use rustix::process::Signal;

/// The length of the shortest private key in Base64. Messages don't repeat a name this long.
pub(crate) const MIN_KEY_CHARS: usize = 64;

/// `who`, `why` or `ask` found no holder.
pub(crate) const NO_HOLDER: u8 = 1;
/// `history` or `forget` found no record.
pub(crate) const NO_RECORD: u8 = 1;
/// `schedule` found no schedule of the given name.
pub(crate) const NO_SCHEDULE: u8 = 1;
/// `get` or `delete` found no register of the given name.
pub(crate) const NO_REGISTER: u8 = 1;
/// `schedule ls` found a job that is overdue or failing.
pub(crate) const OVERDUE_OR_FAILING: u8 = 2;
/// The command line, the URL or a name is invalid.
pub(crate) const USAGE: u8 = 64;
/// A value or an export file is damaged or too large.
pub(crate) const BAD_DATA: u8 = 65;
/// The service is unreachable.
pub(crate) const UNAVAILABLE: u8 = 69;
/// The service or this machine behaved unexpectedly.
pub(crate) const SOFTWARE: u8 = 70;
/// The operating system returned an error.
pub(crate) const OS: u8 = 71;
/// A register has another version, or an import would replace data.
pub(crate) const CONFLICT: u8 = 73;
/// The lock was lost.
pub(crate) const LOST: u8 = 74;
/// The lock was not obtained in time, or the occurrence is running.
pub(crate) const NOT_OBTAINED: u8 = 75;
/// The server's certificate is not trusted.
pub(crate) const UNTRUSTED: u8 = 76;
/// The service rejected the user or denied permission.
pub(crate) const NO_PERMISSION: u8 = 77;
/// The command cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// The exit statuses, for the help and the manual page.
pub(crate) const EXIT_STATUS_HELP: &str = "\
Exit status:
  0    success; if a command was run, its exit status is passed on
         once: also if another process has completed the job
  1    who, why, ask: the lock has no holder
         history, forget: the job has no such record
         schedule: there is no such schedule
         get, delete: there is no such register
         ask, force-release: there is no such --entry
  2    schedule ls: a job is overdue or failing
  64   the command line, the URL or a name is invalid
  65   set, import, export: the data is damaged or too large
  69   the service is unreachable
  70   the service sent an invalid reply or lacks a required feature
         once, history: also if the occurrence has a damaged record
  71   the operating system returned an error
  73   set, delete: the register does not have the given version
         import: different data exists
  74   the lock was lost, about to expire, or held for --max-hold,
         and the command was terminated
  75   the lock was not acquired in time
         run: also if a nested run would wait for a shared hold
         history, forget: the occurrence is running
         schedule delete: the job has live replicas
         import: a job, schedule or double barrier is in use
  76   the server's certificate is not trusted
  77   the service rejected the user or denied permission
  126  the command cannot be run
  127  the command was not found
  128+N  the command was killed by signal N; SIGHUP, SIGINT, SIGQUIT
         and SIGTERM kill leasehold too, which shells report as 128+N";

/// The result of a subcommand.
pub(crate) type CliResult = Result<Exit, CliError>;

/// An exit without an error message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Exit with this status.
    Status(u8),
    /// Die from this signal so that the parent sees the cause. This lets Ctrl-C break a shell loop.
    Signal(Signal),
}

impl Exit {
    pub(crate) const SUCCESS: Self = Exit::Status(0);

    /// Returns the exit for a command killed by the signal `number`.
    pub(crate) fn from_signal(number: i32) -> Self {
        const RERAISED_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

        match RERAISED_SIGNALS.into_iter().find(|signal| signal.as_raw() == number) {
            Some(signal) => Exit::Signal(signal),
            None => Exit::Status(status_of(number)),
        }
    }
}

/// Returns the shell's exit status for a process killed by `signal`.
pub(crate) fn status_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// An exit with an error message.
#[derive(Debug)]
pub(crate) struct CliError {
    pub(crate) status: u8,
    /// A single line; empty for a silent exit.
    pub(crate) message: String,
}

impl CliError {
    pub(crate) fn new(status: u8, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    /// Creates a usage error. The message should state the correct usage.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    /// Converts an error from storing the user's data, for which `TooLarge` is the data's fault.
    pub(crate) fn from_write(error: Error) -> Self {
        match error.kind() {
            ErrorKind::TooLarge => Self { status: BAD_DATA, ..error.into() },
            _ => error.into(),
        }
    }

    /// Creates a silent error for output closed by its reader, such as `head`.
    pub(crate) fn broken_pipe() -> Self {
        Self::new(status_of(Signal::PIPE.as_raw()), "")
    }

    /// Wraps an operating system error.
    pub(crate) fn os(what: &str, error: impl Into<io::Error>) -> Self {
        Self::new(OS, format!("{what}: {}", error.into()))
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::InvalidName
            | ErrorKind::InvalidConfig
            | ErrorKind::InvalidArgument
            | ErrorKind::Mismatch
            | ErrorKind::ReadOnly
            | ErrorKind::UnknownScheme
            | ErrorKind::FeatureNotEnabled => USAGE,
            ErrorKind::Unavailable | ErrorKind::Indeterminate => UNAVAILABLE,
            ErrorKind::Untrusted => UNTRUSTED,
            ErrorKind::Unauthenticated | ErrorKind::PermissionDenied => NO_PERMISSION,
            ErrorKind::Lost | ErrorKind::Stopped => LOST,
            ErrorKind::InUse => NOT_OBTAINED,
            ErrorKind::Conflict => CONFLICT,
            _ => SOFTWARE,
        };

        // Omit the operation, which is a method name, and the sources, which repeat the cause.
        let message = match error.name() {
            // This may be a key in the wrong place.
            Some(name) if error.kind() == ErrorKind::InvalidName && name.len() >= MIN_KEY_CHARS => {
                error.detail().to_owned()
            }
            Some(name) if !error.detail().contains(&quoted(name)) => {
                format!("{}: {}", quoted(name), error.detail())
            }
            _ => error.detail().to_owned(),
        };
        Self { status, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_omits_the_method_name_and_source_error() {
        let client = io::Error::other("tcp connect error");
        let error = Error::new(ErrorKind::Unavailable, "try_lock_for", "no answer").with_source(client);
        assert_eq!(CliError::from(error.clone()).message, "no answer");
        assert_eq!(CliError::from(error.with_name("users")).message, "\"users\": no answer");
    }

    #[test]
    fn error_kinds_map_to_exit_statuses() {
        let status = |kind| CliError::from(Error::new(kind, "lock", "x")).status;
        assert_eq!(status(ErrorKind::UnknownScheme), USAGE);
        assert_eq!(status(ErrorKind::Unavailable), UNAVAILABLE);
        assert_eq!(status(ErrorKind::Untrusted), UNTRUSTED);
        assert_eq!(status(ErrorKind::PermissionDenied), NO_PERMISSION);
        assert_eq!(status(ErrorKind::Lost), LOST);
        assert_eq!(status(ErrorKind::Stopped), LOST);
        assert_eq!(status(ErrorKind::InUse), NOT_OBTAINED);
        assert_eq!(status(ErrorKind::Corrupt), SOFTWARE);
    }

    #[test]
    fn the_help_lists_every_status() {
        assert_eq!(Exit::from_signal(15), Exit::Signal(Signal::TERM));
        assert_eq!(Exit::from_signal(9), Exit::Status(137));

        for status in [
            NO_HOLDER,
            OVERDUE_OR_FAILING,
            USAGE,
            BAD_DATA,
            UNAVAILABLE,
            SOFTWARE,
            OS,
            CONFLICT,
            LOST,
            NOT_OBTAINED,
            UNTRUSTED,
            NO_PERMISSION,
        ] {
            assert!(EXIT_STATUS_HELP.contains(&format!("\n  {status:<5}")), "{status}");
        }
    }
}
