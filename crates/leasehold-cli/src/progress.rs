//! Progress display during an acquisition.

use std::time::{Duration, Instant};

use leasehold::admin::ContenderInfo;
use leasehold::config::HolderInfo;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::acquire_timeout::AcquireTimeout;
use crate::exit::CliError;
use crate::lock_request::{AnyGuard, LockRequest};
use crate::lock_target::LockTarget;
use crate::output::format_duration;
use crate::service::Service;
use crate::status_line::StatusLine;
use crate::supervise::Signals;

/// Delay before progress is first shown.
const PROGRESS_DELAY: Duration = Duration::from_millis(300);

/// Interval for updating the displayed ages.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) enum WaitOutcome {
    Acquired(AnyGuard),
    Signalled(Signal),
}

/// Waits for the lock or for a terminating signal.
pub(crate) async fn acquire_with_progress(
    service: &Service,
    place: &LockTarget,
    request: &LockRequest,
    acquire_timeout: AcquireTimeout,
    quiet: bool,
    signals: &mut Signals,
) -> Result<WaitOutcome, CliError> {
    let (name, line) = (place.name_or_path(), StatusLine::new());
    let acquired = tokio::select! {
        acquired = request.acquire(service, place, acquire_timeout) => acquired?,
        signal = signals.next_terminating(|| line.clear()) => return Ok(WaitOutcome::Signalled(signal)),
        never = show_progress(service, place, request, &line), if !quiet => never?,
    };
    acquired.map(WaitOutcome::Acquired).ok_or_else(|| acquire_timeout.error(name, quiet))
}

/// Shows progress on a terminal until dropped. Without a terminal, only waits.
async fn show_progress<T>(
    service: &Service,
    place: &LockTarget,
    request: &LockRequest,
    line: &StatusLine,
) -> Result<T, CliError> {
    if !line.is_visible() {
        return std::future::pending().await;
    }
    sleep(PROGRESS_DELAY).await;
    let coordinator = match service {
        Service::Queues(coordinator) => coordinator,
        #[cfg(feature = "redis")]
        Service::SingleKey(lock) => return crate::single_key::show_waiting(lock, line).await,
    };
    let mut queue = place.admin(coordinator).watch(request.recipe(), place.name_or_path())?;
    let us = HolderInfo::this_process();
    let mut seen: Option<(Vec<ContenderInfo>, Instant)> = None;
    loop {
        tokio::select! {
            state = queue.next() => match state {
                Some(state) => seen = Some((state, Instant::now())),
                None => return std::future::pending().await,
            },
            () = sleep(REFRESH_INTERVAL) => {}
        }
        if let Some((contenders, at)) = &seen {
            line.show(&progress_text(place.name_or_path(), contenders, at.elapsed(), &us));
        }
    }
}

/// Describes our queue position and the holder. `later` is the age of the `contenders` snapshot.
fn progress_text(name: &str, contenders: &[ContenderInfo], later: Duration, us: &HolderInfo) -> String {
    let is_us = |contender: &ContenderInfo| {
        let holder = contender.details.as_ref().map(|details| &details.holder);
        holder.is_some_and(|holder| (&holder.host, holder.pid) == (&us.host, us.pid))
    };
    let mut text = format!("waiting for {name:?}");
    if let Some(place) = contenders.iter().position(|contender| is_us(contender) && !contender.holds()) {
        text += &format!(", place {} of {}", place + 1, contenders.len());
    }
    if let Some(holder) = contenders.iter().find(|contender| contender.holds()) {
        text += &match &holder.details {
            Some(details) => {
                let host = details.holder.host.escape_debug();
                format!(
                    "; held by {host} pid {} for {}",
                    details.holder.pid,
                    format_duration(details.age + later)
                )
            }
            None => "; held by another program".to_owned(),
        };
    }
    text
}
