//! `leasehold elect`.

use std::ffi::OsString;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use leasehold::config::parse_duration;
use leasehold_core::backend::quoted;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::run::purpose_of;
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, CliResult, Exit, LOST};
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::request::{AnyGuard, LockRequest};
use crate::lock::service::Service;
use crate::lock::target::LockTarget;
use crate::output::{FLUSH_TIMEOUT, Format, json_text, line_in_background};
use crate::progress::{WaitOutcome, acquire_with_progress};
use crate::supervise::{self, Hold, Limits, Signals};
use crate::warnings;

/// How long to hold back a warning. If the error is permanent, the campaign fails in the meantime,
/// so we don't claim to be still trying.
const PROBLEM_DELAY: Duration = Duration::from_millis(500);

/// Campaign in an election and act as its leader
///
/// Waits to become the leader of the election NAME and publishes a value that others can read with
/// leasehold leader. If you specify a command, leasehold runs it as the leader, then steps down and
/// exits with the command's status. Otherwise, it remains the leader until it receives a signal,
/// and prints a line when it wins, loses or releases leadership.
///
/// If the service is down, leasehold prints a warning and keeps trying. A malformed URL or a
/// rejected login makes it exit immediately.
///
/// The command is supervised in the same way as with leasehold run. If leadership is lost, the
/// command is terminated and the exit status is 74. To campaign again, rerun leasehold elect.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// The value to publish as the leader, such as an address
    #[arg(long, value_name = "TEXT")]
    value: String,
    /// How long it takes for an unresponsive process to lose leadership. Defaults to the URL's TTL,
    /// or 15s (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    limits: Limits,
    /// The command to run as the leader, and its arguments
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: Arguments) -> CliResult {
    let lock_target = &arguments.lock_target;
    let name = lock_target.name_or_path();
    let request = LockRequest::Leadership { value: arguments.value };
    lock_target.check_supports(&request)?;

    let mut signals = Signals::listen()?;
    let purpose = purpose_of(&arguments.command);
    let builder = tokio::select! {
        builder = connection.builder(arguments.ttl, Some(&purpose)) => builder?,
        signal = signals.next_terminating(|| ()) => return Ok(Exit::Signal(signal)),
    };

    // Exiting during an outage would put a supervised process into a crash loop.
    let coordinator = builder.connect_lazy()?;
    warnings::print(&coordinator);
    let problems = warnings::print_problems(&coordinator, "still trying", PROBLEM_DELAY);
    let service = Service::Queues(coordinator);

    let quiet = false;
    let waited =
        acquire_with_progress(&service, lock_target, &request, AcquireTimeout::Never, quiet, &mut signals)
            .await;
    // From here on, we exit instead of retrying if the session is lost.
    problems.abort();

    let outcome = match waited {
        Ok(WaitOutcome::Acquired(leadership)) if arguments.command.is_empty() => {
            lead(name, leadership, arguments.format, &mut signals).await
        }
        Ok(WaitOutcome::Acquired(leadership)) => {
            let Arguments { command, limits, .. } = arguments;
            supervise::run(name, leadership, &command, &limits, Duration::ZERO, &mut signals).await
        }
        Ok(WaitOutcome::Signalled(signal)) => Ok(Exit::Signal(signal)),
        Err(error) => Err(error),
    };

    service.shutdown().await;
    outcome
}

/// Resolves when a terminating signal arrives or another process asks us to step down.
async fn wait_for_signal_or_release_request(leadership: &AnyGuard, signals: &mut Signals) {
    tokio::select! {
        _ = signals.next_terminating(|| ()) => {}
        _ = leadership.asked_to_release() => {}
    }
}

/// Leads until a signal or a release request arrives, or the leadership is lost.
async fn lead(name: &str, leadership: AnyGuard, format: Format, signals: &mut Signals) -> CliResult {
    let token = leadership.fencing_token().map(|token| token.to_string()).unwrap_or_default();
    let print =
        |json: Value, text: String| line_in_background(if format.json { json_text(&json) } else { text });
    let event = |event: &str| json!({ "event": event, "name": name, "token": token });

    let mut leading =
        pin!(print(event("leading"), format!("leading {} with token {token}", quoted(name))).fuse());
    let loss = loop {
        tokio::select! {
            biased;
            printed = &mut leading => if let Err(error) = printed {
                // The caller has no way to find out that we are the leader, so step down.
                leadership.release().await?;
                return Err(error);
            },
            reason = leadership.lost() => break Some(reason),
            () = wait_for_signal_or_release_request(&leadership, signals) => break None,
        }
    };

    let (last_line, outcome) = match loss {
        Some(reason) => {
            let mut lost = event("lost");
            lost["reason"] = reason.to_string().into();
            let error = CliError::new(LOST, format!("the leadership of {} was lost: {reason}", quoted(name)));
            (print(lost, format!("lost {}: {reason}", quoted(name))), Err(error))
        }
        None => {
            leadership.release().await?;
            (print(event("released"), format!("released {}", quoted(name))), Ok(Exit::SUCCESS))
        }
    };

    let printed = async {
        if !leading.is_terminated() {
            leading.await?;
        }
        last_line.await
    };
    timeout(FLUSH_TIMEOUT, printed).await.unwrap_or(Ok(()))?;
    outcome
}
