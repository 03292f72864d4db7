//! `leasehold doctor`.

use std::time::{Duration, Instant};

use clap::Args;
use leasehold::{ClockSkew, Coordinator, Error, ServerReport, Severity, parse_duration};
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, NO_PERMISSION, SOFTWARE, UNAVAILABLE, UNTRUSTED, USAGE};
use crate::output::{self, Format};

/// Number of lock cycles in the latency check.
const LATENCY_SAMPLES: usize = 20;

/// A smaller clock skew does not matter for displayed times.
const CLOCK_SKEW_THRESHOLD: Duration = Duration::from_secs(1);

/// Check the service for problems, and suggest remedies
///
/// Checks the connection, the servers' versions, known bugs and guarantees, the granted TTL, the
/// clock skew to this machine, and the latency of an uncontended lock.
///
/// The exit status is 70 if there is a problem, and 0 if there are only notes and warnings.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The TTL to request; defaults to the URL's TTL, or 15s
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    format: Format,
}

/// A summary of the findings printed so far.
struct Findings {
    format: Format,
    worst: Option<Severity>,
    /// `true` if a server has reported its version.
    server_responded: bool,
}

impl Findings {
    fn report_ok(&mut self, check: &str, what: &str) -> Result<(), CliError> {
        self.print_finding(check, "ok", what, "")
    }

    fn report_issue(
        &mut self,
        severity: Severity,
        check: &str,
        what: &str,
        remedy: &str,
    ) -> Result<(), CliError> {
        self.worst = self.worst.max(Some(severity));
        self.print_finding(check, &severity.to_string(), what, remedy)
    }

    /// Reports a failed request as a problem.
    fn report_error(&mut self, check: &str, error: &CliError) -> Result<(), CliError> {
        let (cause, remedy) = error.cause_and_remedy();
        self.report_issue(
            Severity::Problem,
            check,
            cause,
            remedy.unwrap_or(remedy_of(error.status, self.server_responded)),
        )
    }

    fn print_finding(&self, check: &str, severity: &str, what: &str, remedy: &str) -> Result<(), CliError> {
        if self.format.json {
            let remedy = (!remedy.is_empty()).then_some(remedy);
            return output::json(
                &json!({ "check": check, "severity": severity, "what": what, "remedy": remedy }),
            );
        }
        output::line(&format!("{severity:<8} {what}"))?;
        if remedy.is_empty() { Ok(()) } else { output::line(&format!("{:<8} -> {remedy}", "")) }
    }
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let mut findings = Findings { format: arguments.format, worst: None, server_responded: false };
    // Do not wait for a session: the server reports matter most when no session can be opened.
    let lazy = connection.builder(None, None)?.connect_lazy()?;
    let server_report_error = report_servers(&lazy, &mut findings).await?;
    close_session(&lazy).await;
    let begun = Instant::now();
    let coordinator = match connection
        .builder(arguments.ttl, Some("leasehold doctor"))?
        .connect()
        .await
        .map_err(CliError::from)
    {
        Ok(coordinator) => coordinator,
        // The command line is wrong, not the service.
        Err(error) if error.status == USAGE && !findings.server_responded && findings.worst.is_none() => {
            return Err(error);
        }
        Err(error) => {
            if findings.server_responded || findings.worst != Some(Severity::Problem) {
                findings.report_error("reach", &error)?;
            }
            return Ok(Exit::Status(error.status));
        }
    };
    if let Some(error) = server_report_error {
        let what = format!("cannot read the server reports: {}", error.cause_and_remedy().0);
        findings.report_issue(Severity::Note, "servers", &what, remedy_of(error.status, true))?;
    }
    let status = coordinator.status().borrow().clone();
    let what = format!(
        "{} at {} opens a session in {:?}",
        status.backend,
        status.endpoint,
        rounded(begun.elapsed())
    );
    findings.report_ok("reach", &what)?;
    let seen = run_session_checks(&coordinator, &mut findings).await;
    close_session(&coordinator).await;
    seen?;
    Ok(Exit::Status(if findings.worst == Some(Severity::Problem) { SOFTWARE } else { 0 }))
}

async fn run_session_checks(coordinator: &Coordinator, findings: &mut Findings) -> Result<(), CliError> {
    report_capabilities(coordinator, findings)?;
    report_ttl(coordinator, findings)?;
    match measure_lock_cycles(coordinator).await {
        Ok(times) => report_latency(coordinator, &times, findings),
        Err(error) => findings.report_error("lock", &error.into()),
    }
}

/// Prints the server reports. Returns `Some(error)` if they could not be read.
async fn report_servers(
    coordinator: &Coordinator,
    findings: &mut Findings,
) -> Result<Option<CliError>, CliError> {
    match coordinator.server_reports().await {
        Ok(servers) => {
            for server in &servers {
                report_server(coordinator.backend_name(), server, findings)?;
            }
            Ok(None)
        }
        Err(error) => Ok(Some(error.into())),
    }
}

fn report_server(backend: &str, server: &ServerReport, findings: &mut Findings) -> Result<(), CliError> {
    let at = &server.endpoint;
    if let Some(version) = &server.version {
        let role = server.role.as_ref().map(|role| format!(", {role}")).unwrap_or_default();
        findings.report_ok("server", &format!("{at} is {backend} {version}{role}"))?;
        findings.server_responded = true;
    }
    for finding in &server.findings {
        findings.report_issue(
            finding.severity,
            "server",
            &format!("{at}: {}", finding.description),
            &finding.remedy,
        )?;
    }
    let apart = match server.clock_skew {
        Some(ClockSkew::Ahead(by)) if by >= CLOCK_SKEW_THRESHOLD => Some((by, "ahead of")),
        Some(ClockSkew::Behind(by)) if by >= CLOCK_SKEW_THRESHOLD => Some((by, "behind")),
        Some(_) => None,
        None => return Ok(()),
    };
    match apart {
        None => findings.report_ok("clock", &format!("{at}: its clock agrees with this machine's")),
        Some((by, how)) => {
            let what = format!("{at}: its clock is {:?} {how} this machine's", rounded(by));
            let remedy =
                "synchronise both clocks with NTP; the skew affects displayed times, but not deadlines";
            findings.report_issue(Severity::Note, "clock", &what, remedy)
        }
    }
}

fn report_capabilities(coordinator: &Coordinator, findings: &mut Findings) -> Result<(), CliError> {
    let (promises, remedy) = (
        coordinator.capabilities(),
        "pass the fencing token to the protected resource; if that is not enough, use etcd or ZooKeeper",
    );
    if !promises.safe_deadline {
        let what =
            "a jump of the servers' clock, a failover or an eviction can give a lock away while it is held";
        findings.report_issue(Severity::Note, "promises", what, remedy)?;
    }
    if !promises.durable_tokens {
        let what = "a failover may lose the newest fencing tokens";
        findings.report_issue(Severity::Note, "promises", what, remedy)?;
    }
    Ok(())
}

fn report_ttl(coordinator: &Coordinator, findings: &mut Findings) -> Result<(), CliError> {
    if let Some(found) = crate::shortened_ttl::finding(coordinator) {
        return findings.report_issue(found.severity, "ttl", &found.description, &found.remedy);
    }
    let status = coordinator.status().borrow();
    let (Some(granted), requested) = (status.ttl, status.requested_ttl) else { return Ok(()) };
    if granted <= requested {
        return findings.report_ok("ttl", &format!("the service grants a TTL of {granted:?}"));
    }
    let what = format!("the service grants a TTL of {granted:?} instead of the requested {requested:?}");
    let remedy = "the servers limit the TTL: ZooKeeper grants at least 2 ticks; etcd grants whole seconds, and \
                  at least 1.5 election timeouts";
    findings.report_issue(Severity::Note, "ttl", &what, remedy)
}

/// Acquires and releases an uncontended lock. Returns the sorted cycle durations.
async fn measure_lock_cycles(coordinator: &Coordinator) -> Result<Vec<Duration>, Error> {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let mutex = coordinator.mutex(format!("leasehold doctor/{}-{since}", std::process::id()));
    let mut times = Vec::with_capacity(LATENCY_SAMPLES);
    for _ in 0..LATENCY_SAMPLES {
        let begun = Instant::now();
        mutex.lock().await?.release().await?;
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

fn report_latency(
    coordinator: &Coordinator,
    times: &[Duration],
    findings: &mut Findings,
) -> Result<(), CliError> {
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    let what = format!(
        "a lock is acquired and released in {:?} (median), {:?} (slowest of {})",
        rounded(median),
        rounded(worst),
        times.len()
    );
    let ttl = coordinator.status().borrow().ttl.unwrap_or(Duration::MAX);
    if worst > ttl / 3 {
        let remedy = "such a slow renewal can lose locks; use a longer TTL, faster disks or a nearer service";
        findings.report_issue(Severity::Warning, "lock", &what, remedy)
    } else {
        findings.report_ok("lock", &what)
    }
}

fn remedy_of(status: u8, server_responded: bool) -> &'static str {
    match status {
        UNAVAILABLE if server_responded => {
            "a server responds, but the request is not served: see the server's log; writes may be paused or slow, or a cluster may lack its majority"
        }
        UNAVAILABLE => {
            "check that a majority of the servers runs, the port is correct and reachable from here, and the URL matches the service's use of TLS"
        }
        NO_PERMISSION => {
            "check the user, password and client certificate in the URL, and which commands, keys and channels this user may use"
        }
        UNTRUSTED => {
            "check the trusted authorities (tls_ca) and the server's certificate: its hosts, dates and issuer, and whether it may be used as a server certificate"
        }
        USAGE => "correct the URL or the options",
        _ => "see the log of the service",
    }
}

/// Rounds a duration down for display.
fn rounded(time: Duration) -> Duration {
    let unit = if time >= Duration::from_secs(1) { 10_000_000 } else { 10_000 };
    Duration::from_nanos(u64::try_from(time.as_nanos() / unit * unit).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use leasehold::ErrorKind;

    use super::*;

    #[test]
    fn durations_are_rounded_for_display() {
        assert_eq!(format!("{:?}", rounded(Duration::from_nanos(1_234_567))), "1.23ms");
        assert_eq!(format!("{:?}", rounded(Duration::from_millis(2_345))), "2.34s");
    }

    #[test]
    fn each_connection_error_has_a_remedy() {
        let status = |kind| CliError::from(Error::new(kind, "connect", "x")).status;
        assert!(remedy_of(status(ErrorKind::Unavailable), false).contains("port"));
        assert!(!remedy_of(status(ErrorKind::Unavailable), true).contains("port"));
        assert!(remedy_of(status(ErrorKind::Unauthenticated), false).contains("password"));
        assert!(remedy_of(status(ErrorKind::Untrusted), false).contains("tls_ca"));
    }
}
