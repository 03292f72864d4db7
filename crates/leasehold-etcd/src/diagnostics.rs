//! Status reports of the cluster's members.

use std::time::Duration;

use etcd_client::{ResponseHeader, StatusResponse};
use futures_util::future::join_all;
use leasehold_core::{Finding, ServerReport, Severity};

use crate::connection::{ClientSource, Connection};
use crate::error::Idempotency;

const WHAT: &str = "check of the members";

/// Queries each member separately, or the application's client once.
pub(crate) async fn server_reports(source: &ClientSource, limit: Duration) -> Vec<ServerReport> {
    let asked = source.per_endpoint().into_iter().map(|member| server_report(member, limit));
    let (mut reports, clusters): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
    let seen: Vec<u64> = clusters.iter().flatten().copied().collect();
    if seen.iter().any(|cluster| *cluster != seen[0]) {
        for (report, cluster) in reports.iter_mut().zip(clusters) {
            let Some(cluster) = cluster else { continue };
            report.findings.push(Finding::new(
                Severity::Problem,
                format!("the member belongs to cluster {cluster:x}, but not all servers of the URL do"),
                "take the servers of other clusters out of the URL; if a member has lost its data, remove it from its cluster and add it again",
            ));
        }
    }
    reports
}

/// Returns a member's report and cluster ID.
async fn server_report(member: ClientSource, limit: Duration) -> (ServerReport, Option<u64>) {
    let endpoint = member.endpoint();
    let status = async {
        let connection = Connection::open(member.clone().without_leader(), limit, limit).await?;
        connection
            .call(WHAT, Idempotency::ReadOnly, |server| {
                let mut maintenance = server.maintenance();
                async move { maintenance.status().await }
            })
            .await
    };
    let mut report = ServerReport::new(endpoint);
    match status.await {
        Ok(status) => {
            read_status(&status, &mut report);
            (report, status.header().map(ResponseHeader::cluster_id))
        }
        Err(error) => {
            let error = member.diagnose_tls(WHAT, error, limit).await;
            report.findings.push(Finding::from_error(error));
            (report, None)
        }
    }
}

fn read_status(status: &StatusResponse, report: &mut ServerReport) {
    report.version = Some(status.version().to_owned());
    let member = status.header().map_or(0, etcd_client::ResponseHeader::member_id);
    let role = match status.leader() {
        _ if status.is_learner() => "learner",
        0 => "follower without a leader",
        leader if leader == member => "leader",
        _ => "follower",
    };
    report.role = Some(role.to_owned());
    if status.leader() == 0 {
        report.findings.push(Finding::new(
            Severity::Problem,
            "the member knows no leader, so it cannot grant locks or renew sessions",
            "restore a majority of the members and the network between them",
        ));
    }
    if status.is_learner() {
        report.findings.push(Finding::new(
            Severity::Warning,
            "the member is a learner, which serves no locks",
            "promote it, or take it out of the URL",
        ));
    }
    // A missing leader is reported above.
    let errors = status.errors().iter().filter(|error| !error.ends_with("no leader"));
    report.findings.extend(errors.map(|error| {
        Finding::new(
            Severity::Problem,
            format!("the member reports: {error}"),
            "see etcdctl alarm list and etcd's log",
        )
    }));
    report.findings.extend(bugs_of(status.version()));
}

/// An etcd bug that breaks a guarantee of this backend.
struct KnownBug {
    affects: fn((u32, u32, u32)) -> bool,
    severity: Severity,
    description: &'static str,
    remedy: &'static str,
}

const KNOWN_BUGS: [KnownBug; 4] = [
    KnownBug {
        affects: |version| version < (3, 4, 31) || ((3, 5, 0)..(3, 5, 13)).contains(&version),
        severity: Severity::Warning,
        description: "after a leader change, this version may revoke a renewed lease (etcd issue 15247): a holder can lose its lock before its deadline",
        remedy: "update to 3.4.31 or 3.5.13 or later; until then only fencing protects data",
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
        description: "after a change of leaders a member may answer a linearizable read with old data (etcd issue 20418)",
        remedy: "update to 3.4.42, 3.5.28 or 3.6.9 or later",
    },
];

fn bugs_of(version: &str) -> impl Iterator<Item = Finding> {
    let mut numbers = version.split(['.', '-', '+']).map_while(|number| number.parse::<u32>().ok());
    let version = (|| Some((numbers.next()?, numbers.next()?, numbers.next()?)))();
    // An unparsable version has no known bugs.
    let bugs =
        version.into_iter().flat_map(|version| KNOWN_BUGS.iter().filter(move |bug| (bug.affects)(version)));
    bugs.map(|bug| Finding::new(bug.severity, bug.description, bug.remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_versions_have_which_bugs() {
        let (revoked, renewed, data, stale) = ("15247", "20590", "3.5.0 to 3.5.2", "20418");
        for (versions, bugs) in [
            (&["3.3.27", "3.4.23", "3.4.30", "3.5.3", "3.5.12", "2.3.8"][..], &[revoked, renewed, stale][..]),
            (&["3.5.0", "3.5.2", "3.5.0-rc.1"], &[revoked, renewed, data, stale]),
            (&["3.4.31", "3.4.37", "3.5.13", "3.5.22", "3.5.13+git", "3.6.0", "3.6.4"], &[renewed, stale]),
            (&["3.4.38", "3.4.41", "3.5.23", "3.5.27", "3.6.5", "3.6.8"], &[stale]),
            (&["3.4.42", "3.5.28", "3.6.9", "3.7.0", "4.0.0", "", "unknown", "3.5"], &[]),
        ] {
            for version in versions {
                let found: Vec<_> = bugs_of(version).map(|finding| finding.description).collect();
                assert_eq!(found.len(), bugs.len(), "{version}: {found:?}");
                assert!(found.iter().zip(bugs).all(|(what, bug)| what.contains(bug)), "{version}: {found:?}");
            }
        }
    }
}
