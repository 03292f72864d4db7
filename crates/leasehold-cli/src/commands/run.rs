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
/// status. If the command exits normally, any daemons it started keep running.
///
/// A name is a single lock: the command also waits while NAME is held as another kind (plain,
/// read/write or with --permits). Meanwhile, it has no place in any queue, so such commands aren't
/// served in order, and `who` and `why` neither list them nor find deadlocks between kinds.
///
/// If a run is nested in a hold of NAME that another command shares, it exits with 75 rather than
/// wait. It still runs if it is of the same kind and can be granted at once.
///
/// SIGTERM and SIGINT are forwarded to all of the command's processes, even those in other process
/// groups or sessions, and the lock is then held until the last one has exited. Other signals are
/// forwarded to the command's process group.
///
/// The command receives the fencing token in LEASEHOLD_TOKEN and the lock name in LEASEHOLD_NAME. A
/// command on a suspended machine cannot tell that it has lost the lock, so pass the token to the
/// protected resource and have the resource reject lower tokens.
///
/// If the lock is lost, or is about to expire during an outage, all of the command's processes are
/// terminated and the exit status is 74. If leasehold is killed, they are killed too. If it is
/// stopped, for example by Ctrl-Z, a watchdog process kills them when the lock expires, unless you
/// set --on-lost warn. leasehold cannot kill processes that belong to another user, and on systems
/// other than Linux it can only signal the command's process group.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// How long to wait for the lock or an unreachable service. By default, leasehold waits
    /// indefinitely for the lock
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Exit with 75 instead of waiting if the lock is taken
    #[arg(long)]
    no_wait: bool,
    /// Do not report that the lock is taken, so that cron does not send mail. The exit status is
    /// still 75, and errors are still printed
    #[arg(short, long)]
    quiet: bool,
    /// Hold the lock for at least this long, even if the command exits sooner. Combined with
    /// --no-wait, this makes a machine whose clock is behind skip the job. A signal or leasehold
    /// ask cuts the extra time short
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    min_hold: Option<Duration>,
    /// How long it takes for an unresponsive process to lose the lock. Defaults to the URL's TTL,
    /// or 15s (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Acquire the read/write lock NAME as a reader, sharing it with other readers. Give its
    /// writers --exclusive, so that readers and writers are served in order
    #[arg(long, conflicts_with_all = ["exclusive", "permits"])]
    shared: bool,
    /// Acquire the read/write lock NAME as a writer
    #[arg(long, conflicts_with = "permits")]
    exclusive: bool,
    /// Acquire K of the N permits of the semaphore NAME. If contenders disagree on N, the smallest
    /// value applies
    #[arg(long, value_name = "K/N", value_parser = parse_permits)]
    permits: Option<Permits>,
    /// A description to show with the lock. Defaults to the command's name, and cannot be stored in
    /// another program's layout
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
