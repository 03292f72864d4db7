//! The verdict on a run, combining the history checker's report with other checks.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, fs};

use leasehold_history::{Checker, Event, EventKind, History, Report, read_files};

use crate::availability::{Availability, OUTAGE};
use crate::nemesis::Exemptions;
use crate::operator::DIVERGED;
use crate::page;
use crate::progress::Progress;
use crate::resource::{LogLine, cross_check};
use crate::run::{Options, STALLED};
use crate::scenario::Scenario;
use crate::service::ServiceKind;

/// The time allowed to detect a loss: the library's longest timer (one second), plus a margin for a
/// busy machine.
const GRACE: Duration = Duration::from_secs(2);

/// The maximum delay of the event log on a busy machine.
const EVENT_LOG_LAG: Duration = Duration::from_millis(1500);

/// The time allowed to grant a free lock while etcd is available.
const ETCD_MAX_GRANT_DELAY: Duration = Duration::from_secs(2);

/// A fault phase of this length should resume a paused holder after its successor's grant. About
/// half of all pauses do so.
const MIN_TIME_FOR_STALE_ACCESS: Duration = Duration::from_secs(75);

/// The faults that can hold up an etcd leader and then let it continue. It may then revoke leases
/// that its successor has renewed, as described under "Versions" on the guide's etcd page.
///
/// These revocations can arrive 7 s after the fault (seen with 3.4.23 and 3.7.5), so the allowed
/// delay of the event log must be longer than that.
const ETCD_EARLY_EXPIRY_FAULTS: [&str; 3] = ["pause-leader", "pause-server", "slow-fsync"];

/// Returns the required number of faults: one per 15 seconds of the fault phase, up to five.
fn min_faults(fault_duration: Duration) -> usize {
    usize::try_from(fault_duration.as_secs() / 15).map_or(5, |faults| faults.clamp(1, 5))
}

/// The results of a run, apart from the histories.
#[derive(Debug)]
pub struct Evidence {
    /// Problems with processes.
    pub problems: Vec<String>,
    /// The expired sessions with their expiry times.
    pub expired: HashMap<String, u64>,
    /// The duration of the fault phase.
    pub fault_duration: Duration,
    /// The guarantees that the faults weaken by design.
    pub exemptions: Exemptions,
    /// The path of the resource's log.
    pub resource_log: PathBuf,
    /// The leak monitor's summary.
    pub leak_summary: String,
    /// The run's duration.
    pub took: Duration,
}

/// The verdict on a run.
#[derive(Debug)]
pub struct Verdict {
    /// The run's service, name and seed.
    pub title: String,
    /// The history checker's report.
    pub report: Report,
    /// The number of expired sessions.
    pub expiries: usize,
    /// Other problems, such as failed processes, too few expiries or mismatched logs.
    pub problems: Vec<String>,
    /// Other measurements, as text.
    pub seen: String,
    /// The run's duration.
    pub took: Duration,
    /// The output directory.
    pub dir: PathBuf,
    /// The command that repeats the run.
    pub command: String,
}

impl Verdict {
    /// Returns `true` if the run has no violation and no problem.
    pub fn is_sound(&self) -> bool {
        self.report.is_sound() && self.problems.is_empty()
    }

    /// Returns a single-line summary.
    pub fn line(&self) -> String {
        let report = &self.report;
        let faults: Vec<usize> = injected_faults(report).map(|(_, count)| count).collect();
        format!(
            "{}: {} operations ({} unanswered), {} grants, {} losses, {} sessions expired, {} faults of {} kinds, \
             {} stale operations rejected, {} violations, {:.0} s",
            self.title,
            report.operations,
            report.unanswered,
            report.grants,
            report.losses,
            self.expiries,
            faults.iter().sum::<usize>(),
            faults.len(),
            report.stale_rejections,
            report.violations.len() + self.problems.len(),
            self.took.as_secs_f64(),
        )
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = &self.report;
        let faults: Vec<_> = report.faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        writeln!(f, "{}", self.line())?;
        write!(f, "  faults: {}", if faults.is_empty() { "none".to_owned() } else { faults.join(", ") })?;
        if !self.seen.is_empty() {
            write!(f, "\n  {}", self.seen)?;
        }
        for problem in &self.problems {
            write!(f, "\n  {problem}")?;
        }
        for violation in report.violations.iter().take(10) {
            write!(f, "\n  {violation}")?;
        }
        if !self.is_sound() {
            write!(f, "\n  histories: {}\n  again: {}", self.dir.display(), self.command)?;
        }
        Ok(())
    }
}

/// Returns the longest allowed wait while no fault is active. The bound covers the expiry of dead
/// workers' sessions, new sessions for the waiters, and the holds of all predecessors.
pub fn progress_bound(options: &Options, exemptions: &Exemptions) -> Duration {
    let workload = &options.workload;
    let tasks = u32::try_from(workload.processes * workload.sessions * workload.tasks).unwrap_or(u32::MAX);
    let names = u32::try_from(workload.names * options.recipes.len()).unwrap_or(1).max(1);
    // A hold has at most two sleeps and four requests.
    let tenures = (workload.longest_rest * 2 + Duration::from_millis(100)) * (tasks / names + 1);
    let ended = if workload.steady { Duration::ZERO } else { options.ttl * 3 };
    ended + Duration::from_secs(5) + tenures + exemptions.recovery
}

/// Checks a run's histories and evidence.
///
/// # Errors
/// If a history cannot be read.
pub fn judge(options: &Options, evidence: Evidence) -> Result<Verdict, String> {
    let files: Vec<PathBuf> = fs::read_dir(&options.dir)
        .map_err(|error| error.to_string())?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"))
        .collect();
    let events =
        read_files(files).map_err(|error| format!("{error}: {:?}", std::error::Error::source(&error)))?;

    let log = fs::read_to_string(&evidence.resource_log).map_err(|error| error.to_string())?;
    let log: Vec<LogLine> =
        log.lines().map(serde_json::from_str).collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    let mut problems = evidence.problems;
    problems.extend(cross_check(&log, &events));

    let expiries = expiries(&evidence.expired, &events);
    let min_expiries = (options.min_expiries)(evidence.fault_duration);
    if expiries < min_expiries {
        problems.push(format!("{expiries} sessions expired, but the run requires {min_expiries}"));
    }

    let mut seen = evidence.leak_summary;
    if options.scenario == Scenario::Member {
        let limit = if options.service == ServiceKind::Etcd { ETCD_MAX_GRANT_DELAY } else { options.ttl / 2 };
        let availability = Availability::of(&events, options.ttl, limit);
        problems.extend(availability.problems());
        seen = availability.to_string();
    } else if options.workload.steady {
        let progress = Progress::of(&events);
        problems.extend(progress.problems(progress_bound(options, &evidence.exemptions)));
        seen = progress.to_string();
    }

    let history = History::new(events);
    let mut checker = Checker::new()
        .grace(GRACE)
        .event_log_lag(EVENT_LOG_LAG + evidence.exemptions.event_log_lag)
        .progress_within(progress_bound(options, &evidence.exemptions))
        .also_documented("try", "Lost");
    // Losing data would also break mutual exclusion on Redis, but our server syncs every write, has
    // no replicas and never evicts keys.
    if options.service == ServiceKind::Redis && evidence.exemptions.clock_jumps {
        checker = checker.without_mutual_exclusion();
    }
    if options.service.has_safe_deadline() {
        checker = checker.with_safe_deadlines();
    }
    if options.service == ServiceKind::Etcd {
        checker = ETCD_EARLY_EXPIRY_FAULTS.into_iter().fold(checker, Checker::allow_early_expiry_during);
    }
    if matches!(options.service, ServiceKind::ZooKeeper | ServiceKind::Kubernetes) {
        checker = checker.without_atomic_try_lock();
    }
    let long_enough = evidence.fault_duration >= MIN_TIME_FOR_STALE_ACCESS;
    if evidence.exemptions.expects_stale_rejection && options.fenced && long_enough {
        checker = checker.expect_stale_rejections(1);
    }
    let report = checker.check(&history);

    let faults: usize = injected_faults(&report).map(|(_, count)| count).sum();
    if faults < min_faults(evidence.fault_duration) {
        problems.push(format!("{faults} faults are too few for a meaningful run"));
    }

    let verdict = Verdict {
        title: format!("{} {} seed {}", options.service.name(), options.name, options.seed),
        report,
        expiries,
        problems,
        seen,
        took: evidence.took,
        dir: options.dir.clone(),
        command: command(options),
    };
    page::write(&verdict, &history).map_err(|error| error.to_string())?;
    Ok(verdict)
}

/// Counts the injected faults by kind.
fn injected_faults(report: &Report) -> impl Iterator<Item = (&str, usize)> {
    let faults = report.faults.iter().map(|(kind, count)| (kind.as_str(), *count));
    faults.filter(|(kind, _)| ![STALLED, DIVERGED, OUTAGE].contains(kind))
}

/// Returns the command that repeats a run.
fn command(options: &Options) -> String {
    let script = if options.previous.is_some() { "steps/upgrade" } else { "chaos" };
    let what = if options.scenario == Scenario::Faults { "fault" } else { "scenario" };
    let mut command = format!(
        "ci/{script}.sh --service {} --{what} {} --seed {} --minutes {:.1}",
        options.service.name(),
        options.name,
        options.seed,
        options.time.as_secs_f64() / 60.0
    );

    if options.recipes.len() == 1 && options.scenario == Scenario::Faults {
        command.push_str(&format!(" --recipe {}", options.recipes[0].name()));
    }
    if !options.fenced {
        command.push_str(" --no-fence");
    }
    if options.leaks {
        command.push_str(" --leak");
    }

    command
}

/// Counts the expired sessions, except sessions that their owners closed first. A close after a
/// loss, as in an outage, has no effect and is ignored.
fn expiries(expired: &HashMap<String, u64>, events: &[Event]) -> usize {
    let mut over: HashMap<&str, (u64, &str)> = HashMap::new();
    for event in events {
        if let EventKind::SessionLost { session, reason } = &event.kind {
            over.entry(session).or_insert((event.at, reason));
        }
    }
    let was_closed = |session: &str, at: u64| {
        over.get(session).is_some_and(|(over, reason)| *reason == crate::worker::CLOSED && *over <= at)
    };
    expired.iter().filter(|(session, at)| !was_closed(session, **at)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::CLOSED;

    #[test]
    fn expiry_count_excludes_sessions_already_closed_by_their_owner() {
        let lost = |session: &str, at, reason: &str| Event {
            at,
            process: "w0".into(),
            kind: EventKind::SessionLost { session: session.into(), reason: reason.into() },
        };
        let expired = ["silent", "closed", "closed late", "in an outage"].map(|name| (name.to_owned(), 15));
        let events = [
            lost("closed", 14, CLOSED),
            lost("closed late", 16, CLOSED),
            lost("in an outage", 8, "DeadlinePassed"),
            lost("in an outage", 8, CLOSED),
        ];
        assert_eq!(expiries(&expired.into(), &events), 3);
    }
}
