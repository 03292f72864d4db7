//! `leasehold run`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::connection::ConnectionArgs;
use crate::exit::{CliResult, Exit};
use crate::lock_request::{AcquireTimeout, LockRequest};
use crate::lock_target::LockTarget;
use crate::progress::{WaitOutcome, acquire_with_progress};
use crate::service::Service;
use crate::signals::Signals;
use crate::supervise::{self, Limits, parse_duration};

/// Run a command under a lock
///
/// Waits for the lock NAME, runs the command, and releases the lock when the
/// command has ended. Its exit status is this command's. Signals are passed on
/// to it and to all that it has started.
///
/// The command finds the fencing token in LEASEHOLD_TOKEN and the name in
/// LEASEHOLD_NAME. Hand the token to whatever the lock protects, and let that
/// reject lower ones: a machine that sleeps keeps a command from noticing that
/// its lock was given away.
///
/// When the lock is lost, the command is ended and the exit status is 74. When
/// this process is killed, the command is killed with it.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Wait no longer than that for the lock, and for a service that is not
    /// reached; without it, as long as the lock takes
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Do not wait at all
    #[arg(long)]
    no_wait: bool,
    /// How long the service keeps the lock of a process that it does not hear
    /// of; without it the URL's, else 15s
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// As a reader of the read/write lock NAME: readers hold it together.
    /// A read/write lock and the lock of the same name are two locks
    #[arg(long, conflicts_with_all = ["exclusive", "permits"])]
    shared: bool,
    /// As a writer of the read/write lock NAME
    #[arg(long, conflicts_with = "permits")]
    exclusive: bool,
    /// Take K of the N permits of the semaphore NAME
    #[arg(long, value_name = "K/N", value_parser = parse_permits)]
    permits: Option<(u32, u32)>,
    /// What others read beside the lock; without it, the command's name.
    /// Another program's PATH has no room for it
    #[arg(long, value_name = "TEXT", conflicts_with = "layout")]
    purpose: Option<String>,
    #[command(flatten)]
    limits: Limits,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

fn parse_permits(text: &str) -> Result<(u32, u32), String> {
    let wrong = || "expected K/N with 1 ≤ K ≤ N, as in 1/3".to_owned();
    let (count, limit) = text.split_once('/').ok_or_else(wrong)?;
    let (count, limit) = (count.parse().map_err(|_| wrong())?, limit.parse().map_err(|_| wrong())?);
    if (1..=limit).contains(&count) { Ok((count, limit)) } else { Err(wrong()) }
}

/// What others read of a command: the name of its program. Its arguments may hold secrets.
pub(crate) fn purpose_of(command: &[OsString]) -> String {
    let program = command.first().map(|program| Path::new(program).file_name().unwrap_or(program));
    program.map(|program| program.to_string_lossy().into_owned()).unwrap_or_default()
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: Arguments) -> CliResult {
    let request = match arguments.permits {
        Some((count, limit)) => LockRequest::Permits { count, limit },
        None if arguments.shared => LockRequest::Shared,
        None if arguments.exclusive => LockRequest::Exclusive,
        None => LockRequest::Mutex,
    };
    let acquire_timeout = match arguments.wait {
        Some(time) => AcquireTimeout::After(time),
        None if arguments.no_wait => AcquireTimeout::Immediate,
        None => AcquireTimeout::Never,
    };
    let lock_target = &arguments.lock_target;
    lock_target.check_supports(&request)?;
    let mut signals = Signals::listen()?;
    let purpose = arguments.purpose.unwrap_or_else(|| purpose_of(&arguments.command));
    let (service, acquire_timeout) = tokio::select! {
        reached = Service::connect_with_retry(connection, lock_target, arguments.ttl, Some(&purpose), acquire_timeout) => reached?,
        signal = signals.next_terminating(|| ()) => return Ok(Exit::Signal(signal)),
    };
    let outcome =
        match acquire_with_progress(&service, lock_target, &request, acquire_timeout, &mut signals).await {
            Ok(WaitOutcome::Acquired(guard)) => {
                supervise::run(
                    lock_target.name_or_path(),
                    guard,
                    &arguments.command,
                    &arguments.limits,
                    &mut signals,
                )
                .await
            }
            Ok(WaitOutcome::Signalled(signal)) => Ok(Exit::Signal(signal)),
            Err(error) => Err(error),
        };
    service.shutdown().await;
    outcome
}
