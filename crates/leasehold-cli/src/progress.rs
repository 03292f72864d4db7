//! Progress display during an acquisition.

use std::future::pending;
use std::time::Duration;

use futures_util::future::OptionFuture;
use leasehold::admin::{ContenderInfo, QueueStream};
use leasehold_core::backend::quoted;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::blocker::{Blocker, holders_text};
use crate::exit::{CliError, NOT_OBTAINED};
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::mixed_kinds::{self, Outcome};
use crate::lock::request::{AnyGuard, LockRequest};
use crate::lock::service::Service;
#[cfg(feature = "redis")]
use crate::lock::single_key;
use crate::lock::target::LockTarget;
use crate::status_line::{REFRESH_INTERVAL, StatusLine};
use crate::supervise::Signals;

/// Delay before progress is first shown.
const PROGRESS_DELAY: Duration = Duration::from_millis(300);

pub(crate) enum WaitOutcome {
    Acquired(AnyGuard),
    Signalled(Signal),
}

/// Waits for the lock or for a terminating signal.
pub(crate) async fn acquire_with_progress(
    service: &Service,
    lock_target: &LockTarget,
    request: &LockRequest,
    acquire_timeout: AcquireTimeout,
    quiet: bool,
    signals: &mut Signals,
) -> Result<WaitOutcome, CliError> {
    let name = lock_target.name_or_path();
    let line = StatusLine::new();
    let blocker = match service {
        Service::Queues(coordinator) => {
            Some(Blocker::new(coordinator, lock_target.admin(coordinator), request.recipe(), name))
        }
        #[cfg(feature = "redis")]
        Service::SingleKey(_) => None,
    };
    let notes = match &blocker {
        Some(blocker) if !quiet && !line.is_visible() => Some(blocker.report_periodically()),
        _ => None,
    };
    let on_wait = |recipe| {
        if let Some(blocker) = &blocker {
            blocker.set_recipe(recipe);
        }
    };

    let outcome = tokio::select! {
        outcome = mixed_kinds::acquire(service, lock_target, request, acquire_timeout, on_wait) => outcome?,
        signal = signals.next_terminating(|| line.clear()) => return Ok(WaitOutcome::Signalled(signal)),
        never = show_progress(service, blocker.as_ref(), name, &line), if !quiet => never?,
        Some(never) = OptionFuture::from(notes) => match never {},
    };

    let error = match outcome {
        Outcome::Acquired(guard) => return Ok(WaitOutcome::Acquired(guard)),
        Outcome::CouldDeadlock if !quiet => {
            let reason =
                "is shared by an enclosing command and another one, so waiting for it could deadlock";
            CliError::new(NOT_OBTAINED, format!("{} {reason}", quoted(name)))
        }
        Outcome::CouldDeadlock | Outcome::Busy => acquire_timeout.error(name, quiet),
    };
    match blocker {
        Some(blocker) => Err(blocker.explain(error).await),
        None => Err(error),
    }
}

/// Shows progress on a terminal until dropped. Without a terminal, only waits.
async fn show_progress<T>(
    service: &Service,
    blocker: Option<&Blocker>,
    name: &str,
    line: &StatusLine,
) -> Result<T, CliError> {
    if !line.is_visible() {
        return pending().await;
    }

    sleep(PROGRESS_DELAY).await;
    let blocker = match (service, blocker) {
        #[cfg(feature = "redis")]
        (Service::SingleKey(lock), _) => return single_key::show_waiting(lock, line).await,
        (Service::Queues(_), Some(blocker)) => blocker,
        (Service::Queues(_), None) => return pending().await,
    };

    let mut recipe = blocker.recipe();
    loop {
        let queue = blocker.watch(*recipe.borrow_and_update())?;
        tokio::select! {
            never = show_queue(queue, name, line) => match never {},
            _ = recipe.changed() => {}
        }
    }
}

/// Keeps the line up to date with `queue`.
async fn show_queue(mut queue: QueueStream, name: &str, line: &StatusLine) -> ! {
    let mut seen = None;
    loop {
        tokio::select! {
            state = queue.next() => match state {
                Some(state) => seen = Some(state),
                None => pending().await,
            },
            () = sleep(REFRESH_INTERVAL) => {}
        }

        if let Some(contenders) = &seen {
            line.show(&progress_text(name, contenders));
        }
    }
}

/// Describes our queue position and the holder.
fn progress_text(name: &str, contenders: &[ContenderInfo]) -> String {
    let is_our_wait = |contender: &ContenderInfo| contender.is_of_this_process() && !contender.holds();

    let mut text = format!("waiting for {}", quoted(name));
    if let Some(index) = contenders.iter().position(is_our_wait) {
        text += &format!(", place {} of {}", index + 1, contenders.len());
    }
    text + &holders_text(contenders)
}
