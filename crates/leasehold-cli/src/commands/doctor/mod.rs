//! `leasehold doctor`.

mod failure;
mod findings;
mod records;
mod sessions;
mod setup;
mod smoke_test;

use std::time::{Duration, Instant};

use clap::Args;
use leasehold::backend::{ClockSkew, Finding, ServerReport, Severity};
use leasehold::config::parse_duration;
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::config::DEFAULT_TIMEOUT;

use self::failure::{Failure, Step, cause_and_remedy};
use self::findings::{Findings, rounded};
use self::records::report_records;
use self::sessions::Sessions;
use self::setup::report_setup;
use self::smoke_test::SmokeTest;
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, CliResult, Exit, SOFTWARE};
use crate::output::Format;
use crate::supervise::Signals;
use crate::warnings;

/// A smaller clock skew does not matter for displayed times.
const CLOCK_SKEW_THRESHOLD: Duration = Duration::from_secs(1);

/// The shortest TTL that etcd grants with its default settings.
const USUAL_MIN_ETCD_TTL: Duration = Duration::from_secs(2);

/// Check the service for problems and suggest fixes
///
/// Checks the connection, the servers' versions, known bugs and guarantees, the granted TTL, and
/// the clock skew between the servers and this machine, and looks for jobs with more than 10,000
/// records that never expire. It then does what an application would do: it takes a private lock
/// and hands it to a second session, which must be woken by a notification. Use your application's
/// URL so that the checks run with the same permissions.
///
/// The lock and sessions are cleaned up afterwards, even after a failure or Ctrl-C. If the
/// namespace is new, it is set up as usual and left in place. A missing PostgreSQL schema is
/// reported but not created.
///
/// The exit status is 0 if there are only notes and warnings. A failed request results in its usual
/// status, such as 69 or 77, and any other problem results in 70.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The TTL to request. Defaults to the URL's TTL, or 15s (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let mut signals = Signals::listen()?;
    let mut findings = Findings::new(arguments.format);
    let mut sessions = Sessions::default();

    let checked = tokio::select! {
        checked = run_checks(connection, arguments.ttl, &mut sessions, &mut findings) => checked,
        signal = signals.next_terminating(|| ()) => Ok(Exit::Signal(signal)),
    };

    // Another signal doesn't interrupt this brief cleanup, because `timeout` sends its signal
    // twice.
    let is_clean = sessions.close().await;
    let exit = checked?;

    if !is_clean {
        let what = "the service did not confirm that the test lock was removed";
        let remedy = "wait for its session to expire; the lock does not block any application";
        findings.report("cleanup", &Finding::new(Severity::Warning, what, remedy))?;
    }
    Ok(exit)
}

async fn run_checks(
    connection: &ConnectionArgs,
    ttl: Option<Duration>,
    sessions: &mut Sessions,
    findings: &mut Findings,
) -> CliResult {
    let builder = connection.without_setup()?.builder(ttl, Some("leasehold doctor")).await?;

    // The server reports matter most when no session can be opened.
    let servers = builder.clone().server_reports().await;
    for server in servers.iter().flatten() {
        report_server(builder.backend_name(), server, findings)?;
    }

    let begun = Instant::now();
    let coordinator = match sessions.open(builder).await {
        Ok(coordinator) => coordinator,
        Err(error) if findings.server_responded => return report_failure(Step::Open.failed(error), findings),
        // The server reports have already identified the problem.
        Err(error) if findings.worst == Some(Severity::Problem) => {
            return Ok(Exit::Status(CliError::from(error).status));
        }
        // The command line is wrong, not the service.
        Err(error) if error.kind() == ErrorKind::InvalidConfig => return Err(error.into()),
        Err(error) => return report_failure(Step::Reach.failed(error), findings),
    };
    let status = coordinator.status().borrow();
    let took = rounded(begun.elapsed());

    if let Err(error) = &servers {
        let (cause, remedy) = cause_and_remedy(error, Step::Open);
        let what = format!("cannot read the server reports: {cause}");
        findings.report("servers", &Finding::new(Severity::Note, what, remedy))?;
    }

    let what = format!("{} at {} opens a session in {took:?}", status.backend, status.endpoint);
    findings.report_ok("reach", &what)?;

    let request_timeout = connection.parsed_url()?.request_timeout().unwrap_or(DEFAULT_TIMEOUT);
    let servers = servers.as_deref().unwrap_or_default();
    report_capabilities(&coordinator, findings)?;
    report_ttl(&coordinator, findings)?;
    report_ensemble_ttl(&coordinator, servers, findings)?;
    report_election_timeout(&coordinator, servers, sessions, findings).await?;
    report_setup(&coordinator, servers, request_timeout, findings).await?;
    report_records(&coordinator, findings).await?;

    if connection.parsed_url()?.is_read_only() {
        let what = "the URL is read-only, so locks and notifications were not tested";
        let remedy = "to test them, run leasehold doctor without read_only=true";
        findings.report("lock", &Finding::new(Severity::Note, what, remedy))?;
        return Ok(exit_for(findings));
    }

    let smoke_test = SmokeTest::new(coordinator, request_timeout);
    match smoke_test.measure_lock_cycles().await {
        Ok(times) => report_latency(&times, status.ttl.unwrap_or(Duration::MAX), findings)?,
        Err(failure) => return report_failure(failure, findings),
    }

    match smoke_test.hand_over(sessions).await {
        Ok(took) => {
            let what = format!("a release hands the lock to a second session in {:?}", rounded(took));
            findings.report_ok("handoff", &what)?;
        }
        Err(failure) => return report_failure(failure, findings),
    }
    findings.report_ok("cleanup", "the test lock was removed")?;

    Ok(exit_for(findings))
}

fn exit_for(findings: &Findings) -> Exit {
    if findings.worst == Some(Severity::Problem) { Exit::Status(SOFTWARE) } else { Exit::SUCCESS }
}

fn report_failure(failure: Failure, findings: &mut Findings) -> CliResult {
    findings.report(failure.check, &failure.finding)?;
    Ok(Exit::Status(failure.status))
}

fn report_server(backend: &str, server: &ServerReport, findings: &mut Findings) -> Result<(), CliError> {
    let endpoint = &server.endpoint;

    // An unsupported version is not "ok", and is mentioned in the problem instead.
    let is_fit = |version: &str| {
        let mut problems = server.findings.iter().filter(|finding| finding.severity == Severity::Problem);
        !problems.any(|problem| problem.description.contains(&format!("version {version}")))
    };
    if let Some(version) = &server.version
        && is_fit(version)
    {
        let role = server.role.as_ref().map(|role| format!(", {role}")).unwrap_or_default();
        findings.report_ok("server", &format!("{endpoint} is {backend} {version}{role}"))?;
        findings.server_responded = true;
    }

    for Finding { severity, description, remedy, .. } in &server.findings {
        findings.report("server", &Finding::new(*severity, format!("{endpoint}: {description}"), remedy))?;
    }

    report_clock(backend, server, findings)
}

fn report_clock(backend: &str, server: &ServerReport, findings: &mut Findings) -> Result<(), CliError> {
    let endpoint = &server.endpoint;
    let (skew, direction) = match server.clock_skew {
        Some(ClockSkew::Ahead(skew)) if skew >= CLOCK_SKEW_THRESHOLD => (skew, "ahead of"),
        Some(ClockSkew::Behind(skew)) if skew >= CLOCK_SKEW_THRESHOLD => (skew, "behind"),
        Some(_) => {
            return findings.report_ok("clock", &format!("{endpoint}: its clock agrees with this machine's"));
        }
        None => return Ok(()),
    };

    let what = format!("{endpoint}: its clock is {:?} {direction} this machine's", rounded(skew));
    let remedy = match backend {
        "postgres" | "redis" => {
            "synchronise both clocks with NTP, but slew the server's clock, because a forward jump \
             expires sessions early and can give a lock two holders"
        }
        _ => "synchronise both clocks with NTP; the skew affects displayed times, but not deadlines",
    };
    findings.report("clock", &Finding::new(Severity::Note, what, remedy))
}

fn report_capabilities(coordinator: &Coordinator, findings: &mut Findings) -> Result<(), CliError> {
    let promises = coordinator.capabilities();
    let remedy =
        "pass the fencing token to the protected resource; if that is not enough, use etcd or ZooKeeper";

    if !promises.safe_deadline {
        let what =
            "a clock jump or data loss on the servers can cause a lock to be granted while it is still held";
        findings.report("promises", &Finding::new(Severity::Note, what, remedy))?;
    }

    if !promises.durable_tokens {
        let what = "a failover may lose the newest fencing tokens";
        let remedy = match coordinator.status().borrow().backend {
            "postgres" | "redis" => {
                "keep the servers' clocks synchronised, or raise the epoch after a failover"
            }
            _ => remedy,
        };
        findings.report("promises", &Finding::new(Severity::Note, what, remedy))?;
    }
    Ok(())
}

fn report_ttl(coordinator: &Coordinator, findings: &mut Findings) -> Result<(), CliError> {
    if let Some(finding) = warnings::shortened_ttl(&coordinator.status().borrow()) {
        return findings.report("ttl", &finding);
    }

    let status = coordinator.status().borrow();
    let Some(granted) = status.ttl else { return Ok(()) };
    let requested = status.requested_ttl;
    if granted <= requested {
        return findings.report_ok("ttl", &format!("the service grants a TTL of {granted:?}"));
    }

    let what = format!("the service grants a TTL of {granted:?} instead of the requested {requested:?}");
    let remedy = match status.backend {
        "zookeeper" => {
            "request the granted TTL, or for a faster takeover, lower tickTime on all servers; a \
             minSessionTimeout below 2 ticks is unsafe unless every client sets the tick option"
        }
        _ => "request the granted TTL; etcd grants whole seconds, and at least 1.5 election timeouts",
    };
    findings.report("ttl", &Finding::new(Severity::Note, what, remedy))
}

/// Warns if a ZooKeeper ensemble with the usual settings needs more than the TTL to replace a dead
/// leader. By default, a server does not reveal its settings.
fn report_ensemble_ttl(
    coordinator: &Coordinator,
    servers: &[ServerReport],
    findings: &mut Findings,
) -> Result<(), CliError> {
    let is_member = |server: &ServerReport| match &server.role {
        Some(role) => role != "standalone",
        None => servers.len() > 1,
    };
    if coordinator.backend_name() != "zookeeper" || !servers.iter().any(is_member) {
        return Ok(());
    }

    let needed = coordinator.capabilities().default_ttl;
    let Some(granted) = coordinator.status().borrow().ttl else { return Ok(()) };
    if granted >= needed {
        return Ok(());
    }

    let what = format!("with a TTL of {granted:?}, every lock may be lost if the leader's machine dies");
    let remedy =
        format!("use a TTL of three times syncLimit × tickTime, which is {needed:?} with the usual settings");
    findings.report("ttl", &Finding::new(Severity::Warning, what, remedy))
}

/// Warns if the TTL is shorter than six of an etcd cluster's election timeouts.
///
/// etcd doesn't report that setting, but the shortest TTL it grants is 1.5 election timeouts,
/// rounded up to whole seconds.
async fn report_election_timeout(
    coordinator: &Coordinator,
    servers: &[ServerReport],
    sessions: &mut Sessions,
    findings: &mut Findings,
) -> Result<(), CliError> {
    let has_peers = |server: &ServerReport| match &server.role {
        Some(role) => role != "leader",
        None => servers.len() > 1,
    };
    if coordinator.backend_name() != "etcd" || !servers.iter().any(has_peers) {
        return Ok(());
    }

    // If the service is unhealthy, the remaining checks will say so.
    let probe = sessions.open(coordinator.to_builder().ttl(USUAL_MIN_ETCD_TTL)).await;
    let Ok(probe) = probe else { return Ok(()) };
    let Some(shortest) = probe.status().borrow().ttl else { return Ok(()) };
    let Some(granted) = coordinator.status().borrow().ttl else { return Ok(()) };

    // The election timeout may be much shorter if etcd granted the probe's TTL.
    if shortest <= USUAL_MIN_ETCD_TTL {
        return Ok(());
    }

    // Allow for the rounding, so that exactly six election timeouts are enough.
    let too_short = (shortest - Duration::from_secs(1)) * 4;
    if granted > too_short {
        return Ok(());
    }

    let what = format!("with a TTL of {granted:?}, every lock may be lost while etcd elects a new leader");
    let remedy = format!("use a TTL of six election timeouts, which is about {:?} here", shortest * 4);
    findings.report("ttl", &Finding::new(Severity::Warning, what, remedy))
}

fn report_latency(times: &[Duration], ttl: Duration, findings: &mut Findings) -> Result<(), CliError> {
    let median = times[times.len() / 2];
    let worst = times[times.len() - 1];
    let what = format!(
        "a lock is acquired and released in {:?} (median), {:?} (slowest of {})",
        rounded(median),
        rounded(worst),
        times.len()
    );

    if worst > ttl / 3 {
        let remedy =
            "locks may be lost if renewals are this slow; use a longer TTL, faster disks or a closer service";
        findings.report("lock", &Finding::new(Severity::Warning, what, remedy))
    } else {
        findings.report_ok("lock", &what)
    }
}
