//! `leasehold run`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use leasehold::config::parse_duration;

use crate::connection::ConnectionArgs;
use crate::exit::{CliError, CliResult, Exit};
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::request::LockRequest;
use crate::lock::service::Service;
use crate::lock::target::LockTarget;
use crate::progress::{WaitOutcome, acquire_with_progress};
use crate::supervise::{self, Limits, Signals};

/// Run a command under a lock
///
/// Waits for the lock NAME, runs the command, releases the lock, and exits with the command's
/// status. SIGTERM and SIGINT are forwarded to all processes of the command, also in
/// different groups and sessions, and the lock is kept until the last process has exited. Further
/// signals go to the command's process group. After a normal exit, daemons keep running.
///
/// The command gets the fencing token in LEASEHOLD_TOKEN and the name in LEASEHOLD_NAME. Pass the
/// token to the protected resource, and make the resource reject lower tokens: on a suspended
/// machine, a command cannot notice the loss of its lock.
///
/// If the lock is lost, or is about to expire in an outage, all processes of the command are
/// terminated and the exit status is 74. If this process is killed, they are killed too. If it is
/// stopped, as by Ctrl-Z, a watchdog process kills them when the lock expires, except with
/// --on-lost warn. Processes of another user cannot be killed. Except on Linux, only the command's
/// process group is reached.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Maximum time to wait for the lock, and for an unreachable service; by default the wait for
    /// the lock is unlimited
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Do not wait at all
    #[arg(long)]
    no_wait: bool,
    /// Print nothing about a taken lock, so cron sends no mail. The exit status is still 75, and
    /// errors are still printed
    #[arg(short, long)]
    quiet: bool,
    /// Keep the lock for at least this time, even if the command exits earlier. With --no-wait, a
    /// machine with a late clock then skips the job. A signal or leasehold ask ends the hold early
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    min_hold: Option<Duration>,
    /// Time until an unresponsive process loses the lock; defaults to the URL's TTL, or 15s
    /// (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Acquire the read/write lock NAME as a reader, shared with other readers. The plain lock of
    /// the same name is a separate lock
    #[arg(long, conflicts_with_all = ["exclusive", "permits"])]
    shared: bool,
    /// Acquire the read/write lock NAME as a writer
    #[arg(long, conflicts_with = "permits")]
    exclusive: bool,
    /// Acquire K of the N permits of the semaphore NAME; if N differs, the smallest applies
    #[arg(long, value_name = "K/N", value_parser = parse_permits)]
    permits: Option<Permits>,
    /// Description shown with the lock; defaults to the command's name. Another program's layout
    /// cannot store it
    #[arg(long, value_name = "TEXT", conflicts_with = "layout")]
    purpose: Option<String>,
    #[command(flatten)]
    limits: Limits,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// The value of `--permits`.
#[derive(Debug, Clone, Copy)]
struct Permits {
    count: u32,
    limit: u32,
}

fn parse_permits(text: &str) -> Result<Permits, String> {
    let wrong = || "expected K/N with 1 ≤ K ≤ N, as in 1/3".to_owned();
    let (count, limit) = text.split_once('/').ok_or_else(wrong)?;
    let count = count.parse().map_err(|_| wrong())?;
    let limit = limit.parse().map_err(|_| wrong())?;

    if (1..=limit).contains(&count) { Ok(Permits { count, limit }) } else { Err(wrong()) }
}

/// Returns the default purpose: the program's name. The arguments may contain secrets.
pub(crate) fn purpose_of(command: &[OsString]) -> String {
    let Some(program) = command.first() else { return String::new() };

    let file_name = Path::new(program).file_name().unwrap_or(program);
    file_name.to_string_lossy().into_owned()
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: Arguments) -> CliResult {
    let min_hold = arguments.min_hold.unwrap_or_default();
    if arguments.limits.max_hold.is_some_and(|max_hold| min_hold > max_hold) {
        return Err(CliError::usage(
            "--min-hold is longer than --max-hold; lower the minimum or raise the maximum",
        ));
    }

    let request = match arguments.permits {
        Some(Permits { count, limit }) => LockRequest::Permits { count, limit },
        None if arguments.shared => LockRequest::Shared,
        None if arguments.exclusive => LockRequest::Exclusive,
        None => LockRequest::Mutex,
    };
    let acquire_timeout = AcquireTimeout::start(arguments.wait, arguments.no_wait);
    let lock_target = &arguments.lock_target;
    lock_target.check_supports(&request)?;

    let mut signals = Signals::listen()?;
    let purpose = arguments.purpose.unwrap_or_else(|| purpose_of(&arguments.command));
    let connect = Service::connect(connection, lock_target, arguments.ttl, &purpose, acquire_timeout);
    let service = tokio::select! {
        reached = connect => reached?,
        signal = signals.next_terminating(|| ()) => return Ok(Exit::Signal(signal)),
    };

    let Arguments { quiet, command, limits, .. } = arguments;
    let waited =
        acquire_with_progress(&service, lock_target, &request, acquire_timeout, quiet, &mut signals).await;
    let outcome = match waited {
        Ok(WaitOutcome::Acquired(guard)) => {
            supervise::run(lock_target.name_or_path(), guard, &command, &limits, min_hold, &mut signals).await
        }
        Ok(WaitOutcome::Signalled(signal)) => Ok(Exit::Signal(signal)),
        Err(error) => Err(error),
    };

    service.shutdown().await;
    outcome
}
