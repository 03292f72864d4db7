//! The warning about a TTL that the service has shortened.

use humantime::format_duration;
use leasehold::Coordinator;
use leasehold::backend::{Finding, Severity};

use crate::output;

/// Returns a warning if the service has granted less than the requested TTL.
pub(crate) fn finding(coordinator: &Coordinator) -> Option<Finding> {
    let status = coordinator.status().borrow();
    let (granted, requested) =
        (format_duration(status.shortened_ttl()?), format_duration(status.requested_ttl));
    let what = format!("the service grants a TTL of only {granted} instead of the requested {requested}");
    let limit = match status.backend {
        "zookeeper" => "maxSessionTimeout (by default 20 ticks)",
        _ => "the limit",
    };
    let remedy = format!("raise {limit} on the servers, or request at most {granted}");
    Some(Finding::new(Severity::Warning, what, remedy))
}

/// Prints the warning, if any, to stderr.
pub(crate) fn warn(coordinator: &Coordinator) {
    if let Some(Finding { description, remedy, .. }) = finding(coordinator) {
        output::note(&format!("warning: {description}; {remedy}"));
    }
}
