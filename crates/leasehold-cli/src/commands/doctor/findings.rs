//! The output of `leasehold doctor`.

use std::time::Duration;

use leasehold::backend::{Finding, Severity};
use serde_json::json;

use crate::exit::CliError;
use crate::output::{self, Format};

/// Prints findings and keeps a running summary of them.
pub(super) struct Findings {
    format: Format,
    pub(super) worst: Option<Severity>,
    /// `true` if a server has reported its version.
    pub(super) server_responded: bool,
}

impl Findings {
    pub(super) fn new(format: Format) -> Self {
        Self { format, worst: None, server_responded: false }
    }

    pub(super) fn report_ok(&self, check: &str, what: &str) -> Result<(), CliError> {
        self.print(check, "ok", what, "")
    }

    pub(super) fn report(&mut self, check: &str, finding: &Finding) -> Result<(), CliError> {
        self.worst = self.worst.max(Some(finding.severity));
        self.print(check, &finding.severity.to_string(), &finding.description, &finding.remedy)
    }

    fn print(&self, check: &str, severity: &str, what: &str, remedy: &str) -> Result<(), CliError> {
        if self.format.json {
            let remedy = if remedy.is_empty() { None } else { Some(remedy) };
            let document = json!({ "check": check, "severity": severity, "what": what, "remedy": remedy });
            return output::json(&document);
        }

        output::line(&format!("{severity:<8} {what}"))?;
        if !remedy.is_empty() {
            output::line(&format!("{:<8} -> {remedy}", ""))?;
        }
        Ok(())
    }
}

/// Rounds a duration down for display.
pub(super) fn rounded(time: Duration) -> Duration {
    let unit =
        if time >= Duration::from_secs(1) { Duration::from_millis(10) } else { Duration::from_micros(10) };
    let nanoseconds = time.as_nanos() / unit.as_nanos() * unit.as_nanos();
    Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_for_display() {
        assert_eq!(format!("{:?}", rounded(Duration::from_nanos(1_234_567))), "1.23ms");
        assert_eq!(format!("{:?}", rounded(Duration::from_millis(2_345))), "2.34s");
    }
}
