//! Warnings about how the service is set up.

use std::time::Duration;

use humantime::format_duration;
use leasehold::Coordinator;
use leasehold::backend::{Finding, Severity};
use leasehold::observability::{SessionState, Status};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::output;

/// Returns a warning if the service has granted less than the requested TTL.
pub(crate) fn shortened_ttl(status: &Status) -> Option<Finding> {
    let granted = format_duration(status.shortened_ttl()?);
    let requested = format_duration(status.requested_ttl);
    let what = format!("the service grants a TTL of only {granted} instead of the requested {requested}");

    let limit = match status.backend {
        "zookeeper" => "maxSessionTimeout (20 ticks by default)",
        _ => "the limit",
    };
    let remedy = format!("raise {limit} on all servers, or request at most {granted}");
    Some(Finding::new(Severity::Warning, what, remedy))
}

/// Prints a warning to stderr.
pub(crate) fn print_one(warning: &Finding) {
    output::note(&format!("warning: {}; {}", warning.description, warning.remedy));
}

/// Prints the current warnings to stderr, and later ones as they arrive.
pub(crate) fn print(coordinator: &Coordinator) {
    let mut printed = Vec::new();
    let mut print_new = move |status: &Status| {
        for warning in shortened_ttl(status).iter().chain(&status.warnings) {
            if !printed.contains(warning) {
                print_one(warning);
                printed.push(warning.clone());
            }
        }
    };

    let mut status = coordinator.status();
    print_new(&status.borrow());

    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            print_new(&status.borrow());
        }
    });
}

/// Reports when a problem with the service appears and when it clears. This is for processes that
/// keep retrying. Each warning ends with the problem's `effect`, and is printed after `delay`
/// unless the task is aborted first.
pub(crate) fn print_problems(
    coordinator: &Coordinator,
    effect: &'static str,
    delay: Duration,
) -> JoinHandle<()> {
    let mut status = coordinator.status();
    tokio::spawn(async move {
        let mut printed = None;
        loop {
            let current = status.borrow_and_update();
            if matches!(current.state, SessionState::Draining | SessionState::Closed) {
                return;
            }

            if current.is_healthy() {
                if printed.is_some() {
                    printed = None;
                    output::note("the problem has cleared");
                }
            } else if let Some(error) = &current.last_error
                && printed != current.last_error
            {
                sleep(delay).await;
                output::note(&format!("warning: {error}; {effect}"));
                printed = Some(error.clone());
            }

            let Ok(()) = status.changed().await else { return };
        }
    })
}
