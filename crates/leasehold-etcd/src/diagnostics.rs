//! Status reports for the cluster's members.

use std::time::Duration;

use etcd_client::{ResponseHeader, StatusResponse};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Finding, ServerReport, Severity};
use tokio::time::timeout;

use crate::connection::ClientSource;
use crate::connection::endpoint::{HasHeader, ServerConnection};
use crate::connection::source::Settings;
use crate::error::unsupported_server::{self, MIN_RANGE_COMPARISON_VERSION};
use crate::error::{ErrorClass, Idempotency, NO_SPACE_REMEDY, RequestFailure, backend_error};

const WHAT: &str = "checking the members";

/// The leader ID reported by a member that has no leader.
const NO_LEADER: u64 = 0;

/// Queries each member separately, or the application's client once.
pub(crate) async fn server_reports(source: &ClientSource, time_limit: Duration) -> Vec<ServerReport> {
    let clusters = Mutex::new(Vec::new());
    let report = |endpoint| async {
        let (report, cluster) = server_report(source, endpoint, time_limit).await;
        if let Some(cluster) = cluster {
            clusters.lock().push((report.endpoint.clone(), cluster));
        }
        report
    };
    let mut reports = match source {
        ClientSource::Config(members) => members.endpoints.reports(time_limit, |at| report(Some(at))).await,
        ClientSource::Provided(..) => vec![report(None).await],
    };

    let clusters = clusters.into_inner();
    let Some((_, first)) = clusters.first() else { return reports };
    let are_mixed = clusters.iter().any(|(_, cluster)| cluster != first);
    if are_mixed {
        for report in &mut reports {
            let Some((_, cluster)) = clusters.iter().find(|(at, _)| *at == report.endpoint) else { continue };
            report.findings.push(Finding::new(
                Severity::Problem,
                format!("the member belongs to cluster {cluster:x}, but not all servers in the URL do"),
                "remove servers that belong to other clusters from the URL; if a member has lost \
                 its data, remove it from its cluster and add it again",
            ));
        }
    }
    reports
}

/// Returns a member's report and cluster ID.
async fn server_report(
    source: &ClientSource,
    endpoint: Option<Endpoint>,
    time_limit: Duration,
) -> (ServerReport, Option<u64>) {
    let label = match &endpoint {
        Some(endpoint) => endpoint.to_string(),
        None => source.endpoint(),
    };
    let mut report = ServerReport::new(label.clone());

    let mut cluster = None;
    let reply = timeout(time_limit, status(source, endpoint.clone(), time_limit, &mut cluster)).await;
    let error = match reply {
        Ok(Ok(status)) => {
            read_status(&status, &mut report);
            return (report, status.header().map(ResponseHeader::cluster_id));
        }
        Ok(Err(failed)) if failed.class == ErrorClass::Refused(BackendErrorKind::PermissionDenied) => {
            let what = "the member is up, but reports its version and alarms only to an administrator";
            report.findings.push(Finding::new(
                Severity::Note,
                what,
                "to check these too, connect as a user with the root role",
            ));
            return (report, cluster);
        }
        Ok(Err(failed)) => backend_error(WHAT, &label, failed, Idempotency::ReadOnly),
        Err(_) => {
            let message = format!("{WHAT}: etcd at {label} did not answer within {time_limit:?}");
            BackendError::new(BackendErrorKind::Unavailable, message)
        }
    };

    let error = source.diagnose_tls(WHAT, endpoint.as_slice(), error, time_limit).await;
    report.findings.push(Finding::from_error(error));
    (report, cluster)
}

/// Requests a member's status. If that requires authentication, `cluster` is set before logging in.
async fn status(
    source: &ClientSource,
    endpoint: Option<Endpoint>,
    time_limit: Duration,
    cluster: &mut Option<u64>,
) -> Result<StatusResponse, RequestFailure> {
    let settings = Settings::new(time_limit, time_limit).for_status();
    let server = source.connect(endpoint, &settings).await?;

    // Only log in if we have to, since it is expensive and requires a leader.
    match server.status().await.map_err(RequestFailure::from) {
        Err(failed) if failed.class.is_auth_error() => {
            *cluster = match server.ping().await {
                Ok(pong) => pong.header().map(ResponseHeader::cluster_id),
                Err(_) => None,
            };
            server.request(ServerConnection::status).await
        }
        status => status,
    }
}

fn read_status(status: &StatusResponse, report: &mut ServerReport) {
    report.version = Some(status.version().to_owned());
    if let Some(error) = unsupported_server_error(status) {
        report.findings.push(Finding::from_error(error));
        return;
    }

    let member = status.header().map_or(0, etcd_client::ResponseHeader::member_id);
    let role = match status.leader() {
        _ if status.is_learner() => "learner",
        NO_LEADER => "follower without a leader",
        leader if leader == member => "leader",
        _ => "follower",
    };
    report.role = Some(role.to_owned());

    if status.leader() == NO_LEADER {
        report.findings.push(Finding::new(
            Severity::Problem,
            "the member has no leader, so it cannot grant locks or renew sessions",
            "restore a majority of the members and the network between them",
        ));
    }
    if status.is_learner() {
        report.findings.push(Finding::new(
            Severity::Warning,
            "the member is a learner, so it cannot serve locks",
            "promote it, or take it out of the URL",
        ));
    }

    // A missing leader is reported above.
    let errors = status.errors().iter().filter(|error| !error.ends_with("no leader"));
    report.findings.extend(errors.map(|error| {
        let remedy =
            if error.contains("NOSPACE") { NO_SPACE_REMEDY } else { "see etcdctl alarm list and etcd's log" };
        Finding::new(Severity::Problem, format!("the member reports: {error}"), remedy)
    }));

    report.findings.extend(known_bugs(status.version()));
}

/// Returns the error that opening a session would produce if the server is unsupported.
fn unsupported_server_error(status: &StatusResponse) -> Option<BackendError> {
    let version = status.version();
    if status.header().is_none_or(|header| header.cluster_id() == 0) {
        return Some(unsupported_server::no_leases_error(&format!(
            "this server reports version {version}, but"
        )));
    }

    if parse_version(version)? < MIN_RANGE_COMPARISON_VERSION {
        return Some(unsupported_server::no_range_comparisons_error(&format!("version {version}")));
    }
    None
}

/// An etcd bug that breaks a guarantee of this backend.
struct KnownBug {
    affects: fn((u32, u32, u32)) -> bool,
    severity: Severity,
    description: &'static str,
    remedy: &'static str,
}

const KNOWN_BUGS: [KnownBug; 6] = [
    KnownBug {
        affects: |version| version < (3, 4, 31) || ((3, 5, 0)..(3, 5, 13)).contains(&version),
        severity: Severity::Warning,
        description: "after a leader change, this version may revoke a renewed lease (etcd issue 15247): a holder can lose its lock before its deadline",
        remedy: "update to 3.4.31 or 3.5.13 or later; until then only fencing protects data",
    },
    KnownBug {
        affects: |version| version < (3, 4, 31) || ((3, 5, 0)..(3, 5, 13)).contains(&version),
        severity: Severity::Warning,
        description: "a watch that falls behind a compaction may skip events (etcd issue 17529): sessions then notice changes late",
        remedy: "update to 3.4.31 or 3.5.13 or later",
    },
    KnownBug {
        affects: |version| {
            version < (3, 4, 38)
                || ((3, 5, 0)..(3, 5, 23)).contains(&version)
                || ((3, 6, 0)..(3, 6, 5)).contains(&version)
        },
        severity: Severity::Warning,
        description: "this version may confirm the renewal of a revoked lease (etcd issue 20590): the holder then detects the loss only from its deleted keys",
        remedy: "update to 3.4.38, 3.5.23 or 3.6.5 or later",
    },
    KnownBug {
        affects: |version| ((3, 5, 0)..(3, 5, 3)).contains(&version),
        severity: Severity::Problem,
        description: "after a member is killed, its data may differ from the rest of the cluster (etcd 3.5.0 to 3.5.2)",
        remedy: "update to 3.5.3 or later, and compare the members with etcdctl endpoint hashkv",
    },
    KnownBug {
        affects: |version| {
            version < (3, 4, 42)
                || ((3, 5, 0)..(3, 5, 28)).contains(&version)
                || ((3, 6, 0)..(3, 6, 9)).contains(&version)
        },
        severity: Severity::Warning,
        description: "after a leader change, a member may answer a linearizable read with stale \
         data (etcd issue 20418)",
        remedy: "update to 3.4.42, 3.5.28 or 3.6.9 or later",
    },
    // No release has a fix, so this is only a note.
    KnownBug {
        affects: |_| true,
        severity: Severity::Note,
        description: "a leader that resumes after being frozen for two thirds of the TTL may revoke a renewed lease (etcd issue 22714): a holder can lose its lock before its deadline",
        remedy: "restart a suspended member instead of resuming it, and use fencing",
    },
];

fn parse_version(version: &str) -> Option<(u32, u32, u32)> {
    let mut numbers = version.split(['.', '-', '+']).map_while(|number| number.parse().ok());
    Some((numbers.next()?, numbers.next()?, numbers.next()?))
}

fn known_bugs(version: &str) -> impl Iterator<Item = Finding> {
    let version = parse_version(version);
    // An unparsable version has no known bugs.
    let bugs =
        version.into_iter().flat_map(|version| KNOWN_BUGS.iter().filter(move |bug| (bug.affects)(version)));
    bugs.map(|bug| Finding::new(bug.severity, bug.description, bug.remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frozen_leader_is_a_note_for_every_version() {
        for version in ["3.4.23", "3.5.36", "3.6.17", "3.7.5"] {
            let notes: Vec<_> = known_bugs(version).filter(|bug| bug.severity == Severity::Note).collect();
            assert!(matches!(&notes[..], [note] if note.description.contains("22714")), "{notes:?}");
        }
    }

    #[test]
    fn known_bugs_are_reported_only_for_affected_versions() {
        let revoked = "15247";
        let skipped = "17529";
        let renewed = "20590";
        let data = "3.5.0 to 3.5.2";
        let stale = "20418";

        for (versions, bugs) in [
            (
                &["3.3.27", "3.4.23", "3.4.30", "3.5.3", "3.5.12", "2.3.8"][..],
                &[revoked, skipped, renewed, stale][..],
            ),
            (&["3.5.0", "3.5.2", "3.5.0-rc.1"], &[revoked, skipped, renewed, data, stale]),
            (&["3.4.31", "3.4.37", "3.5.13", "3.5.22", "3.5.13+git", "3.6.0", "3.6.4"], &[renewed, stale]),
            (&["3.4.38", "3.4.41", "3.5.23", "3.5.27", "3.6.5", "3.6.8"], &[stale]),
            (&["3.4.42", "3.5.28", "3.6.9", "3.7.0", "4.0.0", "", "unknown", "3.5"], &[]),
        ] {
            for version in versions {
                let fixable = known_bugs(version).filter(|finding| finding.severity != Severity::Note);
                let found: Vec<_> = fixable.map(|finding| finding.description).collect();
                assert_eq!(found.len(), bugs.len(), "{version}: {found:?}");
                assert!(found.iter().zip(bugs).all(|(what, bug)| what.contains(bug)), "{version}: {found:?}");
            }
        }
    }
}
