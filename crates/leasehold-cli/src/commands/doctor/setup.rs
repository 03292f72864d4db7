//! The check for risks that a session finds in the setup.

use std::time::Duration;

use leasehold::Coordinator;
use leasehold::backend::{Finding, ServerReport, Severity};
use tokio::time::timeout;

use super::findings::Findings;
use crate::exit::CliError;

/// How long to wait for the session's background checks, on top of the request timeout. Only
/// ZooKeeper has any, and needs two more sessions to find out the tick.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Reports the session's warnings, except those already covered by a server report.
pub(super) async fn report_setup(
    coordinator: &Coordinator,
    servers: &[ServerReport],
    request_timeout: Duration,
    findings: &mut Findings,
) -> Result<(), CliError> {
    let time_limit = CHECK_TIMEOUT.saturating_add(request_timeout);
    let latest = match timeout(time_limit, coordinator.checked_setup_warnings()).await {
        Ok(Some(warnings)) => warnings,
        Ok(None) | Err(_) => Vec::from_iter(unfinished_warning(coordinator.backend_name())),
    };

    // The status has the coordinator's own warnings too, but may lag behind the session.
    let status = coordinator.status().borrow();
    let missing = latest.iter().filter(|warning| !status.warnings.contains(warning));

    for warning in status.warnings.iter().chain(missing) {
        let is_reported = servers.iter().any(|server| server.findings.contains(warning));
        if !is_reported {
            findings.report("setup", warning)?;
        }
    }
    Ok(())
}

/// Returns a warning about what remains unknown if the backend's background checks don't finish.
fn unfinished_warning(backend: &str) -> Option<Finding> {
    if backend != "zookeeper" {
        return None;
    }

    Some(Finding::new(
        Severity::Warning,
        "cannot find out the servers' tickTime, so a session may expire before its holders notice",
        "set the tick option to the servers' tickTime, and check that maxClientCnxns allows more connections",
    ))
}
