//! Warnings about how the service is set up.

use humantime::format_duration;
use leasehold::Coordinator;
use leasehold::backend::{Finding, Severity};
use leasehold::observability::SessionState;

use crate::output;

/// Returns a warning if the service has granted less than the requested TTL.
pub(crate) fn shortened_ttl(coordinator: &Coordinator) -> Option<Finding> {
    let status = coordinator.status().borrow();
    let granted = format_duration(status.shortened_ttl()?);
    let requested = format_duration(status.requested_ttl);
    let what = format!("the service grants a TTL of only {granted} instead of the requested {requested}");

    let limit = match status.backend {
        "zookeeper" => "maxSessionTimeout (20 ticks by default)",
        _ => "the limit",
    };
    let remedy = format!("raise {limit} on the servers, or request at most {granted}");
    Some(Finding::new(Severity::Warning, what, remedy))
}

/// Prints the current warnings to stderr, and later ones as they arrive.
pub(crate) fn print(coordinator: &Coordinator) {
    let mut printed = Vec::new();
    let mut print_new = move |warnings: &[Finding]| {
        for warning in warnings {
            if !printed.contains(warning) {
                output::note(&format!("warning: {}; {}", warning.description, warning.remedy));
                printed.push(warning.clone());
            }
        }
    };

    let mut status = coordinator.status();
    print_new(shortened_ttl(coordinator).as_slice());
    print_new(&status.borrow().warnings);

    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            print_new(&status.borrow().warnings);
        }
    });
}

/// Reports when a problem with the service appears and when it clears. This is for processes that
/// keep retrying.
pub(crate) fn print_problems(coordinator: &Coordinator) {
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
                output::note(&format!("warning: {error}; still trying"));
                printed = Some(error.clone());
            }

            let Ok(()) = status.changed().await else { return };
        }
    });
}
