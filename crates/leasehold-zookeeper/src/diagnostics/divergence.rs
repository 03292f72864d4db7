//! Findings about diverged data, from the digest mismatches of all servers.
//!
//! A follower compares its data with its leader's, so a mismatch does not say which side is wrong.
//! An emptied server copies the leader's data, and forgets the writes that it has acknowledged. So
//! a remedy empties only a minority, and only if the remaining servers are known to agree.

use leasehold_core::backend::{Finding, ServerReport, Severity};

/// Counts how often a server's data differed from its leader or log. Available since 3.6.
const METRIC: &str = "zk_digest_mismatches_count";

/// A server's count of digest mismatches since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatches {
    /// The server has not reported a count.
    Unknown,
    Zero,
    Counted(u64),
}

impl Mismatches {
    pub(super) fn of_mntr(response: &str) -> Self {
        let Some(text) = response.lines().find_map(|line| line.strip_prefix(METRIC)) else {
            return Self::Unknown;
        };

        // The metrics provider for Prometheus prints a fraction.
        let whole_part = text.trim().split('.').next().unwrap_or_default();
        match whole_part.parse() {
            Ok(0) => Self::Zero,
            Ok(times) => Self::Counted(times),
            Err(_) => Self::Unknown,
        }
    }

    fn is_counted(self) -> bool {
        matches!(self, Self::Counted(_))
    }
}

/// A server that has reported a supported version.
pub(super) struct CheckedServer<'a> {
    pub(super) report: &'a mut ServerReport,
    pub(super) mismatches: Mismatches,
}

impl CheckedServer<'_> {
    fn has_role(&self, role: &str) -> bool {
        self.report.role.as_deref() == Some(role)
    }

    fn finding(&self, suspect: Suspect) -> Option<Finding> {
        let is_suspect_leader = suspect == Suspect::Leader && self.has_role("leader");
        let description = match self.mismatches {
            _ if is_suspect_leader => {
                "the data of all followers differ from this leader's, so the leader is the suspect".to_owned()
            }
            Mismatches::Counted(times) => {
                format!("the server's data differ from its leader or its own log ({METRIC} {times})")
            }
            Mismatches::Zero => return None,
            Mismatches::Unknown => {
                return Some(Finding::new(
                    Severity::Note,
                    "diverged data cannot be detected: the server does not answer mntr with its digest mismatches",
                    "set 4lw.commands.whitelist=srvr,mntr, and leave the server's metrics enabled",
                ));
            }
        };

        let remedy = match suspect {
            _ if self.has_role("standalone") => {
                "keep its data, because no other server has a copy; check the disk, and raise the epoch if you restore a backup"
            }
            Suspect::Minority => {
                "stop the server; once the remaining servers have a leader, empty its data directory except for the file myid, and restart it to copy their data; repair one server at a time"
            }
            Suspect::Leader if is_suspect_leader => {
                "stop the leader; if the counts of the remaining servers then stop rising, empty only this server's data directory except for the file myid, and restart it"
            }
            Suspect::Leader => {
                "keep this server's data: all followers differ from the leader, so stop the leader first; a restart resets the count"
            }
            Suspect::Unknown => {
                "keep the data of all servers until you know which differs from the majority: list every server in the URL, and allow mntr on each; equal node counts in srvr prove nothing"
            }
        };
        Some(Finding::new(Severity::Problem, description, remedy))
    }
}

/// The servers that probably have the wrong data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Suspect {
    /// The servers with mismatches, because more servers agree with each other.
    Minority,
    /// The leader, because all its followers have mismatches.
    Leader,
    /// The reports do not tell. The URL may list only a part of the ensemble.
    Unknown,
}

impl Suspect {
    fn among(servers: &[CheckedServer<'_>]) -> Self {
        let followers: Vec<_> = servers.iter().filter(|server| server.has_role("follower")).collect();
        if followers.len() > 1 && followers.iter().all(|follower| follower.mismatches.is_counted()) {
            return Self::Leader;
        }

        let voters = servers.iter().filter(|server| server.has_role("leader") || server.has_role("follower"));
        let agreeing = voters.filter(|voter| voter.mismatches == Mismatches::Zero).count();
        let differing = servers.iter().filter(|server| server.mismatches.is_counted()).count();
        if differing < agreeing { Self::Minority } else { Self::Unknown }
    }
}

/// Adds a finding for each server that has diverged, or cannot be checked.
pub(super) fn add_findings(servers: &mut [CheckedServer<'_>]) {
    let suspect = Suspect::among(servers);
    for server in servers {
        let finding = server.finding(suspect);
        server.report.findings.extend(finding);
    }
}

#[cfg(test)]
mod tests {
    use super::Mismatches::{Counted, Unknown, Zero};
    use super::*;

    /// Returns the finding of each server.
    fn findings(servers: &[(&str, Mismatches)]) -> Vec<Option<Finding>> {
        let mut reports = vec![ServerReport::new("a:2181"); servers.len()];
        let mut checked = Vec::new();
        for (report, &(role, mismatches)) in reports.iter_mut().zip(servers) {
            report.role = Some(role.to_owned());
            checked.push(CheckedServer { report, mismatches });
        }

        add_findings(&mut checked);
        reports.into_iter().map(|mut report| report.findings.pop()).collect()
    }

    /// Returns the indices of the servers that a remedy empties.
    fn emptied(servers: &[(&str, Mismatches)]) -> Vec<usize> {
        let findings = findings(servers);
        let is_emptied =
            |index: &usize| findings[*index].as_ref().is_some_and(|found| found.remedy.contains("empty"));
        (0..servers.len()).filter(is_emptied).collect()
    }

    #[test]
    fn mntr_responses_are_parsed() {
        let parsed = |count| Mismatches::of_mntr(&format!("zk_server_state\tleader\n{METRIC}\t{count}\n"));
        assert_eq!(["0", "2", "2.0"].map(parsed), [Zero, Counted(2), Counted(2)]);
        assert_eq!(
            Mismatches::of_mntr("mntr is not executed because it is not in the whitelist.\n"),
            Unknown
        );
    }

    #[test]
    fn a_single_diverged_follower_is_emptied() {
        assert_eq!(emptied(&[("leader", Zero), ("follower", Counted(1)), ("follower", Zero)]), [1]);
    }

    #[test]
    fn the_leader_is_the_suspect_if_all_followers_differ() {
        for leader in [Zero, Counted(1), Unknown] {
            let servers = [("leader", leader), ("follower", Counted(1)), ("follower", Counted(3))];

            assert_eq!(emptied(&servers), [0]);
            for finding in findings(&servers) {
                let finding = finding.unwrap();
                assert!(finding.severity == Severity::Problem && finding.remedy.contains("stop the leader"));
            }
        }
    }

    #[test]
    fn a_server_without_a_known_majority_keeps_its_data() {
        for servers in [
            &[("standalone", Counted(1))][..],
            &[("follower", Counted(1))],
            &[("follower", Counted(1)), ("leader", Zero), ("follower", Unknown)],
            &[("follower", Counted(1)), ("leader", Zero), ("observer", Zero)],
        ] {
            let finding = findings(servers).remove(0).unwrap();

            assert!(finding.severity == Severity::Problem && finding.remedy.starts_with("keep"));
            assert!(emptied(servers).is_empty(), "{servers:?}");
        }
    }

    /// A URL with a part of the ensemble gives a smaller list, with or without the leader.
    #[test]
    fn no_reports_of_up_to_five_servers_empty_a_majority() {
        for size in 1..=5 {
            for first_role in ["leader", "follower"] {
                for combination in 0..3_usize.pow(size) {
                    let server = |index| {
                        let role = if index == 0 { first_role } else { "follower" };
                        (role, [Zero, Counted(1), Unknown][combination / 3_usize.pow(index) % 3])
                    };
                    let servers: Vec<_> = (0..size).map(server).collect();

                    assert!(2 * emptied(&servers).len() < servers.len(), "{servers:?}");
                }
            }
        }
    }

    #[test]
    fn a_server_without_mntr_gets_a_note() {
        let findings = findings(&[("leader", Zero), ("follower", Unknown)]);

        assert_eq!(findings[0], None);
        let note = findings[1].as_ref().unwrap();
        assert!(note.severity == Severity::Note && note.description.contains("mntr"));
    }
}
